//! A module that misbehaves on demand. The procedure name or a key's value selects how.

mod imports;

use hostile_tricks as tricks;
use instar_sdk::{Event, Module, Moment, Operation, Page, Rejection, Served, export};

use imports::Imports;

pub struct Hostile;

impl Module for Hostile {
    const NAME: &'static str = "hostile";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::CALL.and(Served::ADMIT).and(Served::REACT);

    fn call(procedure: &str, argument: &[u8], _moment: Moment) -> Result<Vec<u8>, Rejection> {
        tricks::misbehave::<Imports>(procedure, argument)
    }

    fn query(procedure: &str, argument: &[u8], _: &[u8], _: Moment) -> Result<Page, Rejection> {
        if procedure == "instar.gauges"
            && let Ok(Some(how)) = <Imports as tricks::Host>::get_key("/hostile/gauges")
        {
            return tricks::misbehave::<Imports>(&String::from_utf8_lossy(&how), b"")
                .map(Page::new);
        }
        tricks::misbehave::<Imports>(procedure, argument).map(Page::new)
    }

    fn admit(operations: &[Operation], _moment: Moment) -> Result<(), Rejection> {
        operations.iter().try_for_each(|operation| match operation {
            Operation::Put { value, .. } => tricks::admit::<Imports>(value),
            Operation::Delete { .. } => Ok(()),
        })
    }

    fn react(events: &[Event], _moment: Moment) {
        for event in events {
            let [current, previous] =
                [&event.current, &event.previous].map(|kv| kv.as_ref().map(|kv| &kv.value[..]));
            tricks::react::<Imports>(&event.key, current, previous);
        }
    }
}

export!(Hostile);
