//! {name}: Instar's key-value state machine, except that keys under `/once/` are written only once.

use guest_kv::Rejection;
use guest_kv::custom::{Put, Rules, Store};
use guest_kv::tables::Tables;

const WRITE_ONCE: &[u8] = b"/once/";

struct Machine;

// `Rules` has more methods to override, and can add tables: see guest-kv/src/custom.rs.
impl Rules for Machine {
    const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "+", env!("CARGO_PKG_NAME"));
    // Remove this if you replace `apply` and inspect the responses or events of `apply_checked`.
    const COMPACT_OUTCOMES: bool = true;

    fn check_put(store: &Store<'_, impl Tables>, put: &Put<'_>) -> Result<(), Rejection> {
        if put.key.starts_with(WRITE_ONCE) && store.contains(put.key) {
            return Err(Rejection::failed_precondition("{name}: this key cannot be overwritten"));
        }
        Ok(())
    }
}

guest_kv::export_machine!(Machine);

#[cfg(test)]
mod tests {
    use guest_kv::testing::TestStore;

    use super::Machine;

    #[test]
    fn only_keys_under_the_prefix_are_written_once() {
        let mut store = TestStore::<Machine>::default();
        assert!(store.put("/once/id", "first").is_ok());
        assert!(store.put("/once/id", "second").is_err());
        assert_eq!(store.get("/once/id"), Some(b"first".to_vec()));

        assert!(store.put("/other", "first").is_ok());
        assert!(store.put("/other", "second").is_ok());
    }
}
