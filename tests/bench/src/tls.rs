//! The certificates of the workloads that use mutual TLS, as Kubernetes does.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use instar_config::{CertificateFiles, OwnCertificate, TransportSecurity};
use instar_net::tls::{Acceptor, Connector};
use tests::certificates::{Authority, Identity};

const AUTHORITY: &str = "authority";
/// One certificate serves all members and clients.
pub const NAME: &str = "bench";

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
        let connector = Connector::new(&security(directory, NAME))?;
        Ok(Box::leak(Box::new(Self { authority, identity, connector })))
    }

    /// Issues a certificate with another name.
    pub fn issue(&self, name: &str) -> Result<(Identity, &'static Connector)> {
        let identity = self.authority.sign(name, |_| {})?;
        let connector = Connector::new(&security(&self.authority.directory, name))?;
        Ok((identity, Box::leak(Box::new(connector))))
    }
}

/// The server's side, for the files that `Certificates::create` wrote.
pub fn acceptor(directory: &Path) -> Result<Arc<Acceptor>> {
    Acceptor::new(&security(directory, NAME), "client")?.context("no certificate")
}

fn security(directory: &Path, name: &str) -> TransportSecurity {
    let [cert, key] = ["cert", "key"].map(|kind| directory.join(format!("{name}.{kind}")));
    TransportSecurity {
        certificate: OwnCertificate::Files(CertificateFiles { cert, key }),
        trusted_ca_file: Some(directory.join(format!("{AUTHORITY}.pem"))),
        authenticates_clients: true,
        ..TransportSecurity::default()
    }
}
