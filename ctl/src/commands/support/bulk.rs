//! What `undo` and `import` do with their plans: check them, ask, write them, and say how to finish.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use instar_config::logging::{printable, shell_word};
use instar_plan::{Action, Checked, Division, Error, Plan, Progress, Refusal};

use super::interrupts::Interrupts;
use super::progress::with_progress;
use super::remote::Remote;
use crate::command_line::bytes::to_bytes;
use crate::command_line::{Flag, Invocation, Kind, Value, flag};
use crate::failure::{self, Failure};
use crate::output::{Format, Output, counted, line};
use crate::settings;

pub const YES: Flag = flag("yes", Kind::Bool, "", "do not ask for confirmation").short('y');
pub const DRY_RUN: Flag =
    flag("dry-run", Kind::Bool, "", "print and check the whole plan, and write nothing");
pub const ATOMIC: Flag = flag(
    "atomic",
    Kind::Bool,
    "",
    "write up to 50,000 keys and 32 MiB in one revision, or nothing",
);
pub const MAX_TXN_OPS: Flag =
    flag("max-txn-ops", Kind::Unsigned, "", "write in transactions of at most this many keys");

/// The keys of each action that are listed, except in a dry run.
pub const LISTED_KEYS: u64 = 20;
pub const NOTHING_WRITTEN: &str = "nothing was written";

/// Fails unless the format is `simple` or `json`.
pub fn is_json(output: &Output) -> Result<bool, Failure> {
    match output.format {
        Format::Simple | Format::Json => Ok(output.format == Format::Json),
        format => Err(format.unsupported()),
    }
}

pub fn division(invocation: &Invocation) -> Result<Division, Failure> {
    match (
        invocation.flag("atomic"),
        invocation.is_given("max-txn-ops"),
        invocation.unsigned("max-txn-ops"),
    ) {
        (true, true, _) => Err(Failure::arguments("give only one of --atomic and --max-txn-ops")),
        (true, false, _) => Ok(Division::Atomic),
        (false, true, 0) => Err(Failure::arguments("--max-txn-ops must be at least 1")),
        (false, true, keys) => Ok(Division::Parts(keys)),
        (false, false, _) => Ok(Division::Usual),
    }
}

/// Reports how many keys `planning` has counted.
pub async fn with_count<T>(
    output: &Output,
    keys: &AtomicU64,
    planning: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let status = async || Ok(format!("checked {}", counted(keys.load(Ordering::Relaxed), "key")));
    with_progress(output, planning, status).await
}

/// Says how many keys of each write were not listed.
pub fn list_rest(plan: &Plan, words: instar_plan::Words) -> Result<(), Failure> {
    for action in [Action::Create, Action::Update, Action::Delete] {
        if let more @ 1.. = plan.count(action).saturating_sub(LISTED_KEYS) {
            line(format!(
                "... and {more} more to {}; --dry-run lists them all",
                words.verb(action)
            ))?;
        }
    }
    Ok(())
}

/// Adds what to do about an error, and then `state`, to the hint.
pub fn explain(error: Error, plan: Option<&Plan>, state: &str) -> Failure {
    let has_deletes = plan.is_some_and(|plan| plan.count(Action::Delete) > 0);
    let advice = match (&error, error.call().and_then(|it| it.refusal)) {
        (Error::NotAtomic { .. }, _) => "select fewer keys, or leave out --atomic",
        (_, Some(Refusal::TooLarge)) => {
            "leave this key out, or raise --max-request-bytes on the servers"
        }
        (_, Some(Refusal::PermissionDenied)) => {
            "the user must be allowed to write this key, and also to read it"
        }
        (_, Some(Refusal::UnderMount)) => {
            "leave this key out, or unmount the module and release its prefix"
        }
        (_, Some(Refusal::NoRoom)) if has_deletes => {
            "if a quota has room only after the deletes, pass --max-txn-ops=1000 to write those first"
        }
        _ => error.advice(),
    };
    let hint = if advice.is_empty() { state.to_owned() } else { format!("{advice}; {state}") };
    Failure::from(error).with_hint(hint)
}

/// A checked plan, and the command that finishes it.
pub struct Writing<'a> {
    pub remote: &'a Remote<'a>,
    pub output: &'a Output,
    pub checked: Checked,
    /// The command line that finishes the plan, with revisions in place of times.
    pub invocation: Invocation,
}

