//! Finds the process that uses a local port.

use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};

/// The `LISTEN` state in `/proc/net/tcp`.
const LISTEN_STATE: &str = "0A";

/// The state of a port on which no server responds.
#[derive(Debug, PartialEq, Eq)]
pub enum Port {
    Free,
    /// In use by this process.
    InUse(String),
    /// The address is not local.
    Remote,
}

/// Checks a port by trying to bind it.
pub fn check(address: SocketAddr) -> Port {
    match TcpListener::bind(address) {
        Ok(_) => Port::Free,
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            let hidden = || "a process visible only to root".to_owned();
            Port::InUse(listener(address.port()).unwrap_or_else(hidden))
        }
        Err(_) => Port::Remote,
    }
}

/// Finds the process that has a listening socket on `port` open.
fn listener(port: u16) -> Option<String> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).ok());
    let rows = tables.iter().flatten().flat_map(|table| table.lines());
    let sockets: Vec<String> = rows.filter_map(|row| socket(row, port)).collect();
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        // Skip entries that are not process IDs.
        let id: u32 = process.file_name().to_str()?.parse().ok()?;
        let mut files = fs::read_dir(process.path().join("fd")).ok()?.flatten();
        let is_one = |to: &str| sockets.iter().any(|socket| socket == to);
        files.find(|file| {
            fs::read_link(file.path()).is_ok_and(|to| to.to_str().is_some_and(is_one))
        })?;
        let name = fs::read_to_string(process.path().join("comm")).ok()?;
        Some(format!("{} (process {id})", name.trim_end()))
    })
}

/// If a row of `/proc/net/tcp` listens on `port`, returns the link target of its file descriptors.
fn socket(row: &str, port: u16) -> Option<String> {
    let columns: Vec<&str> = row.split_whitespace().collect();
    let local = columns.get(1)?;
    let state = columns.get(3)?;
    let inode = columns.get(9)?;
    let is_match = local.ends_with(&format!(":{port:04X}")) && *state == LISTEN_STATE;
    is_match.then(|| format!("socket:[{inode}]"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listening_process_is_identified() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("its address");
        let Port::InUse(by) = check(address) else { panic!("{address} is in use") };
        assert!(by.contains(&format!("(process {})", std::process::id())), "{by}");
        drop(listener);
        assert_eq!(check(address), Port::Free);
        assert_eq!(check("192.0.2.1:2379".parse().expect("an address")), Port::Remote);
    }
}
