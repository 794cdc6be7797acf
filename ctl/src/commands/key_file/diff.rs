//! `diff`: compares two sets of keys by their names after the prefix. It holds one page of each.
//!
//! As with the program `diff`, the exit status is 0 for equal keys, 1 for a difference, and 2 for any error.

use std::time::Duration;

use bytes::Bytes;
use instar_config::logging::printable;
use instar_plan::file::{KeyFile, field};
use instar_plan::read::{At, Pager, Pairs, Source, prefix_span};
use instar_plan::{Error, Renaming};
use proto::mvccpb::KeyValue;
use similar::{ChangeTag, TextDiff};

use super::input;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::commands::kv::make_mirror::destination_settings;
use crate::commands::support::bulk::is_json;
use crate::commands::support::remote::Remote;
use crate::failure::Failure;
use crate::output::write_out;
use crate::settings::Settings;

const DIFFERENT: i32 = 1;
pub const TROUBLE: i32 = 2;
const CONTEXT_LINES: usize = 3;
/// After this time, the rest of a value is shown as replaced.
const VALUE_TIMEOUT: Duration = Duration::from_secs(1);
/// Lines are written once they have this size.
const WRITE_BYTES: usize = 64 << 10;

enum Side<'a> {
    File(Box<KeyFile>),
    Cluster(Pager<'a, Remote<'a>>),
}

impl Source for Side<'_> {
    async fn page(&mut self) -> Result<Vec<KeyValue>, Error> {
        match self {
            Self::File(file) => file.page().await,
            Self::Cluster(pager) => pager.page().await,
        }
    }
}

/// An argument, with the flags that concern it.
struct Operand {
    file: Option<KeyFile>,
    /// The prefix to compare. With `None`, the other operand's prefix is used.
    prefix: Option<Bytes>,
    revision: i64,
    /// What the header says besides the prefix.
    origin: String,
}

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    match compare(invocation).await {
        Ok(0) => Ok(()),
        Ok(_) => Err(Failure::silent(DIFFERENT)),
        Err(failure) => Err(failure.with_code(TROUBLE)),
    }
}

fn is_file(argument: &str) -> bool {
    argument == "-"
        || ["./", "../"].iter().any(|start| argument.starts_with(start))
        || [".json", ".jsonl"].iter().any(|end| argument.ends_with(end))
}

fn operand(
    invocation: &Invocation,
    argument: Option<&String>,
    revision_flag: &str,
) -> Result<Operand, Failure> {
    let revision = invocation.integer(revision_flag);
    let Some(name) = argument.filter(|it| is_file(it)) else {
        if revision < 0 {
            return Err(Failure::arguments(format!("--{revision_flag} must not be negative")));
        }
        let origin = if revision > 0 { format!(" at revision {revision}") } else { String::new() };
        return Ok(Operand {
            file: None,
            prefix: argument.map(|it| to_bytes(it)),
            revision,
            origin,
        });
    };
    if revision != 0 {
        return Err(Failure::arguments(format!(
            "--{revision_flag} does not apply to the file {name}"
        )));
    }
    let mut file =
        input::read(name).map_err(|failure| failure.map(|why| format!("{name}: {why}")))?;
    let given = invocation.is_given("prefix").then(|| to_bytes(&invocation.text("prefix")));
    given.iter().for_each(|prefix| file.retain(prefix));
    let prefix = given.or_else(|| file.prefix().cloned());
    Ok(Operand {
        file: Some(file),
        prefix,
        revision,
        origin: format!(" in {}", printable(name.as_bytes())),
    })
}

