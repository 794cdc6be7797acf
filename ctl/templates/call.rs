//! A starter module with one procedure, which adds to a counter.

use instar_sdk::{Module, Moment, Rejection, Served, export, json, kv};

pub struct MyModule;

/// The prefix that the operator must grant to this module.
const PREFIX: &str = "/{name}/";

impl Module for MyModule {
    const NAME: &'static str = "{name}";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::CALL;

    fn call(procedure: &str, argument: &[u8], _moment: Moment) -> Result<Vec<u8>, Rejection> {
        match procedure {
            "add" => json(argument, add),
            _ => Err(Rejection::no_procedure(procedure)),
        }
    }
}

fn add(by: u64) -> Result<u64, Rejection> {
    let key = format!("{PREFIX}count");
    let before: u64 = kv::get(&key)?.map_or(Ok(0), |kv| kv.json())?;
    kv::put_json(&key, &(before + by))?;
    Ok(before + by)
}

export!(MyModule);

#[cfg(test)]
mod tests {
    use instar_sdk::testing::Host;

    use super::*;

    #[test]
    fn add_increments_the_counter() {
        let mut host = Host::granting([PREFIX]);
        assert_eq!(host.call::<MyModule>("add", "2").unwrap(), b"2");
        assert_eq!(host.call::<MyModule>("add", "3").unwrap(), b"5");
        assert_eq!(host.value("/{name}/count"), Some(&b"5"[..]));
    }
}
