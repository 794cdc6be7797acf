//! A module that misbehaves on demand. The procedure name or a key's value selects how. `v1` builds
//! the same module for version 1 of the interface.

mod costly;
mod tricks;

use instar_sdk::{
    Event, Module, Moment, Operation, Page, Rejection, Served, export, kv, log, store,
};

pub struct Hostile;

impl Module for Hostile {
    const NAME: &'static str = "hostile";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::CALL.and(Served::ADMIT).and(Served::REACT);

    fn call(procedure: &str, argument: &[u8], _moment: Moment) -> Result<Vec<u8>, Rejection> {
        tricks::misbehave(procedure, argument)
    }

    fn query(procedure: &str, argument: &[u8], _: &[u8], _: Moment) -> Result<Page, Rejection> {
        tricks::misbehave(procedure, argument).map(Page::new)
    }

    fn admit(operations: &[Operation], _moment: Moment) -> Result<(), Rejection> {
        operations.iter().try_for_each(|operation| match operation {
            Operation::Put { value, .. } => tricks::admit(value),
            Operation::Delete { .. } => Ok(()),
        })
    }

    fn react(events: &[Event], _moment: Moment) {
        for event in events {
            tricks::react(&event.key, event.current.as_ref(), event.previous.as_ref());
        }
    }
}

export!(Hostile);
