//! The order of the host's modules, and where foreign crates may be named.

use super::imports;
use super::source::Source;

const HOST: &str = "host/src";

/// The host's modules, highest first. A module may use those in later groups, but not the others
/// of its own group.
const LAYERS: [&[&str]; 10] = [
    &["main"],
    &["server", "module_test", "machine_test"],
    &["takeover", "archive"],
    &["api"],
    &["load"],
    &["watch", "lease", "scheduler"],
    &["node", "backup", "startup"],
    &["apply"],
    &["raft", "runtime"],
    &["metrics", "memory", "panics"],
];

/// Foreign crates, and the modules of the host that may name them. Those that only
/// `instar-storage` and `instar-net` need are not dependencies of the host at all.
const WALLS: [(&[&str], &[&str]); 13] = [
    (&["hyper", "h2"], &["api"]),
    // tonic takes a custom connection as a hyper type.
    (&["hyper_util"], &["api", "raft/transport/connector"]),
    // `api` serves clients on h2 directly. Only peers talk through tonic.
    (&["tonic"], &["raft/transport", "raft/peer_service", "raft/joining", "raft/takeover"]),
    (&["axum"], &["raft/peer_service"]),
    (&["rustls", "jsonwebtoken", "x509_parser"], &["api/auth/tokens/jwt"]),
    (&["wasmtime", "wasm_encoder"], &["runtime"]),
    (&["openraft"], &["raft"]),
    (&["prometheus"], &["metrics"]),
    (&["prost_reflect"], &["api", "apply/machine/readable"]),
    (&["tokio_tungstenite"], &["api"]),
    // The console sees the member as a client does.
    (&["instar_console"], &["api"]),
    // Elsewhere, editing an embedded page would recompile the library.
    (&["include_dir"], &["main"]),
    (&["opentelemetry", "opentelemetry_sdk", "opentelemetry_otlp"], &["api/grpc/otel"]),
];

fn layer(module: &str) -> usize {
    let found = LAYERS.iter().position(|layer| layer.contains(&module));
    found.unwrap_or_else(|| panic!("add the host's module `{module}` to LAYERS"))
}

/// Uses of a module by one that is not above it.
pub fn wrong_uses(sources: &[Source]) -> Vec<String> {
    let mut wrong = Vec::new();
    for (module, used) in imports::graph(sources) {
        let Some(own) = module.get(1).filter(|_| module[0] == HOST) else { continue };
        let others = used.iter().filter_map(|used| used.get(1)).filter(|other| *other != own);
        let above = others.filter(|other| layer(other) <= layer(own));
        wrong.extend(above.map(|other| format!("{} uses {other}", module.join("/"))));
    }
    wrong
}

/// Foreign crates that are named where they must not be.
pub fn named_outside(sources: &[Source]) -> Vec<String> {
    let mut wrong = Vec::new();
    for source in sources.iter().filter(|source| !source.is_test()) {
        let Some(inside) = source.path.strip_prefix(&format!("{HOST}/")) else { continue };
        for (crates, allowed) in WALLS {
            let is_allowed = allowed.iter().any(|module| {
                inside.strip_prefix(module).is_some_and(|rest| rest.starts_with(['/', '.']))
            });
            let named = crates.iter().filter(|name| names_crate(source.product_code(), name));
            wrong.extend(
                named.filter(|_| !is_allowed).map(|name| format!("{}: {name}", source.path)),
            );
        }
    }
    wrong
}

/// Whether code names a crate: `name::…`, `use name;`, `use name as …`.
fn names_crate(code: &str, name: &str) -> bool {
    code.match_indices(name).any(|(at, _)| {
        let after = &code[at + name.len()..];
        let whole = !code[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':');
        let used = code[..at].trim_end().ends_with("use");
        whole && (after.starts_with("::") || used && after.starts_with([';', ' ']))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(path: &str, text: &str) -> Source {
        Source::new(format!("{HOST}/{path}"), text.into())
    }

    #[test]
    fn only_lower_layers_may_be_used() {
        let wrong = |path| {
            let user = source(path, "use crate::raft::Handle;");
            wrong_uses(&[source("lib.rs", ""), source("raft/mod.rs", ""), user])
        };
        assert!(wrong("apply/mod.rs").is_empty());
        assert_eq!(wrong("runtime/mod.rs"), ["host/src/runtime uses raft"]);
        assert_eq!(wrong("metrics/mod.rs"), ["host/src/metrics uses raft"]);
    }

    #[test]
    fn foreign_crate_outside_its_modules_is_found() {
        let wrong = |path, text| named_outside(&[source(path, text)]);
        let text = "use h2::client;\nuse tonic::Status; // wasmtime::Engine";
        assert_eq!(wrong("raft/joining.rs", text), ["host/src/raft/joining.rs: h2"]);
        assert_eq!(wrong("api/grpc/mod.rs", text), ["host/src/api/grpc/mod.rs: tonic"]);
        assert!(wrong("apply/mod.rs", "my_openraft::f()").is_empty());
    }
}
