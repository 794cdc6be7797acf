//! Runs `tests/modules/scenarios.json`, which the SDKs' test hosts must pass too.
//! `tests/modules/README.md` describes it.

use std::collections::BTreeMap;

use bytes::Bytes;
use instar_runtime::Rejection;
use proto::instar::v1::QueryModuleRequest;
use serde_json::Value;

use super::fixture::{Fixture, PROBE};
use crate::module::mounts::Via;
use crate::module::query::{ModuleQuery, query_module};

const LEASE: i64 = 7;

struct Scenario {
    fixture: Fixture,
    time_ms: u64,
    /// The index of the lease's grant, and the time at which it expires.
    lease: Option<(u64, u64)>,
}

impl Scenario {
    fn perform(&mut self, step: &Value) -> Result<Bytes, Rejection> {
        let text = |field: &str| step[field].as_str().unwrap_or_default();
        let (json, ms) = (step["json"].to_string(), 1_000 * step["seconds"].as_u64().unwrap_or(0));
        let fixture = &mut self.fixture;
        match text("do") {
            "call" => return fixture.apply(|log| log.call(PROBE, "run", &json)),
            "query" => return Ok(self.query(json)),
            "configure" => fixture.configure(step["json"].clone()),
            "put" => {
                let value = text("value").repeat(step["times"].as_u64().unwrap_or(1) as usize);
                let lease = if step["leased"] == true { LEASE } else { 0 };
                fixture.apply(|log| log.put_all(&[text("key").to_owned()], &value, lease))?;
            }
            "delete" => return fixture.apply(|log| log.delete(text("key"), text("end"))),
            "grant" => self.lease = Some((fixture.log.grant(LEASE), self.time_ms + ms)),
            "revoke" => return fixture.apply(|log| log.revoke(LEASE)),
            "advance" => self.advance(ms),
            other => panic!("unknown step {other}"),
        }
        Ok(Bytes::new())
    }

    fn query(&self, script: String) -> Bytes {
        let (name, procedure, argument) = (PROBE.to_owned(), "run".to_owned(), script.into());
        let request = QueryModuleRequest { name, procedure, argument, ..Default::default() };
        let query =
            ModuleQuery { request, identity: None, via: Via::Service, time_ms: self.time_ms };
        let replica = &self.fixture.replica;
        query_module(&replica.view(), &replica.machines, query).expect("a page").result
    }

    /// Proposes what the leader would.
    fn advance(&mut self, ms: u64) {
        self.time_ms += ms;
        self.fixture.log.time_ms = Some(self.time_ms);
        while self.fixture.apply(|log| log.fire_timer(PROBE)).is_ok() {}
        if let Some((granted, _)) = self.lease.take_if(|(_, due_ms)| *due_ms <= self.time_ms) {
            self.fixture.accept(|log| log.expire(&[(LEASE, granted)]));
        }
    }
}

#[test]
fn server_gives_the_stated_results() {
    let file =
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/modules/scenarios.json"));
    let scenarios: BTreeMap<String, Vec<Value>> = serde_json::from_str(file).expect("JSON");
    for (name, steps) in scenarios {
        let mut scenario = Scenario { fixture: Fixture::new(), time_ms: 0, lease: None };
        for step in steps {
            match (scenario.perform(&step), step["rejected"].as_str()) {
                (Ok(body), None) if !step["result"].is_null() => {
                    let result: Value = serde_json::from_slice(&body).expect("JSON");
                    assert_eq!(result, step["result"], "{name}");
                }
                (Ok(_), None) => {}
                (Err(rejection), Some(part)) if rejection.message.contains(part) => {}
                (result, _) => panic!("{name}: {step}: {result:?}"),
            }
            let revision = scenario.fixture.revision().max(1);
            assert!(step["revision"].as_u64().is_none_or(|it| it == revision), "{name}: {step}");
        }
    }
}
