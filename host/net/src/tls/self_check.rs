//! Checks a member's peer certificates as its peers will, so that the member itself reports why it
//! cannot connect.
//!
//! A certificate of an unsupported form is an error. Any other failure is a warning: the peers may
//! trust other CAs, a single member has no peers, and etcd starts in these cases too.

use std::path::Path;

use instar_config::{OwnCertificate, TransportSecurity};
use rustls::pki_types::UnixTime;
use x509_parser::certificate::X509Certificate;

use super::names::parse;
use super::trusted::Purpose;
use super::{Authorities, CertificateError, files, unsupported};

/// Checks the certificates that a member presents to its peers against its own trusted CAs.
///
/// # Errors
/// A file is invalid, or a certificate in the chain has an unsupported form.
pub fn check_peer_certificates(security: &TransportSecurity) -> Result<(), CertificateError> {
    let (OwnCertificate::Files(own), Some(trusted)) =
        (&security.certificate, &security.trusted_ca_file)
    else {
        return Ok(());
    };
    let authorities = files::authorities(Some(trusted))?;
    check(&own.cert, Purpose::Server, &authorities)?;
    let as_client = security.client_certificate.as_ref().unwrap_or(own);
    check(&as_client.cert, Purpose::Client, &authorities)
}

fn check(path: &Path, purpose: Purpose, authorities: &Authorities) -> Result<(), CertificateError> {
    let certificates = files::certificates(path)?;
    let Some((own, chain)) = certificates.split_first() else { return Ok(()) };
    let Err(error) = authorities.verify(own, chain, purpose, UnixTime::now()) else {
        return Ok(());
    };
    let refuse = |certificate: &X509Certificate<'_>, reason| CertificateError::Unsupported {
        path: path.to_owned(),
        subject: certificate.subject().to_string(),
        reason,
    };
    for presented in certificates.iter().filter_map(|each| parse(each).ok()) {
        unsupported::check_presented(&presented).map_err(|reason| refuse(&presented, reason))?;
        for trusted in authorities.trusted.iter().filter_map(|each| parse(each).ok()) {
            if trusted.subject().as_raw() == presented.issuer().as_raw() {
                unsupported::check_key(&trusted).map_err(|reason| refuse(&trusted, reason))?;
            }
        }
    }
    let usage = match purpose {
        Purpose::Client => "clientAuth",
        Purpose::Server => "serverAuth",
    };
    tracing::warn!(
        "cert-file" = %path.display(),
        usage,
        impact = "connections may fail",
        %error,
        "peers that trust the same CAs as this member will reject its certificate"
    );
    Ok(())
}
