//! A starter module with a counter: the procedure `add` adds to it, and the query `get` reads it.
//! The optional configuration is JSON, such as `{"maximum": 100}`.

use instar_sdk::{Config, ConfigError, Module, Moment, Page, Rejection, Served};
use instar_sdk::{context, export, json, kv, parse_json, store};
use serde::{Deserialize, Serialize};

pub struct MyModule;

/// The prefix that the operator must grant to this module.
const PREFIX: &str = "/{name}/";

/// `init` sets this once, and every call can read it.
static SETTINGS: Config<Settings> = Config::new();
/// The amount that each user has added, in rows that clients do not see.
const ADDED: store::Table<u64> = store::Table::new("added");

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    maximum: u64,
}

#[derive(Serialize)]
struct Status {
    count: u64,
    added_by_you: u64,
}

impl Module for MyModule {
    const NAME: &'static str = "{name}";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::CALL;

    fn init(config: &[u8]) -> Result<(), ConfigError> {
        let settings: Option<Settings> = parse_json(config)?;
        SETTINGS.set(settings.unwrap_or(Settings { maximum: u64::MAX }));
        Ok(())
    }

    fn call(procedure: &str, argument: &[u8], _moment: Moment) -> Result<Vec<u8>, Rejection> {
        match procedure {
            "add" => json(argument, add),
            _ => Err(Rejection::no_procedure(procedure)),
        }
    }

    fn query(procedure: &str, _: &[u8], _cursor: &[u8], _: Moment) -> Result<Page, Rejection> {
        match procedure {
            "get" => {
                let added_by_you = ADDED.get(user())?.unwrap_or(0);
                Page::json(&Status { count: count()?, added_by_you })
            }
            _ => Err(Rejection::no_procedure(procedure)),
        }
    }
}

fn add(by: u64) -> Result<u64, Rejection> {
    let (before, maximum, user) = (count()?, SETTINGS.get().maximum, user());
    if by > maximum.saturating_sub(before) {
        return Err(Rejection::failed_precondition(format!("the count would exceed {maximum}")));
    }
    ADDED.put(&user, &by.saturating_add(ADDED.get(&user)?.unwrap_or(0)))?;
    kv::put_json(format!("{PREFIX}count"), &(before + by))?;
    Ok(before + by)
}

fn count() -> Result<u64, Rejection> {
    kv::get(format!("{PREFIX}count"))?.map_or(Ok(0), |kv| kv.json())
}

/// The caller's name, which is empty while authentication is off.
fn user() -> String {
    context::caller().user_name().unwrap_or_default().to_owned()
}

export!(MyModule);

#[cfg(test)]
mod tests {
    use instar_sdk::testing::Host;

    use super::*;

    #[test]
    fn add_increments_the_counter() {
        let mut host = Host::granting([PREFIX]);
        host.configure::<MyModule>(r#"{"maximum": 10}"#).unwrap();
        assert_eq!(host.call::<MyModule>("add", "2").unwrap(), b"2");
        host.set_caller(context::Caller::user("ann", &[]));
        assert_eq!(host.call::<MyModule>("add", "3").unwrap(), b"5");
        assert_eq!(host.value("/{name}/count"), Some(&b"5"[..]));
        host.call::<MyModule>("add", "6").unwrap_err();
        let pages = host.query::<MyModule>("get", "").unwrap();
        assert_eq!(pages, [br#"{"count":5,"added_by_you":3}"#]);
    }
}
