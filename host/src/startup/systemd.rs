//! Readiness notification for systemd. A `Type=notify` unit counts as started once it arrives, and
//! is killed if it never does. As with etcd, no other notification is sent.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The variable that names systemd's socket. It is unset if no notification is expected.
const SOCKET: &str = "NOTIFY_SOCKET";
const READY: &[u8] = b"READY=1";

/// Notifies systemd, if it expects that. A failure is only logged.
pub fn notify_ready() {
    let socket = std::env::var_os(SOCKET).filter(|socket| !socket.is_empty());
    if let Some(Err(error)) = socket.map(|socket| send(&socket)) {
        tracing::warn!(%error, "cannot notify systemd that this member is ready");
    }
}

/// `socket` is a path, or an abstract name prefixed with `@`.
fn send(socket: &OsStr) -> io::Result<()> {
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(READY, &address).map(|_| ())
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;

    #[test]
    fn notifies_path_and_abstract_sockets() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("notify");
        let name = format!("instar-{:x}", rand::random::<u64>());
        let address = SocketAddr::from_abstract_name(&name).expect("a name");
        let sockets = [
            (OsString::from(&path), UnixDatagram::bind(&path)),
            (OsString::from(format!("@{name}")), UnixDatagram::bind_addr(&address)),
        ];
        for (socket, listener) in sockets {
            let listener = listener.expect("a socket");
            send(&socket).expect("a listener");
            let mut received = [0; 16];
            let bytes = listener.recv(&mut received).expect("a message");
            assert_eq!(&received[..bytes], READY);
        }
        drop(directory);
        assert!(send(path.as_os_str()).is_err());
    }
}
