//! The standard modules, which `instarctl module install` and the web console upload. `build.rs`
//! builds them from `modules/`.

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
