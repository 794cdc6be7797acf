//! The certificates of the workloads that use mutual TLS, as Kubernetes does.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use instar_config::{CertificateFiles, OwnCertificate, TransportSecurity};
use instar_net::tls::{Acceptor, Connector};
use tests::certificates::{Authority, Identity};

const AUTHORITY: &str = "authority";
/// One certificate serves all members and clients.
const NAME: &str = "bench";

pub struct Certificates {
    pub authority: Authority,
    pub identity: Identity,
    pub connector: Connector,
}

impl Certificates {
    /// Writes the files to `directory`. They last for the whole benchmark.
    pub fn create(directory: &Path) -> Result<&'static Self> {
        let authority = Authority::new(directory, AUTHORITY)?;
        let identity = authority.sign(NAME, |_| {})?;
        let connector = Connector::new(&security(directory))?;
        Ok(Box::leak(Box::new(Self { authority, identity, connector })))
    }
}

/// The server's side, for the files that `Certificates::create` wrote.
pub fn acceptor(directory: &Path) -> Result<Arc<Acceptor>> {
    Acceptor::new(&security(directory), "client")?.context("no certificate")
}

fn security(directory: &Path) -> TransportSecurity {
    let [cert, key] = ["cert", "key"].map(|kind| directory.join(format!("{NAME}.{kind}")));
    TransportSecurity {
        certificate: OwnCertificate::Files(CertificateFiles { cert, key }),
        trusted_ca_file: Some(directory.join(format!("{AUTHORITY}.pem"))),
        authenticates_clients: true,
        ..TransportSecurity::default()
    }
}
