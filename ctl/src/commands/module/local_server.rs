//! A temporary single-member server on loopback, for `module bench` and `module dev`.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use proto::etcdserverpb as pb;

use crate::client::Client;
use crate::commands::rpc;
use crate::commands::support::child_process::{exit_text, server_program};
use crate::failure::Failure;
use crate::settings::Settings;

/// The server's startup timeout. Its first start compiles the state machine.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Dropping it kills the process and deletes its data.
pub(super) struct LocalServer {
    process: Child,
    pub(super) endpoint: String,
    _directory: tempfile::TempDir,
}

impl Drop for LocalServer {
    fn drop(&mut self) {
        // Its data is disposable, so no graceful shutdown is needed.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl LocalServer {
    /// Starts the binary of `--server`. Port 0 means any free one.
    pub(super) fn start(program: &str, port: u16) -> Result<Self, Failure> {
        let program = server_program(program)?;
        let directory = tempfile::tempdir()?;
        let [client, peer] = free_addresses(port)?;
        let endpoint = format!("http://{client}");
        let peer = format!("http://{peer}");
        let mut command = Command::new(&program);
        // These are meant for another server, and could make this one join its cluster.
        let variables = std::env::vars_os().map(|(name, _)| name);
        for name in variables.filter(|name| name.as_encoded_bytes().starts_with(b"ETCD_")) {
            command.env_remove(name);
        }
        let process = command
            .arg("--data-dir")
            .arg(directory.path().join("data"))
            .args(["--name", "local", "--log-level", "error"])
            .args(["--listen-client-urls", &endpoint, "--advertise-client-urls", &endpoint])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .arg("--initial-cluster")
            .arg(format!("local={peer}"))
            .stdout(Stdio::null())
            .spawn()
            .map_err(|error| {
                Failure::error(format!("cannot start {}: {error}", program.display()))
                    .with_hint("pass the path of the `instar` binary with --server")
            })?;
        Ok(Self { process, endpoint, _directory: directory })
    }

    /// Waits until the server responds, and returns a client without a deadline.
    pub(super) async fn ready(&mut self, settings: &Settings) -> Result<Client, Failure> {
        let settings = Settings { dial_timeout: START_TIMEOUT, ..settings.at(&self.endpoint) };
        let responds = async {
            let client = Client::connect(&settings, Some(START_TIMEOUT)).await?;
            let range = pb::RangeRequest { key: "x".into(), ..Default::default() };
            rpc!(client, Read, kv.range(range))?;
            Ok(client.without_deadline())
        };
        tokio::select! {
            client = responds => client,
            failure = self.exited() => Err(failure),
        }
    }

    /// Waits until the server exits, which it never should.
    pub(super) async fn exited(&mut self) -> Failure {
        loop {
            match self.process.try_wait() {
                Ok(None) => tokio::time::sleep(EXIT_POLL_INTERVAL).await,
                Ok(Some(status)) => {
                    let status = exit_text(status);
                    return Failure::error(format!("the temporary server stopped: {status}"));
                }
                Err(error) => return error.into(),
            }
        }
    }
}

pub(super) fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

/// The addresses for clients and for peers. Both are bound at once, so that they differ.
fn free_addresses(client_port: u16) -> Result<[SocketAddr; 2], Failure> {
    let client = TcpListener::bind((Ipv4Addr::LOCALHOST, client_port))
        .map_err(|error| Failure::error(format!("cannot listen on port {client_port}: {error}")))?;
    let peer = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    Ok([client.local_addr()?, peer.local_addr()?])
}
