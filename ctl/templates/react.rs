//! A starter module that saves the previous value of each changed key, and logs who changed it.

use instar_sdk::{Event, Module, Moment, Served, context, export, kv, log};

pub struct MyModule;

const PREFIX: &[u8] = b"/{name}/";
const PREVIOUS_PREFIX: &[u8] = b"/{name}-before/";

impl Module for MyModule {
    const NAME: &'static str = "{name}";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::REACT;

    fn react(events: &[Event], _moment: Moment) {
        for event in events {
            let Some(name) = event.key.strip_prefix(PREFIX) else { continue };
            let Some(previous) = &event.previous else { continue };
            if let Err(refusal) = kv::put([PREVIOUS_PREFIX, name].concat(), &previous.value) {
                log::warn(format!("the previous value was not saved: {refusal:?}"));
            }
            if let Some(user) = context::caller().user_name() {
                log::info(format!("{user} changed {}", String::from_utf8_lossy(&event.key)));
            }
        }
    }
}

export!(MyModule);

#[cfg(test)]
mod tests {
    use instar_sdk::testing::Host;

    use super::*;

    #[test]
    fn saves_the_previous_value() {
        let mut host = Host::granting(["/{name}/", "/{name}-before/"]);
        host.put::<MyModule>("/{name}/a", "1").unwrap();
        assert_eq!(host.value("/{name}-before/a"), None);
        host.set_caller(context::Caller::user("ann", &[]));
        host.put::<MyModule>("/{name}/a", "2").unwrap();
        assert_eq!(host.value("/{name}-before/a"), Some(&b"1"[..]));
        assert_eq!(host.log(), ["Info: ann changed /{name}/a"]);
    }
}
