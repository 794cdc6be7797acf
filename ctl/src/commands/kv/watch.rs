//! `watch`: prints changes and optionally runs a command for each. With `-i`, reads watch requests
//! from stdin.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::{Command, Stdio};
use std::rc::Rc;

use proto::etcdserverpb as pb;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::get::range;
use crate::client::Client;
use crate::command_line::bytes::to_bytes;
use crate::command_line::{self, Command as Definition, Invocation, Kind, Parsed, flag};
use crate::commands::connect_without_deadline;
use crate::commands::support::watch_stream::{Requests, WatchStream, progress_request};
use crate::commands::support::{child_process, words};
use crate::failure::{self, Failure};
use crate::go;
use crate::output::{Output, Reply, line};

const BAD_NUMBER: &str = "bad number of arguments";

/// Defined here instead of in `programs`, because `watch -i` parses its input lines with it.
pub const WATCH: Definition = Definition::new(
    "watch",
    "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
    "Prints changes to keys as they happen, and can run a command for each",
)
.flags(&[
    flag("interactive", Kind::Bool, "", "read watch requests from stdin").short('i'),
    flag("prefix", Kind::Bool, "", "watch all keys with this prefix"),
    flag("rev", Kind::Integer, "", "start at this revision"),
    flag("prev-kv", Kind::Bool, "", "print the previous key-value pair"),
    flag("progress-notify", Kind::Bool, "", "request periodic progress notifications"),
])
.takes_bytes()
.run(|invocation| Box::pin(run(invocation)));

/// A watch request, and the command to run for each event.
#[derive(Debug)]
struct Plan {
    request: pb::WatchCreateRequest,
    run: Vec<String>,
}

/// `ETCDCTL_WATCH_KEY` and `ETCDCTL_WATCH_RANGE_END`.
fn from_environment() -> Result<Vec<String>, Failure> {
    let read = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
    match (read("ETCDCTL_WATCH_KEY"), read("ETCDCTL_WATCH_RANGE_END")) {
        (None, None) => Ok(Vec::new()),
        (None, Some(end)) => Err(Failure::arguments(format!(
            "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}",
            go::quote(end.as_bytes())
        ))),
        (Some(key), end) => Ok([key].into_iter().chain(end).collect()),
    }
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let environment = from_environment()?;
    if invocation.flag("interactive") {
        return interactive(invocation, &environment).await;
    }
    let words = words(&invocation, &environment)?;
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let plan = plan(&invocation, words)?;
    let mut stream = WatchStream::open(&client, plan.request).await?;
    follow(&client, &output, &mut stream, &plan.run).await?;
    Err(Failure::new(failure::INTERRUPTED, "watch is canceled by the server"))
}

/// The arguments of a watch.
struct Words {
    /// The key, and the end of the range if there is one.
    keys: Vec<String>,
    /// The command after `--`.
    run: Vec<String>,
}

fn words(invocation: &Invocation, environment: &[String]) -> Result<Words, Failure> {
    let all = &invocation.arguments;
    let (keys, run) = all.split_at(invocation.dash.unwrap_or(all.len()));
    if invocation.dash.is_some() && run.is_empty() {
        let message = format!("{BAD_NUMBER} (found separator --, but no commands)");
        return Err(Failure::arguments(message));
    }
    if !keys.is_empty() && !environment.is_empty() {
        let message = format!("{BAD_NUMBER} (found conflicting environment key)");
        return Err(Failure::arguments(message));
    }
    let keys = if environment.is_empty() { keys } else { environment };
    if keys.is_empty() {
        return Err(Failure::arguments(BAD_NUMBER));
    }
    Ok(Words { keys: keys.to_vec(), run: run.to_vec() })
}

fn plan(invocation: &Invocation, Words { keys, run }: Words) -> Result<Plan, Failure> {
    let prefix = invocation.flag("prefix");
    let end = match keys.as_slice() {
        [_, _, ..] if prefix => {
            let message = "`range_end` and `--prefix` are mutually exclusive";
            return Err(Failure::arguments(message));
        }
        [_, end] => end.clone(),
        _ => String::new(),
    };
    let (key, range_end) = range(&keys[0], to_bytes(&end), prefix, false);
    let request = pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: invocation.integer("rev"),
        progress_notify: invocation.flag("progress-notify"),
        prev_kv: invocation.flag("prev-kv"),
        ..Default::default()
    };
    Ok(Plan { request, run })
}

