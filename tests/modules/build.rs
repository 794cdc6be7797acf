//! Builds the modules the same way as the server's built-in state machine.

#[path = "../../host/build/component.rs"]
mod component;

fn main() {
    let example = |name: &str| {
        // Do not watch the whole directory: following the README creates build output in it.
        let sources = ["src", "Cargo.toml"].map(|it| format!("examples/{name}/{it}"));
        component::build_into(name, &[&sources[0], &sources[1], "sdk"], name);
    };
    for name in ["fenced-queue", "prefix-quota", "rate-limit", "secondary-index"] {
        example(name);
    }
    component::build_into("hostile-module", &["tests/modules/hostile", "sdk"], "hostile");
}
