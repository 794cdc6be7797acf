//! `export`: writes the keys under a prefix as they are at one revision. It holds one page at a time.

use std::cell::Cell;
use std::io::IsTerminal as _;

use bytes::Bytes;
use instar_config::logging::printable;
use instar_plan::file;
use instar_plan::read::{At, Pager, Source, prefix_span};
use serde_json::json;

use super::destination::Destination;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::commands::support::bulk::is_json;
use crate::commands::support::interrupts::Interrupts;
use crate::commands::support::progress::{connect_for_long_request, with_progress};
use crate::commands::support::remote::Remote;
use crate::failure::{self, Cause, Failure};
use crate::output::{counted, line};

/// Lines are written once they have this size.
const WRITE_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Default)]
struct Counts {
    exported: u64,
    leased: u64,
    /// The keys after the last page.
    remaining: u64,
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let (prefix, name) = match &invocation.arguments[..] {
        [prefix] => (to_bytes(prefix), "-".to_owned()),
        [prefix, name] => (to_bytes(prefix), super::input::file_name(name)?),
        _ => {
            return Err(Failure::arguments("export needs a prefix, and optionally a file")
                .with_hint("the prefix '' selects all keys"));
        }
    };
    let revision = invocation.integer("rev");
    if revision < 0 {
        return Err(Failure::arguments("--rev must not be negative"));
    }
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let is_json = is_json(&output)?;
    if name == "-" && has_prompted_on_stdout(&invocation) {
        return Err(Failure::arguments("the password prompt would be part of the export")
            .with_hint("name a file after the prefix, or set ETCDCTL_PASSWORD"));
    }
    let mut destination = Destination::open(&name)?;
    let has_part = matches!(destination, Destination::Regular { .. });
    let counts = Cell::new(Counts::default());
    let copying = copy(&client, &prefix, revision, &mut destination, &counts);
    let status = async || {
        let Counts { exported, remaining, .. } = counts.get();
        Ok(match exported + remaining {
            0 => "waiting for the first keys".to_owned(),
            all => format!("exported {exported} of {}", counted(all, "key")),
        })
    };
    let copying = with_progress(&output, copying, status);
    // Other destinations need no cleaning up, and a handler could not end a write that blocks.
    let copied = if has_part { unless_interrupted(copying).await } else { copying.await };
    let revision = copied.map_err(|failure| explain(failure, revision != 0))?;
    let Counts { exported, leased, .. } = counts.get();
    if exported == 0 && destination.replaces_file() {
        let message =
            format!("no key begins with {}, so {name} is not replaced", printable(&prefix));
        return Err(Failure::error(message).with_hint("check the prefix, or delete the file first"));
    }
    destination.finish()?;

    let summary = if is_json {
        json!({ "revision": revision, "keys": exported, "leased": leased }).to_string()
    } else {
        format!(
            "Exported {} at revision {revision}; {leased} with a lease.",
            counted(exported, "key")
        )
    };
    if exported == 0 && name == "-" && !is_json {
        let prefix = printable(&prefix);
        err_line!(
            "Hint: no key begins with {prefix}; the first argument is the prefix, not the file"
        );
    }
    if has_part {
        return line(summary);
    }
    err_line!("{summary}");
    Ok(())
}

/// Like etcdctl, the client prompts on stdout if it reads the password from a pipe.
fn has_prompted_on_stdout(invocation: &Invocation) -> bool {
    let user = invocation.text("user");
    let has_password = user.contains(':') || !invocation.text("password").is_empty();
    !user.is_empty() && !has_password && !std::io::stdin().is_terminal()
}

async fn unless_interrupted(
    work: impl Future<Output = Result<i64, Failure>>,
) -> Result<i64, Failure> {
    let mut interrupts = Interrupts::install()?;
    tokio::select! {
        done = work => done,
        () = interrupts.next() => {
            Err(Failure::new(failure::INTERRUPTED, "interrupted: the file was not written"))
        }
    }
}

/// Returns the revision that it has read. For 0, that is the latest one at the first page.
async fn copy(
    client: &Client,
    prefix: &Bytes,
    revision: i64,
    destination: &mut Destination,
    counts: &Cell<Counts>,
) -> Result<i64, Failure> {
    let mut lines = file::begin_line(prefix);
    let remote = Remote::new(client);
    let mut pager = Pager::new(&remote, prefix_span(prefix), At::Revision(revision));
    while let page = pager.page().await?
        && !page.is_empty()
    {
        let mut counted = counts.get();
        for pair in &page {
            lines += &file::key_line(pair);
            if lines.len() >= WRITE_BYTES {
                destination.write(lines.as_bytes())?;
                lines.clear();
            }
            counted.exported += 1;
            counted.leased += u64::from(pair.lease != 0);
        }
        counts.set(Counts { remaining: pager.remaining, ..counted });
    }
    destination.write((lines + file::END_LINE).as_bytes())?;
    Ok(pager.revision())
}

fn explain(failure: Failure, has_revision: bool) -> Failure {
    let hint = match failure.cause {
        Cause::Compacted if has_revision => {
            "export again without --rev; the cluster must not compact that revision until the \
             export ends"
        }
        Cause::Compacted => "export again; the cluster must not compact until the export ends",
        Cause::PermissionDenied => "the user must be allowed to read the whole prefix",
        _ => return failure,
    };
    failure.with_hint(hint)
}