impl Writing<'_> {
    /// Says what the user should know before the first write.
    pub fn announce(&self) -> Result<(), Failure> {
        let Checked { transactions, unchecked_modules, .. } = &self.checked;
        let mut notes = Vec::from_iter(unchecked_modules.iter().map(|name| {
            format!("The module {name} has version 1 of the interface. It was not asked, and may still reject the writes.")
        }));
        if *transactions > 1 {
            notes.push(format!(
                "This {} is not atomic: clients see its {transactions} transactions one by one. If it stops, {}",
                self.invocation.name(),
                self.how_to_finish()
            ));
        }
        for note in notes {
            if self.output.format == Format::Json { err_line!("{note}") } else { line(note)? }
        }
        Ok(())
    }

    pub async fn apply(&self, plan: &mut Plan) -> Result<(), Failure> {
        let (progress, all) = (Cell::new(Progress::default()), counted(plan.size.keys, "key"));
        let mut interrupts = Interrupts::install()?;
        let applying =
            async { Ok(self.checked.apply(self.remote, plan, |now| progress.set(now)).await) };
        let status = async || Ok(format!("wrote {} of {all}", progress.get().written));
        let error = tokio::select! {
            applied = with_progress(self.output, applying, status) => match applied? {
                Ok(()) => return Ok(()),
                Err(error) => Some(error),
            },
            () = interrupts.next() => None,
        };
        let state = match progress.get() {
            Progress { written: 0, is_uncertain: false } => NOTHING_WRITTEN.to_owned(),
            Progress { .. } if self.checked.transactions == 1 => {
                "either all keys or none are written".to_owned()
            }
            Progress { written, is_uncertain: false } => format!("{written} of {all} are written"),
            Progress { written, is_uncertain: true } => {
                format!("at least {written} of {all} are written")
            }
        };
        let state = format!("{state}; {}", self.how_to_finish());
        Err(match error {
            Some(error) => explain(error, Some(plan), &state),
            None => Failure::new(failure::INTERRUPTED, "interrupted").with_hint(state),
        })
    }

    fn how_to_finish(&self) -> String {
        let mut invocation = self.invocation.clone();
        let user = invocation.text("user");
        if let Some((name, _)) = user.split_once(':') {
            invocation.set("user", Value::Text(name.to_owned()));
        }
        ["password", "auth-jwt-token", "dry-run"]
            .into_iter()
            .for_each(|flag| invocation.unset(flag));
        // A flag is an error while its variable is set.
        let inherited = self.invocation.inherited().map(|flag| flag.name);
        inherited
            .filter(|flag| std::env::var_os(settings::variable(flag)).is_some())
            .for_each(|flag| invocation.unset(flag));
        let mut words = Vec::from_iter(invocation.path.iter().map(|word| (*word).to_owned()));
        words.extend(invocation.given_flags());
        if invocation.arguments.iter().any(|word| word.len() > 1 && word.starts_with('-')) {
            words.push("--".to_owned());
        }
        words.extend(invocation.arguments.iter().cloned());
        let input =
            if invocation.arguments == ["-"] { ", with the same standard input," } else { "" };
        format!(
            "finish it{input} by running: {}",
            Vec::from_iter(words.iter().map(|word| quoted(word))).join(" ")
        )
    }
}

/// A word that a shell passes on as it was given, whatever its bytes.
fn quoted(word: &str) -> String {
    let escaped = printable(&to_bytes(word));
    if escaped != word {
        return format!("$'{}'", escaped.replace('\'', "\\'"));
    }
    match word.split_once('=') {
        Some((flag, value)) if flag.starts_with("--") && shell_word(flag) == flag => {
            format!("{flag}={}", shell_word(value))
        }
        _ => shell_word(word),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::bytes::from_bytes;

    #[test]
    fn shell_gets_each_word_back() {
        for word in
            [&b"--prefix=/a b/"[..], b"--prefix=", b"it's $HOME", b"a\\b'\n\x1b\xff", b"--x;y=1"]
        {
            let script = format!("printf %s {}", quoted(&from_bytes(word)));
            let printed =
                std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(printed.stdout, word, "{script}");
        }
    }
}
