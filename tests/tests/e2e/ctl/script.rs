//! Runs the command lines in `commands.txt` on both sides and compares their output.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::needs_etcd;

use super::runner::{Side, finish, sides, sides_with};

const SCRIPT: &str = include_str!("commands.txt");
/// The minimum number of command lines in the script.
const MIN_LINES: usize = 300;
/// The first line of the script's authentication section, and the first line after it.
const AUTH_SECTION: [&str; 2] = ["auth status", "version"];
const MIN_AUTH_LINES: usize = 100;
/// The Raft term is masked, because one server may need more elections than the other.
const TERMS: [&str; 2] = ["\"raft_term\":", "\"RaftTerm\" : "];

/// How two outputs are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Bytes,
    /// Ignores numbers and their units.
    Shape,
    /// Compares only the first line of stderr, because help text follows it.
    FirstLine,
    /// The outputs are known to differ.
    Differs,
}

struct Line {
    text: &'static str,
    comparison: Comparison,
    /// Environment variables for the command.
    variables: Vec<(String, String)>,
    words: Vec<String>,
    input: String,
    /// The name under which to save the lease ID from the output.
    save_as: Option<&'static str>,
}

/// Parses the script. Its header describes the syntax.
fn lines() -> Vec<Line> {
    let lines = SCRIPT.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|text| {
            let (comparison, rest) = match text.split_at_checked(2) {
                Some(("~ ", rest)) => (Comparison::Shape, rest),
                Some(("? ", rest)) => (Comparison::FirstLine, rest),
                Some(("! ", rest)) => (Comparison::Differs, rest),
                _ => (Comparison::Bytes, text),
            };
            let (rest, input) = rest.split_once("<<").unwrap_or((rest, ""));
            let input = unescape(input.strip_prefix(' ').unwrap_or(input));
            let (rest, save_as) = match rest.split_once("=>") {
                Some((rest, name)) => (rest, Some(name.trim())),
                None => (rest, None),
            };
            let mut words = words(rest.trim());
            let is_variable = |word: &&String| word.starts_with("ETCDCTL_");
            let count = words.iter().take_while(is_variable).count();
            let variables = words.drain(..count).filter_map(|word| {
                word.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
            });
            let variables = variables.collect();
            Line { text, comparison, variables, words, input, save_as }
        })
        .collect()
}

/// Expands `\n`, `\t` and `\\`.
fn unescape(text: &str) -> String {
    let mut characters = text.chars();
    let mut result = String::new();
    while let Some(c) = characters.next() {
        match c {
            '\\' => match characters.next() {
                Some('n') => result.push('\n'),
                Some('t') => result.push('\t'),
                Some('\\') => result.push('\\'),
                other => result.extend(['\\'].into_iter().chain(other)),
            },
            c => result.push(c),
        }
    }
    result
}

fn words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut quoted, mut any) = (Vec::new(), String::new(), false, false);
    let mut characters = text.chars();
    while let Some(c) = characters.next() {
        match c {
            '\\' if quoted => word.extend(characters.next()),
            '"' => (quoted, any) = (!quoted, true),
            ' ' if !quoted => {
                if any || !word.is_empty() {
                    words.push(std::mem::take(&mut word));
                }
                any = false;
            }
            c => word.push(c),
        }
    }
    if any || !word.is_empty() {
        words.push(word);
    }
    words
}

#[derive(Debug, PartialEq, Eq)]
struct Printed {
    code: Option<i32>,
    out: String,
    error: String,
}

/// The IDs, in hexadecimal, of the leases that earlier lines granted.
type Leases = BTreeMap<&'static str, String>;

async fn run(side: &Side, line: &Line, leases: &mut Leases) -> Result<Printed> {
    let filled = line.words.iter().map(|word| {
        leases.iter().fold(word.clone(), |word, (name, id)| word.replace(&format!("${name}"), id))
    });
    let mut command = side.ctl().command(&filled.collect::<Vec<_>>());
    command.envs(line.variables.iter().cloned());
    let output = finish(command, line.input.as_bytes()).await?;
    let mut out = escaped(&output.stdout);
    if let Some(name) = line.save_as
        && let Some(id) = lease_in(&out)
    {
        leases.insert(name, id);
    }
    let mut error = without_logs(&escaped(&output.stderr));
    for text in [&mut out, &mut error] {
        *text = text.replace(side.address(), "ADDRESS");
        for (name, id) in &*leases {
            let decimal = i64::from_str_radix(id, 16).context("parse a lease ID")?.to_string();
            *text = text.replace(id.as_str(), name).replace(&decimal, name);
        }
    }
    Ok(match line.comparison {
        Comparison::Bytes | Comparison::Differs => {
            Printed { code: output.status.code(), out, error }
        }
        Comparison::Shape => {
            Printed { code: output.status.code(), out: shape(&out), error: shape(&error) }
        }
        Comparison::FirstLine => {
            let error = error.lines().next().unwrap_or_default().to_owned();
            Printed { code: output.status.code(), out, error }
        }
    })
}

