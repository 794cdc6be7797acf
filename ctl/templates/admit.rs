//! A starter module that rejects values that are not numbers. The optional configuration names
//! a role that gets only a warning: `{"exempt_role": "operators"}`.

use instar_sdk::{Config, ConfigError, Module, Moment, Operation, Rejection, Served};
use instar_sdk::{context, export, parse_json, warn};
use serde::Deserialize;

pub struct MyModule;

/// `init` sets this once, and every call can read it.
static SETTINGS: Config<Settings> = Config::new();

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    exempt_role: Option<String>,
}

impl Module for MyModule {
    const NAME: &'static str = "{name}";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::ADMIT;

    fn init(config: &[u8]) -> Result<(), ConfigError> {
        SETTINGS.set(parse_json::<Option<Settings>>(config)?.unwrap_or_default());
        Ok(())
    }

    fn admit(operations: &[Operation], _moment: Moment) -> Result<(), Rejection> {
        for operation in operations {
            let Operation::Put { key, value, .. } = operation else { continue };
            let number = std::str::from_utf8(value).ok().and_then(|text| text.parse::<f64>().ok());
            if number.is_none() {
                let message = format!("{} takes numbers only", String::from_utf8_lossy(key));
                match &SETTINGS.get().exempt_role {
                    Some(role) if context::caller().has_role(role) => warn(message),
                    _ => return Err(Rejection::failed_precondition(message)),
                }
            }
        }
        Ok(())
    }
}

export!(MyModule);

#[cfg(test)]
mod tests {
    use instar_sdk::testing::Host;

    use super::*;

    #[test]
    fn rejects_values_that_are_not_numbers() {
        let mut host = Host::granting(["/{name}/"]);
        host.put::<MyModule>("/{name}/a", "7").unwrap();
        host.put::<MyModule>("/{name}/a", "seven").unwrap_err();
        host.put::<MyModule>("/elsewhere", "seven").unwrap();
        assert_eq!(host.value("/{name}/a"), Some(&b"7"[..]));

        host.configure::<MyModule>(r#"{"exempt_role": "operators"}"#).unwrap();
        host.set_caller(context::Caller::user("ann", &["operators"]));
        host.put::<MyModule>("/{name}/a", "seven").unwrap();
        assert_eq!(host.warnings(), ["/{name}/a takes numbers only"]);
    }
}
