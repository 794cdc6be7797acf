//! Compiled modules for the tests. Those in Go and TypeScript are built on first use.

mod build_error;
pub mod guests;
pub mod guests_ts;

pub use build_error::BuildError;

macro_rules! components {
    ($($(#[$about:meta])* $name:ident = $file:literal),* $(,)?) => {$(
        $(#[$about])*
        pub const $name: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/", $file, ".wasm"));
    )*};
}

components! {
    /// See `fenced-queue/src/lib.rs`.
    FENCED_QUEUE = "fenced-queue",
    /// `examples/prefix-quota`.
    PREFIX_QUOTA = "prefix-quota",
    /// See `secondary-index/src/lib.rs`.
    SECONDARY_INDEX = "secondary-index",
    /// `examples/shards`.
    SHARDS = "shards",
    /// See `rate-limit/src/lib.rs`.
    RATE_LIMIT = "rate-limit",
    /// Misbehaves on demand.
    HOSTILE_V2 = "hostile-module",
    /// Runs scripts that use every import: see `probe/src/lib.rs`. Its name is `probe`.
    PROBE = "probe-module",
    /// Derives keys and uses leases: see `directory/src/lib.rs`. Its name is `directory`.
    DIRECTORY = "directory-module",
    /// Admits everything. Its name is `empty-admit`.
    EMPTY_ADMIT = "empty-admit",
    /// Ignores every change. Its name is `empty-react`.
    EMPTY_REACT = "empty-react",
}

/// A checked-in build of [`HOSTILE_V2`], under the same name, for version 1 of the interface.
pub const HOSTILE: &[u8] = include_bytes!("../hostile-v1.wasm");

/// Returns the name and component of a copy of [`HOSTILE`], numbered 0 to 9 so that several
/// can be active at once. It observes every granted key, and does nothing unless a value triggers
/// it.
pub fn bystander(number: usize) -> (String, Vec<u8>) {
    const NAME: &str = "hostile";
    let (name, mut component) = (format!("hostil{number}"), HOSTILE.to_vec());
    assert_eq!(name.len(), NAME.len(), "the component is patched in place");
    while let Some(at) = component.windows(NAME.len()).position(|bytes| bytes == NAME.as_bytes()) {
        component[at..at + NAME.len()].copy_from_slice(name.as_bytes());
    }
    (name, component)
}