/// Converts bytes to text, escaping them if they are not UTF-8.
fn escaped(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

/// Removes log lines, which have timestamps, and hints, which only instarctl prints. Everything
/// from gRPC's first log line on is dropped.
fn without_logs(text: &str) -> String {
    let is_kept = |line: &&str| !line.starts_with("{\"level\"") && !line.starts_with("Hint: ");
    let lines = text.split_inclusive('\n').take_while(|line| !line.contains(": [core] "));
    lines.filter(|line| is_kept(&line.trim_end())).collect()
}

/// Extracts a lease ID from any output format.
fn lease_in(out: &str) -> Option<String> {
    let text = out.split("lease ").nth(1).and_then(|rest| rest.split(' ').next());
    if let Some(id) = text {
        return Some(id.to_owned());
    }
    let after = out.split("\"ID\"").nth(1)?;
    let number: String = after
        .trim_start_matches([' ', ':'])
        .chars()
        .take_while(|c| c.is_ascii_alphanumeric())
        .collect();
    match number.parse::<i64>() {
        Ok(decimal) if number.len() > 16 => Some(format!("{decimal:016x}")),
        _ => Some(number),
    }
}

/// Masks numbers and their units, and removes the table borders and padding whose width depends on
/// them.
fn shape(text: &str) -> String {
    let is_border = |c: char| "─┌┐└┘├┤┬┴┼│".contains(c);
    let kept: String = text.chars().filter(|c| !c.is_whitespace() && !is_border(*c)).collect();
    let mut shape = String::new();
    for c in kept.chars() {
        let is_number = c.is_ascii_digit() || c == '.';
        if !is_number {
            shape.push(c);
        } else if !shape.ends_with('0') {
            shape.push('0');
        }
    }
    ["0µs", "0ms", "0s"].iter().fold(shape, |shape, unit| shape.replace(unit, "0T"))
}

/// Every line of the script produces the same output on both sides.
pub async fn output_matches_etcdctl(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let [etcd, ours] = sides(&ctx.directory).await?;
    let lines = lines();
    ensure!(lines.len() >= MIN_LINES, "the script has only {} lines", lines.len());
    let (mut etcd_leases, mut our_leases) = (Leases::new(), Leases::new());
    let mut different = Vec::new();
    for line in &lines {
        let (expected, printed) = tokio::try_join!(
            run(&etcd, line, &mut etcd_leases),
            run(&ours, line, &mut our_leases)
        )?;
        if (expected == printed) == (line.comparison == Comparison::Differs) {
            let text = line.text;
            different.push(format!("{text}\n  etcd: {expected:#?}\n  ours: {printed:#?}"));
        }
    }
    ctx.note(format!("{} command lines", lines.len()));
    ensure!(different.is_empty(), "{} differ:\n{}", different.len(), different.join("\n"));
    Ok(Verdict::Passed)
}

/// The authentication section produces the same output against Instar, with etcdctl and with
/// instarctl.
pub async fn auth_output_matches_etcdctl(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let sides = sides_with(ctx.subject, &ctx.directory).await?;
    let [begin, end] = AUTH_SECTION;
    let mut lines = lines();
    let position = |lines: &[Line], text: &str| lines.iter().position(|line| line.text == text);
    lines.truncate(position(&lines, end).context("the end of the auth section is missing")?);
    let lines = lines.split_off(position(&lines, begin).context("the auth section is missing")?);
    ensure!(lines.len() >= MIN_AUTH_LINES, "there are only {} lines", lines.len());
    // Skip sizes and times, which depend on the server, and protobuf output, whose header contains
    // the term.
    let is_compared = |line: &&Line| {
        matches!(line.comparison, Comparison::Bytes | Comparison::FirstLine)
            && !line.text.ends_with("-w protobuf")
    };
    let mut leases = [Leases::new(), Leases::new(), Leases::new()];
    let mut different = Vec::new();
    for line in lines.iter().filter(is_compared) {
        let [one, two, three] = &mut leases;
        let (etcd, subject, ours) = tokio::try_join!(
            run(&sides[0], line, one),
            run(&sides[1], line, two),
            run(&sides[2], line, three)
        )?;
        let [etcd, subject, ours] = [etcd, subject, ours].map(without_term);
        if etcd != subject || etcd != ours {
            let text = line.text;
            different.push(format!("{text}\n  {etcd:#?}\n  here: {subject:#?}\n  ours: {ours:#?}"));
        }
    }
    ensure!(different.is_empty(), "{} differ:\n{}", different.len(), different.join("\n"));
    Ok(Verdict::Passed)
}

fn without_term(mut printed: Printed) -> Printed {
    for name in TERMS {
        if let Some((before, after)) = printed.out.split_once(name) {
            let rest = after.trim_start_matches(|c: char| c.is_ascii_digit());
            printed.out = format!("{before}{name}{rest}");
        }
    }
    printed
}