/// Returns the number of keys that differ.
async fn compare(mut invocation: Invocation) -> Result<u64, Failure> {
    let arguments = invocation.arguments.clone();
    let has_other_state =
        ["rev", "dest-rev", "dest-endpoints"].iter().any(|flag| invocation.is_given(flag));
    match &arguments[..] {
        [only] if is_file(only) || has_other_state => {}
        [first, second] if first != "-" || second != "-" => {}
        _ => {
            return Err(Failure::arguments("diff needs two prefixes or files")
                .with_hint("one file is compared with the cluster, and one prefix with --rev or --dest-endpoints"));
        }
    }
    let settings = Settings::read(&mut invocation)?;
    let is_json = is_json(&settings.output)?;
    let old = operand(&invocation, arguments.first(), "rev")?;
    let mut new = operand(&invocation, arguments.get(1), "dest-rev")?;
    let mut other = None;
    if invocation.is_given("dest-endpoints") {
        let endpoints = invocation.text("dest-endpoints");
        if new.file.is_some() {
            return Err(Failure::arguments(
                "--dest-endpoints applies to the second argument, which is a file",
            ));
        }
        new.origin += &format!(" on {}", printable(endpoints.as_bytes()));
        let settings = destination_settings(&invocation, settings.for_list(&endpoints))?;
        other = Some(connect(&invocation, &settings).await?);
    }
    let needs_own = old.file.is_none() || new.file.is_none() && other.is_none();
    let own = if needs_own { Some(connect(&invocation, &settings).await?) } else { None };
    let remotes =
        [own.as_ref(), other.as_ref().or(own.as_ref())].map(|client| client.map(Remote::new));
    let prefixes = match (old.prefix.clone(), new.prefix.clone()) {
        (Some(old), Some(new)) => [old, new],
        (Some(both), None) | (None, Some(both)) => [both.clone(), both],
        (None, None) if new.file.is_some() => Default::default(),
        (None, None) => {
            return Err(Failure::arguments("the file does not name the one prefix of its keys")
                .with_hint("pass the prefix as the second argument"));
        }
    };
    let header = format!(
        "--- {}{}\n+++ {}{}\n",
        printable(&prefixes[0]),
        old.origin,
        printable(&prefixes[1]),
        new.origin
    );
    let side = |operand: Operand, at: usize| match (operand.file, &remotes[at]) {
        (Some(file), _) => Side::File(Box::new(file)),
        (None, Some(remote)) => Side::Cluster(Pager::new(
            remote,
            prefix_span(&prefixes[at]),
            At::Revision(operand.revision),
        )),
        (None, None) => unreachable!("a prefix has a connection"),
    };
    let [from, to] = prefixes.clone();
    let pairs = Pairs::new(
        Renaming::new(side(old, 0), from, to.clone())?,
        Renaming::new(side(new, 1), to.clone(), to.clone())?,
    );
    print(pairs, to.len(), (!is_json).then_some(header), invocation.flag("skip-leased")).await
}

async fn connect(invocation: &Invocation, settings: &Settings) -> Result<Client, Failure> {
    let client = Client::connect(settings, Some(invocation.duration("command-timeout"))).await?;
    Ok(if invocation.is_given("command-timeout") { client } else { client.without_deadline() })
}

/// Without a header, it prints JSON.
async fn print(
    mut pairs: Pairs<impl Source, impl Source>,
    prefix_bytes: usize,
    header: Option<String>,
    skips_leased: bool,
) -> Result<u64, Failure> {
    let (mut text, mut compared, mut different) = (String::new(), 0, 0);
    while let Some((key, versions)) = pairs.next().await? {
        compared += 1;
        let is_skipped = skips_leased && versions.iter().flatten().any(|pair| pair.lease != 0);
        let [old, new] = versions.map(|pair| pair.map(|pair| pair.value));
        if old == new || is_skipped {
            continue;
        }
        let (name, old, new) = (&key[prefix_bytes..], old.as_deref(), new.as_deref());
        match &header {
            Some(header) => {
                text += if different == 0 { header } else { "" };
                text += &as_text(name, old, new);
            }
            None => text += &as_json(name, old, new),
        }
        different += 1;
        if text.len() >= WRITE_BYTES {
            write_out(std::mem::take(&mut text).as_bytes())?;
        }
    }
    write_out(text.as_bytes())?;
    if compared == 0 {
        err_line!(
            "Hint: neither side has a key; the name of a file ends with .json or .jsonl, or begins with ./"
        );
    }
    Ok(different)
}

fn change(old: Option<&[u8]>, new: Option<&[u8]>) -> &'static str {
    match (old, new) {
        (None, _) => "added",
        (_, None) => "removed",
        _ => "changed",
    }
}

fn as_json(name: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) -> String {
    let fields = [("key", Some(name)), ("old", old), ("new", new)];
    let fields =
        Vec::from_iter(fields.into_iter().filter_map(|(label, bytes)| Some(field(label, bytes?))));
    format!("{{\"change\":\"{}\",{}}}\n", change(old, new), fields.join(","))
}

fn as_text(name: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) -> String {
    let mut text = format!("{:<7} {}\n", change(old, new), printable(name));
    let values = [old, new].map(Option::unwrap_or_default);
    let [Some(old), Some(new)] =
        values.map(|value| str::from_utf8(value).ok().filter(|text| !text.contains('\0')))
    else {
        return text
            + &format!("  binary: {} bytes, and then {}\n", values[0].len(), values[1].len());
    };
    let shows_line_ends =
        old.ends_with('\n') != new.ends_with('\n') && !old.is_empty() && !new.is_empty();
    let lines = TextDiff::configure().timeout(VALUE_TIMEOUT).diff_lines(old, new);
    for (at, group) in lines.grouped_ops(CONTEXT_LINES).iter().enumerate() {
        text += if at == 0 { "" } else { "  ...\n" };
        for change in group.iter().flat_map(|operation| lines.iter_changes(operation)) {
            let line = change.value().strip_suffix('\n');
            text += &format!(
                "  {} {}\n",
                change.tag(),
                printable(line.unwrap_or(change.value()).as_bytes())
            );
            if line.is_none() && shows_line_ends && change.tag() != ChangeTag::Equal {
                text += "  \\ no line end\n";
            }
        }
    }
    text
}