/// Prints responses until the watch ends.
async fn follow(
    client: &Client,
    output: &Output,
    stream: &mut WatchStream,
    run: &[String],
) -> Result<(), Failure> {
    while let Some(response) = stream.next(client).await? {
        let ended = response.canceled;
        if ended {
            err_line!("watch was canceled ({})", cancel_reason(&response));
        } else if response.events.is_empty() {
            let revision = response.header.map_or(0, |header| header.revision);
            line(format!("progress notify: {revision}"))?;
        }
        output.print(&Reply::Watch(response.clone()))?;
        run_for_each_event(run, &response)?;
        if ended {
            return Ok(());
        }
    }
    Ok(())
}

fn cancel_reason(response: &pb::WatchResponse) -> String {
    match response.cancel_reason.as_str() {
        "" if response.compact_revision != 0 => {
            "etcdserver: mvcc: required revision has been compacted".into()
        }
        "" => "etcdserver: mvcc: required revision is a future revision".into(),
        reason => reason.to_owned(),
    }
}

fn run_for_each_event(run: &[String], response: &pb::WatchResponse) -> Result<(), Failure> {
    let [program, arguments @ ..] = run else { return Ok(()) };
    let revision = response.header.map_or(0, |header| header.revision);
    for event in &response.events {
        let pair = event.kv.clone().unwrap_or_default();
        let kind = if event.r#type == 0 { "PUT" } else { "DELETE" };
        let status = Command::new(program)
            .args(arguments.iter().map(|word| OsString::from_vec(to_bytes(word).into())))
            .stdin(Stdio::null())
            .env("ETCD_WATCH_REVISION", revision.to_string())
            .env("ETCD_WATCH_EVENT_TYPE", go::quote(kind.as_bytes()))
            .env("ETCD_WATCH_KEY", go::quote(&pair.key))
            .env("ETCD_WATCH_VALUE", go::quote(&pair.value))
            .status();
        let why = match status {
            Ok(status) if status.success() => continue,
            Ok(status) => child_process::exit_text(status),
            Err(error) => child_process::spawn_error(program, &error),
        };
        err_line!("command [{}] error ({why})", quoted(run));
        return Err(Failure::silent(failure::ERROR));
    }
    Ok(())
}

fn quoted(words: &[String]) -> String {
    let words: Vec<String> = words.iter().map(|word| go::quote(word.as_bytes())).collect();
    words.join(" ")
}

static INTERACTIVE: Definition =
    Definition::new("", "", "Interactive watch requests").children(&[WATCH]);

/// Reads one request per line: `watch [options] key [end] [-- command]`, or `progress`.
async fn interactive(mut invocation: Invocation, environment: &[String]) -> Result<(), Failure> {
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let client = Rc::new(client);
    let output = Rc::new(output);
    let tasks = tokio::task::LocalSet::new();
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut watches: Vec<Requests> = Vec::new();
    tasks
        .run_until(async {
            while let Some(text) = lines.next_line().await? {
                let words = words::split(&text)?;
                match words.first().map(String::as_str) {
                    Some("watch") => {
                        let Some(plan) = parse_line(&text, &words, environment)? else { continue };
                        let opened = WatchStream::open(&client, plan.request).await;
                        let mut stream = opened?;
                        watches.push(stream.requests());
                        let client = client.clone();
                        let output = output.clone();
                        tokio::task::spawn_local(async move {
                            let followed = follow(&client, &output, &mut stream, &plan.run).await;
                            if let Err(failure) = followed {
                                err_line!("watch was canceled ({failure})");
                            }
                        });
                    }
                    Some("progress") => {
                        for requests in &watches {
                            // Ignore watches that have ended.
                            drop(requests.borrow().try_send(progress_request()));
                        }
                    }
                    Some(_) => err_line!("Invalid command {text} (only support watch)"),
                    None => {
                        err_line!("Invalid command: {text} (watch and progress supported)");
                    }
                }
            }
            let message = "error reading watch request line: EOF";
            Err(Failure::new(failure::INVALID_INPUT, message))
        })
        .await
}

fn parse_line(
    text: &str,
    given: &[String],
    environment: &[String],
) -> Result<Option<Plan>, Failure> {
    if given.len() < 2 && environment.is_empty() {
        err_line!("Invalid command {text} (command type or key is not provided)");
        return Ok(None);
    }
    let invocation = match command_line::parse(&INTERACTIVE, given) {
        Ok(Parsed::Run(invocation)) => invocation,
        Ok(Parsed::Help(_)) => return Err(Failure::arguments("pflag: help requested")),
        Err(error) => return Err(Failure::arguments(error.message)),
    };
    let words = words(&invocation, environment)?;
    match plan(&invocation, words) {
        Ok(plan) => Ok(Some(plan)),
        Err(failure) => {
            err_line!("Invalid command {text} ({failure})");
            Ok(None)
        }
    }
}
