//! Validates the configuration, and compiles its rules.

use common::config::{check_unique, parse};
use expression::{Expression, Functions, Variables, pattern};
use instar_sdk::context::fuel_left;
use regex::bytes::Regex;
use serde::Deserialize;
use serde_json::Value;

use crate::Rules;
use crate::rule::{Rule, VARIABLES};
use crate::schema::Schema;

const NAME_BYTES: usize = 100;
/// The highest `max_delete`. A request is checked by reading that many keys.
const COUNTED_KEYS: u32 = 10_000;
/// The fuel that `init` spends on warming patterns, of its 20 billion. Warming is optional.
const WARMING_FUEL: u64 = 2_000_000_000;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    rules: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: String,
    #[serde(default)]
    prefix: String,
    message: Option<String>,
    #[serde(default)]
    warn: bool,
    #[serde(default)]
    except_roles: Vec<String>,
    schema: Option<Value>,
    cel: Option<String>,
    regex: Option<String>,
    key_regex: Option<String>,
    #[serde(default)]
    immutable: bool,
    max_delete: Option<u32>,
}

pub fn compile(config: &[u8]) -> Result<Rules, String> {
    let File { rules: entries } = parse(config)?;
    if entries.is_empty() {
        return Err("there are no rules: pass --config with a file such as \
                    `rules: [{name: replicas, cel: object.replicas <= 5}]`"
            .to_owned());
    }
    check_unique("rules", &entries, "name", |entry| entry.name.clone())?;
    let functions = Functions::new()?;
    let (mut rules, mut variables) = (Vec::new(), Variables::default());
    for (at, entry) in entries.into_iter().enumerate() {
        let place = format!("rules[{at}] ({})", common::quoted(entry.name.as_bytes()));
        let rule = entry.compile(&functions).map_err(|why| format!("{place}: {why:.800}"))?;
        rule.cel.iter().for_each(|(expression, _)| variables.extend(&expression.variables));
        rules.push(rule);
    }
    warm(&rules);
    Ok(Rules { rules, functions, variables })
}

impl Entry {
    fn compile(self, functions: &Functions) -> Result<Rule, String> {
        if !(1..=NAME_BYTES).contains(&self.name.len()) {
            return Err(format!("name: it must have 1 to {NAME_BYTES} bytes"));
        }
        if self.max_delete.is_some_and(|limit| limit > COUNTED_KEYS) {
            return Err(format!("max_delete: it must be at most {COUNTED_KEYS}"));
        }
        let checks_puts = [&self.cel, &self.regex, &self.key_regex].iter().any(|it| it.is_some());
        if !(checks_puts || self.schema.is_some() || self.immutable || self.max_delete.is_some()) {
            return Err("the rule checks nothing: give it schema, cel, regex, key_regex, \
                        immutable or max_delete"
                .to_owned());
        }
        let regex = |source: String| Regex::new(&source).map_err(|error| error.to_string());
        let cel = |source: String| {
            let expression = Expression::compile(&source, functions)?;
            expression.check_variables(&VARIABLES, functions)?;
            Ok((expression, source.trim().to_owned()))
        };
        Ok(Rule {
            name: self.name,
            prefix: self.prefix.into_bytes(),
            message: self.message,
            warns: self.warn,
            except_roles: self.except_roles,
            schema: field("schema", self.schema, Schema::compile)?,
            cel: field("cel", self.cel, cel)?,
            regex: field("regex", self.regex, regex)?,
            key_regex: field("key_regex", self.key_regex, regex)?,
            is_immutable: self.immutable,
            max_delete: self.max_delete,
        })
    }
}

fn field<S, T>(
    name: &str,
    source: Option<S>,
    compile: impl FnOnce(S) -> Result<T, String>,
) -> Result<Option<T>, String> {
    source.map(compile).transpose().map_err(|why| format!("{name}: {why}"))
}

/// Builds the states of all regular expressions that typical values need.
fn warm(rules: &[Rule]) {
    let floor = fuel_left().saturating_sub(WARMING_FUEL);
    let proceed = || fuel_left() > floor;
    for rule in rules {
        for regex in rule.regex.iter().chain(&rule.key_regex) {
            for sample in pattern::samples(regex.as_str()).take_while(|_| proceed()) {
                std::hint::black_box(regex.is_match(sample.as_bytes()));
            }
        }
        rule.schema.iter().for_each(|schema| schema.warm(proceed));
    }
    pattern::warm_expressions(proceed);
}
