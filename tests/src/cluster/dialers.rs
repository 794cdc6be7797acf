//! Identifies the member that opened a connection: /proc/net/tcp gives the socket, and /proc/PID/fd
//! gives its process.
//!
//! This runs for every peer connection, so it must be cheap. If it delays connections beyond the
//! peers' timeouts, they reconnect and the cluster never forms.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use parking_lot::Mutex;

/// The process ids of running members, by peer URL.
static MEMBERS: Mutex<BTreeMap<String, u32>> = Mutex::new(BTreeMap::new());
/// A cached copy of /proc/net/tcp, and when the read started. A read takes milliseconds, so
/// connections that arrive together share one.
static SOCKETS: Mutex<Option<(Instant, String)>> = Mutex::new(None);

pub(super) fn register(peer_url: String, pid: u32) {
    MEMBERS.lock().insert(peer_url, pid);
}

pub(super) fn unregister(pid: u32) {
    MEMBERS.lock().retain(|_, other| *other != pid);
}

pub(super) fn is_running(peer_url: &str) -> bool {
    MEMBERS.lock().contains_key(peer_url)
}

/// The peer URL of the member that owns the connection between these local ports. The connection
/// must have existed at `accepted`. Blocks.
pub(super) fn find(ports: (u16, u16), accepted: Instant) -> Option<String> {
    let socket = socket(ports, accepted)?;
    let members = MEMBERS.lock().clone();
    members.into_iter().find_map(|(url, pid)| has_open(pid, &socket).then_some(url))
}

/// The /proc/PID/fd link target of the socket that connects these local ports.
fn socket(ports: (u16, u16), accepted: Instant) -> Option<PathBuf> {
    let mut sockets = SOCKETS.lock();
    if sockets.as_ref().is_none_or(|(read, _)| *read <= accepted) {
        *sockets = Some((Instant::now(), fs::read_to_string("/proc/net/tcp").ok()?));
    }
    let port = |address: &str| u16::from_str_radix(address.rsplit(':').next()?, 16).ok();
    sockets.as_ref()?.1.lines().skip(1).find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        if (port(fields.next()?)?, port(fields.next()?)?) != ports {
            return None;
        }
        Some(PathBuf::from(format!("socket:[{}]", fields.nth(6)?)))
    })
}

fn has_open(pid: u32, socket: &Path) -> bool {
    let open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    open.into_iter().any(|file| fs::read_link(file.path()).is_ok_and(|link| link == socket))
}
