//! Checks writes against the operator's rules. `init` compiles them, so `admit` only evaluates.

mod config;
mod deletes;
mod document;
mod rule;
mod schema;
mod violations;

use std::cell::LazyCell;

use common::{PREFIXES_QUERY, Prefix, argument, quoted, unknown_procedure};
use expression::{Functions, Variables};
use instar_sdk::context::{self, Caller};
use instar_sdk::{
    Config, ConfigError, Module, Moment, Operation, Page, Procedure, Rejection, Served, export,
    warn,
};

use rule::{Put, Rule};

/// The length of an explanation, in characters. It may quote the value.
const EXPLANATION_CHARS: usize = 600;

pub struct Policy;

/// One for each `Format`.
type ByFormat<T> = [T; 2];

struct Rules {
    rules: Vec<Rule>,
    functions: Functions,
    /// What the CEL expressions of all rules read.
    variables: ByFormat<Variables>,
    prefixes: Vec<Prefix>,
}

/// The caller, which is only requested from the host if a rule needs it.
type LazyCaller = LazyCell<Caller>;

/// What the checks of one request share.
#[derive(Clone, Copy)]
struct Request<'a> {
    rules: &'a Rules,
    caller: &'a LazyCaller,
}

static RULES: Config<Rules> = Config::new();

impl Module for Policy {
    const NAME: &'static str = "policy";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::ADMIT;
    const PROCEDURES: &'static [Procedure] =
        &[Procedure::query("violations", "Lists the existing keys that break a rule")];

    fn init(config: &[u8]) -> Result<(), ConfigError> {
        RULES.set(config::compile(config)?);
        common::heap::prepare();
        Ok(())
    }

    fn admit(operations: &[Operation], _: Moment) -> Result<(), Rejection> {
        let (all, caller) = (RULES.get(), LazyCaller::new(context::caller));
        let request = Request { rules: all, caller: &caller };
        let rules = || all.rules.iter().filter(|rule| !rule.exempts(&caller));
        let mut has_deletes = false;
        for operation in operations {
            let Operation::Put { key, value, lease } = operation else {
                has_deletes = true;
                continue;
            };
            let put = Put::new(request, key, value, *lease);
            for rule in rules().filter(|rule| key.starts_with(&rule.prefix)) {
                report(rule, Some(key), rule.check_put(&put))?;
            }
            // The host discards the call's memory, so freeing is only needed to make room.
            if operations.len() == 1 && cfg!(target_arch = "wasm32") {
                std::mem::forget(put);
            }
        }
        if has_deletes {
            rules().try_for_each(|rule| report(rule, None, rule.check_deletes(request, operations)))
        } else {
            Ok(())
        }
    }

    fn query(procedure: &str, json: &[u8], cursor: &[u8], _: Moment) -> Result<Page, Rejection> {
        let (rules, caller) = (RULES.get(), &LazyCaller::new(context::caller));
        match procedure {
            "violations" => violations::page(Request { rules, caller }, &argument(json)?, cursor),
            PREFIXES_QUERY => common::prefixes(&rules.prefixes),
            _ => Err(unknown_procedure::<Self>(procedure)),
        }
    }
}

export!(Policy, queries_ignore_time);

/// Turns a violation into a rejection or a warning. A warning is read later, so it names the key.
fn report(rule: &Rule, key: Option<&[u8]>, checked: Result<(), String>) -> Result<(), Rejection> {
    let Err(explanation) = checked else { return Ok(()) };
    let message = format!("policy: rule {:?}: {explanation:.EXPLANATION_CHARS$}", rule.name);
    match (rule.warns, key) {
        (false, _) => return Err(Rejection::failed_precondition(message)),
        (true, Some(key)) => warn(format!("{message} (key {})", quoted(key))),
        (true, None) => warn(message),
    }
    Ok(())
}

#[cfg(test)]
mod kubernetes_tests;
#[cfg(test)]
mod tests;
