//! Runs `tests/modules/scenarios.json`, which `tests/modules/README.md` describes, on the test host.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use instar_sdk::testing::Host;
use instar_sdk::{Operation, Rejection};
use probe_module::Probe;
use serde_json::Value;

const LEASE: i64 = 7;

fn perform(host: &mut Host, step: &Value) -> Result<Vec<u8>, Rejection> {
    let text = |field: &str| step[field].as_str().unwrap_or_default();
    let (json, seconds) = (step["json"].to_string(), step["seconds"].as_u64().unwrap_or(0));
    match text("do") {
        "call" => return host.call::<Probe>("run", &json),
        "query" => return host.query::<Probe>("run", &json).map(|pages| pages.concat()),
        "configure" => host.configure::<Probe>(&json).expect("a valid configuration"),
        "put" => {
            let value = text("value").repeat(step["times"].as_u64().unwrap_or(1) as usize);
            let lease = if step["leased"] == true { LEASE } else { 0 };
            host.put_with_lease::<Probe>(text("key"), &value, lease)?;
        }
        "delete" => {
            let range_end = step["end"].as_str().map(Into::into);
            host.request::<Probe>(vec![Operation::Delete { key: text("key").into(), range_end }])?;
        }
        "grant" => host.grant_with_ttl(LEASE, seconds as u32),
        "revoke" => host.try_revoke::<Probe>(LEASE)?,
        "advance" => drop(host.advance::<Probe>(1_000 * seconds)),
        other => panic!("unknown step {other}"),
    }
    Ok(Vec::new())
}

#[test]
fn test_host_gives_the_results_of_the_server() {
    let scenarios: BTreeMap<String, Vec<Value>> =
        serde_json::from_str(include_str!("../../scenarios.json")).expect("JSON");
    for (name, steps) in scenarios {
        let mut host = Host::granting(["/p/"]);
        for step in steps {
            // A failure of the module is a panic here, which ends a test: nothing is undone.
            let before = host.clone();
            let result = match catch_unwind(AssertUnwindSafe(|| perform(&mut host, &step))) {
                Ok(result) => result.map_err(|rejection| rejection.message),
                Err(_) => {
                    host = before;
                    Err("the module failed".to_owned())
                }
            };
            match (result, step["rejected"].as_str()) {
                (Ok(body), None) if !step["result"].is_null() => {
                    let result: Value = serde_json::from_slice(&body).expect("JSON");
                    assert_eq!(result, step["result"], "{name}");
                }
                (Ok(_), None) => {}
                (Err(message), Some(part)) if message.contains(part) => {}
                (result, _) => panic!("{name}: {step}: {result:?}"),
            }
            let revision = step["revision"].as_u64();
            assert!(revision.is_none_or(|it| it == host.revision()), "{name}: {step}");
        }
    }
}
