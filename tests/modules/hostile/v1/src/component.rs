//! The exports of version 1 of the interface.

#![allow(unsafe_code, reason = "the generated export glue")]

pub mod bindings {
    wit_bindgen::generate!({ path: "../../../../wit/module", world: "module" });
}

use bindings::instar::module::log;
use bindings::{Description, Event, Guest, Moment, Operation, Rejection, Served};
use hostile_tricks as tricks;

use crate::imports::Imports;

struct Hostile;

impl Guest for Hostile {
    fn describe() -> Description {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        Description { name: "hostile".to_owned(), version, serves: Served::all() }
    }

    fn call(procedure: String, argument: Vec<u8>, _moment: Moment) -> Result<Vec<u8>, Rejection> {
        report_panics();
        tricks::misbehave::<Imports>(&procedure, &argument)
    }

    fn admit(operations: Vec<Operation>, _moment: Moment) -> Result<(), Rejection> {
        report_panics();
        operations.iter().try_for_each(|operation| match operation {
            Operation::Put(put) => tricks::admit::<Imports>(&put.value),
            Operation::Delete(_) => Ok(()),
        })
    }

    fn react(events: Vec<Event>, _moment: Moment) {
        report_panics();
        for event in &events {
            let [current, previous] =
                [&event.current, &event.previous].map(|kv| kv.as_ref().map(|kv| &kv.value[..]));
            tricks::react::<Imports>(&event.key, current, previous);
        }
    }
}

/// Logs panic messages, because the trap does not carry them.
fn report_panics() {
    std::panic::set_hook(Box::new(|panic| log::write(log::Level::Error, &panic.to_string())));
}

bindings::export!(Hostile with_types_in bindings);
