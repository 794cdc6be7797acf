//! A module that keeps state in memory between calls cannot work on a cluster, so it must fail its
//! tests too.

use std::sync::atomic::{AtomicU64, Ordering};

use instar_sdk::testing::Host;
use instar_sdk::{Module, Moment, Rejection, Served, kv};

static CALLS: AtomicU64 = AtomicU64::new(0);

struct Counter;

impl Module for Counter {
    const NAME: &'static str = "counter";
    const VERSION: &'static str = "1.0.0";
    const SERVES: Served = Served::CALL;

    fn call(procedure: &str, _argument: &[u8], _moment: Moment) -> Result<Vec<u8>, Rejection> {
        let count = match procedure {
            "remembered" => CALLS.fetch_add(1, Ordering::Relaxed).to_string(),
            _ => kv::get("/count")?
                .map_or("1".to_owned(), |kv| format!("{}1", String::from_utf8_lossy(&kv.value))),
        };
        kv::put("/count", &count)?;
        Ok(count.into_bytes())
    }
}

#[test]
fn written_state_persists_between_calls() {
    let mut host = Host::granting(["/count"]);
    for expected in ["1", "11", "111"] {
        assert_eq!(
            host.call::<Counter>("written", "").expect("the call succeeds"),
            expected.as_bytes()
        );
    }
}

#[test]
#[should_panic(expected = "must not keep state")]
fn state_in_a_static_fails_the_test() {
    let result = Host::granting(["/count"]).call::<Counter>("remembered", "");
    panic!("the call was accepted: {result:?}");
}
