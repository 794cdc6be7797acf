//! Queries over keys: `find` filters values with CEL, and `list` shows one level of a hierarchy.

mod find;
mod list;

use common::{argument, unknown_procedure};
use expression::Functions;
use instar_sdk::{Config, ConfigError, Module, Moment, Page, Procedure, Rejection, Served, export};

pub struct Search;

static FUNCTIONS: Config<Functions> = Config::new();

impl Module for Search {
    const NAME: &'static str = "search";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::NONE;
    const PROCEDURES: &'static [Procedure] = &[
        Procedure::query("find", "Lists the keys whose values match a filter"),
        Procedure::query("list", "Lists one level of a hierarchy"),
    ];

    fn init(config: &[u8]) -> Result<(), ConfigError> {
        common::config::check_empty(config)?;
        FUNCTIONS.set(Functions::new()?);
        common::heap::prepare();
        Ok(())
    }

    fn query(procedure: &str, json: &[u8], cursor: &[u8], _: Moment) -> Result<Page, Rejection> {
        match procedure {
            "find" => find::page(&argument(json)?, cursor, FUNCTIONS.get()),
            "list" => list::page(&argument(json)?, cursor),
            _ => Err(unknown_procedure::<Self>(procedure)),
        }
    }
}

export!(Search, queries_ignore_time);

#[cfg(test)]
mod tests;
