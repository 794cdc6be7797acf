//! The sources of the Rust SDK. A new project gets a copy, so that it builds without Instar's
//! repository.

/// Embeds files with their paths under `sdk/`.
macro_rules! sdk {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("../../../../sdk/", $path)))),*]
    };
}

/// The path and text of each file. The manifest is first.
pub(super) const SDK: &[(&str, &str)] = sdk![
    "Cargo.toml",
    "src/component.rs",
    "src/component/bindings.rs",
    "src/component/getrandom.rs",
    "src/component/imports.rs",
    "src/config.rs",
    "src/context.rs",
    "src/error.rs",
    "src/kv.rs",
    "src/lease.rs",
    "src/lib.rs",
    "src/log.rs",
    "src/module.rs",
    "src/paging.rs",
    "src/reserved.rs",
    "src/store.rs",
    "src/testing.rs",
    "src/testing/clock.rs",
    "src/testing/engine.rs",
    "src/testing/imports.rs",
    "src/testing/requests.rs",
    "src/testing/run.rs",
    "src/testing/state.rs",
    "src/testing/wire.rs",
    "src/timer.rs",
    "src/wait.rs",
    "src/warnings.rs",
];

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::SDK;

    fn sources(root: &Path, directory: &str, found: &mut Vec<String>) {
        for entry in std::fs::read_dir(root.join(directory)).expect("a directory") {
            let name = entry.expect("an entry").file_name();
            let path = format!("{directory}/{}", name.to_string_lossy());
            if root.join(&path).is_dir() {
                sources(root, &path, found);
            } else if path.ends_with(".rs") {
                found.push(path);
            }
        }
    }

    #[test]
    fn every_source_file_is_embedded() {
        let mut found = vec!["Cargo.toml".to_owned()];
        sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../sdk"), "src", &mut found);
        found.sort();
        assert_eq!(found, SDK.iter().map(|(path, _)| *path).collect::<Vec<_>>());
    }
}
