//! Validates the configuration, and compiles its rules.

use common::Prefix;
use common::config::{check_unique, parse_with_files, scalar, text_or_empty};
use common::kubernetes::{FIELDS, Format, METADATA_FIELDS};
use expression::{Expression, Functions, Variables, pattern};
use instar_sdk::context::fuel_left;
use regex::bytes::Regex;
use serde::Deserialize;
use serde_json::Value;

use crate::deletes::CHECKED_KEYS;
use crate::rule::{DELETE_VARIABLES, Rule, VARIABLES};
use crate::schema::{Files, Schema};
use crate::{ByFormat, Rules};

const NAME_BYTES: usize = 100;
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
    #[serde(default, deserialize_with = "text_or_empty")]
    prefix: String,
    #[serde(default)]
    format: Format,
    message: Option<String>,
    #[serde(default, deserialize_with = "scalar")]
    warn: bool,
    #[serde(default)]
    except_roles: Vec<String>,
    schema: Option<Value>,
    cel: Option<String>,
    cel_delete: Option<String>,
    regex: Option<String>,
    key_regex: Option<String>,
    #[serde(default, deserialize_with = "scalar")]
    immutable: bool,
    #[serde(default, deserialize_with = "scalar")]
    max_delete: Option<u32>,
}

pub fn compile(config: &[u8]) -> Result<Rules, String> {
    let (File { rules: entries }, included) = parse_with_files(config)?;
    if entries.is_empty() {
        return Err("there are no rules: pass --config with a file such as \
                    `rules: [{name: replicas, cel: object.replicas <= 5}]`"
            .to_owned());
    }
    check_unique("rules", &entries, "name", |entry| entry.name.clone())?;
    let (functions, files) = (Functions::new()?, Files::new(&included)?);
    let with_prefix = entries.iter().enumerate().filter(|(_, entry)| !entry.prefix.is_empty());
    let prefixes = with_prefix.map(|(at, it)| Prefix::of_rule("rules", at, &it.prefix)).collect();
    let (mut rules, mut variables) = (Vec::new(), ByFormat::<Variables>::default());
    for (at, entry) in entries.into_iter().enumerate() {
        let place = format!("rules[{at}] ({})", common::quoted(entry.name.as_bytes()));
        let rule =
            entry.compile(&functions, &files).map_err(|why| format!("{place}: {why:.800}"))?;
        if let Some((expression, _)) = &rule.cel {
            variables[rule.format as usize].extend(&expression.variables);
        }
        rules.push(rule);
    }
    warm(&rules);
    Ok(Rules { rules, functions, variables, prefixes })
}

impl Entry {
    fn compile(self, functions: &Functions, files: &Files) -> Result<Rule, String> {
        if !(1..=NAME_BYTES).contains(&self.name.len()) {
            return Err(format!("name: it must have 1 to {NAME_BYTES} bytes"));
        }
        if self.max_delete.is_some_and(|limit| limit > CHECKED_KEYS) {
            return Err(format!("max_delete: it must be at most {CHECKED_KEYS}"));
        }
        let texts = [&self.cel, &self.cel_delete, &self.regex, &self.key_regex];
        let has_text = texts.iter().any(|it| it.is_some());
        if !(has_text || self.schema.is_some() || self.immutable || self.max_delete.is_some()) {
            return Err("the rule checks nothing: give it schema, cel, regex, key_regex, \
                        immutable, cel_delete or max_delete"
                .to_owned());
        }
        let regex = |source: String| Regex::new(&source).map_err(|error| error.to_string());
        let cel = |source: String, variables: &[&str]| {
            let expression = Expression::compile(&source, functions)?;
            expression.check_variables(variables, functions)?;
            if self.format == Format::Kubernetes {
                check_kubernetes_fields(&expression)?;
            }
            Ok((expression, source.trim().to_owned()))
        };
        Ok(Rule {
            name: self.name,
            prefix: self.prefix.into_bytes(),
            format: self.format,
            message: self.message,
            warns: self.warn,
            except_roles: self.except_roles,
            schema: field("schema", self.schema, |source| Schema::compile(source, files))?,
            cel: field("cel", self.cel, |source| cel(source, &VARIABLES))?,
            cel_delete: field("cel_delete", self.cel_delete, |it| cel(it, &DELETE_VARIABLES))?,
            regex: field("regex", self.regex, regex)?,
            key_regex: field("key_regex", self.key_regex, regex)?,
            is_immutable: self.immutable,
            max_delete: self.max_delete,
        })
    }
}

/// A test for a field that is never there would make a rule pass for every object.
fn check_kubernetes_fields(expression: &Expression) -> Result<(), String> {
    for path in &expression.paths {
        let path = Vec::from_iter(path.iter().map(String::as_str));
        let (name, known) = match path[..] {
            ["object" | "oldObject", name] => (name, &FIELDS[..]),
            ["object" | "oldObject", "metadata", name] => (name, &METADATA_FIELDS[..]),
            _ => continue,
        };
        if !known.contains(&name) {
            let known = known.join(", ");
            return Err(format!("`format: kubernetes` has no field `{name}` here, only {known}"));
        }
    }
    Ok(())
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
