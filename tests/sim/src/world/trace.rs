//! What happens in a run: a timeline for people, and a digest that proves a replay to be exact.
//!
//! The digest covers every line of the timeline, and every byte that is written to a socket or a
//! data file, with its time and host.
//!
//! Checks: no member panics, reports divergence, or finds damage that was not injected.

use std::cell::RefCell;
use std::fmt::{self, Write};

use tokio::sync::watch;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::messages::{
    DAMAGE, DIVERGENCE, LEADER_CHANGED, LOG_OPENED, NEW_VOTER, SHUTDOWN_TIMEOUT, SYMPTOMS,
    TRANSFER, TRANSITIONS, UNRECOGNISED_DATA,
};
use super::{Death, HOST_NAMES, Member, WORLD, libc_calls, world};

/// How much of the timeline is printed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detail {
    Nothing,
    /// Faults, the clients' administrative requests, and the members' logs.
    Timeline,
    /// Also debug lines, and the logs of openraft and other dependencies.
    Verbose,
}

pub struct Trace {
    detail: Detail,
    digest: RefCell<Xxh3>,
    /// The host that last began a transition.
    pub transitions: watch::Sender<usize>,
}

impl Trace {
    pub fn new(detail: Detail) -> Self {
        Self { detail, digest: RefCell::default(), transitions: watch::Sender::new(0) }
    }

    /// Adds a line to the timeline.
    pub fn note(&self, line: fmt::Arguments<'_>) {
        let line = line.to_string();
        self.record(0, line.as_bytes());
        self.print(Detail::Timeline, &line);
    }

    fn print(&self, detail: Detail, line: &str) {
        if detail <= self.detail {
            let host = libc_calls::current_host().map_or("", |host| HOST_NAMES[host]);
            println!("{:8.3} {host:6} {line}", world().now().as_secs_f64());
        }
    }

    /// Adds bytes to the digest. `place` is their offset or their destination.
    pub(super) fn record(&self, place: u64, bytes: &[u8]) {
        let host = libc_calls::current_host().map_or(u64::MAX, |host| host as u64);
        let mut digest = self.digest.borrow_mut();
        for number in [world().now().as_millis() as u64, host, place, xxh3_64(bytes)] {
            digest.update(&number.to_le_bytes());
        }
    }

    pub fn digest(&self) -> String {
        format!("{:032x}", self.digest.borrow().digest128())
    }
}

/// Captures this process's log and panics.
pub(super) fn install() {
    tracing::subscriber::set_global_default(Logs).expect("a process simulates one world");
    // Storage wraps the hook when it first opens a state. This one must come after that.
    drop(instar_storage::State::check("".as_ref(), &instar_storage::in_memory()));
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let Some(world) = WORLD.get() else { return report(panic) };
        let reason = panic.payload_as_str().unwrap_or_default();
        match world.current_member() {
            Some(member) if member.is_killed() => {}
            Some(member) if reason.contains(SHUTDOWN_TIMEOUT) && member.disk.is_hung() => {
                member.kill(Death::Crash, std::time::Duration::ZERO);
            }
            _ => {
                world.violate(panic.to_string().replace('\n', " "));
                report(panic);
            }
        }
    }));
}

struct Logs;

impl Subscriber for Logs {
    /// turmoil runs each host in a span, which is the only way to learn whose turn it is.
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_span() == metadata.target().starts_with("turmoil")
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut host = HostName(0);
        span.record(&mut host);
        Id::from_u64(host.0 as u64 + 1)
    }

    fn enter(&self, span: &Id) {
        libc_calls::set_current_host(Some(span.into_u64() as usize - 1), true);
    }

    fn exit(&self, _: &Id) {
        libc_calls::set_current_host(None, false);
    }

    fn event(&self, event: &Event<'_>) {
        let Some(world) = WORLD.get() else { return };
        let (member, metadata) = (world.current_member(), event.metadata());
        let is_own = ["host", "instar"].iter().any(|name| metadata.target().starts_with(name))
            && metadata.target() != instar_config::logging::DEBUG;
        if member.is_some_and(Member::is_killed) || !is_own && world.trace.detail < Detail::Verbose
        {
            return;
        }
        let mut line = Line(format!("{:5}", metadata.level()));
        event.record(&mut line);
        if !is_own {
            return world.trace.print(Detail::Verbose, &line.0);
        }
        world.trace.note(format_args!("{}", line.0));
        if let Some(host) = libc_calls::current_host()
            && TRANSITIONS.iter().any(|transition| line.0.contains(transition))
        {
            world.trace.transitions.send_replace(host);
        }
        if let Some(member) = member.filter(|_| line.0.contains(&format!("{LOG_OPENED} member="))) {
            member.has_flipped_log_bit.set(false);
        }
        if let Some(member) = member.filter(|_| line.0.contains(UNRECOGNISED_DATA)) {
            member.note_unrecognised_data();
        }
        if line.0.contains(LEADER_CHANGED) && line.0.ends_with("leads=true") {
            world.last_leadership.replace(line.0.clone());
        }
        if line.0.contains(NEW_VOTER) {
            world.new_voters.update(|count| count + 1);
        }
        if line.0.contains(DAMAGE) || line.0.contains(TRANSFER) {
            world.last_disturbance.set(world.now());
        }
        if let Some(member) = member.filter(|_| *metadata.level() == Level::ERROR)
            && (SYMPTOMS.iter().any(|symptom| line.0.contains(symptom))
                || DIVERGENCE.iter().any(|it| line.0.contains(it)) && !world.may_diverge.get()
                || line.0.contains(DAMAGE) && !member.may_be_damaged.get())
        {
            world.violate(format_args!("{} logged {}", member.name(), line.0));
        }
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}
}

struct HostName(usize);

impl Visit for HostName {
    fn record_str(&mut self, _: &Field, name: &str) {
        self.0 = HOST_NAMES.iter().position(|known| *known == name).expect("a host's span");
    }

    fn record_debug(&mut self, _: &Field, _: &dyn fmt::Debug) {}
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let written = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
        written.expect("a string has room");
    }
}
