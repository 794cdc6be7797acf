//! The standard modules, which `instarctl module install` and the web console upload. `build.rs`
//! builds them from `modules/`. Also the digests by which an upgrade recognises the components of
//! earlier releases.

pub mod instance;

/// One line per component: its digest, its name, and where it comes from.
const RELEASED: &str = include_str!("../released.txt");

/// The name of the standard module or built-in state machine that a release has built with this digest.
/// `digest` has the form `sha256:HEX`.
pub fn released(digest: &str) -> Option<&'static str> {
    RELEASED.lines().find_map(|line| line.strip_prefix(digest)?.split_whitespace().next())
}

/// Whether a component is one of this binary's standard modules, under its own name or as an instance.
pub fn is_standard(component: &[u8]) -> bool {
    let mut additions = LIBRARY.iter().filter_map(|it| component.strip_prefix(it.component));
    additions.any(|added| added.is_empty() || instance::is_name_section(added))
}

pub fn find(name: &str) -> Option<&'static Shipped> {
    LIBRARY.iter().find(|shipped| shipped.name == name)
}

/// A module that is part of this binary.
pub struct Shipped {
    pub name: &'static str,
    /// What it does, in one line.
    pub summary: &'static str,
    pub component: &'static [u8],
}

macro_rules! shipped {
    ($name:literal, $summary:literal) => {
        Shipped {
            name: $name,
            summary: $summary,
            component: include_bytes!(concat!(env!("OUT_DIR"), "/", $name, ".wasm")),
        }
    };
}

/// A `static`, because each use of a `const` may copy the modules into the binary again.
pub static LIBRARY: &[Shipped] = &[
    shipped!("policy", "Checks writes against JSON Schema, CEL and regular expressions"),
    shipped!("audit", "Records who changed which key, and when"),
    shipped!("ttl", "Deletes keys a fixed time after they were written"),
    shipped!("counter", "Atomic counters and sequences"),
    shipped!("rate-limit", "Token buckets, for applications and for client writes"),
    shipped!("queue", "Job queues with visibility timeouts, fencing and delays"),
    shipped!("quota", "Limits keys and bytes, by prefix and by user"),
    shipped!("search", "Filters values on the server, and lists one level of a hierarchy"),
];
