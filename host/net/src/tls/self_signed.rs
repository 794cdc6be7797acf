//! The self-signed certificate for `--auto-tls` and `--peer-auto-tls`. `cert.pem` and `key.pem` are
//! generated once, and reused at later starts.

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime};

use instar_config::{CertificateFiles, SelfSigned};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose,
};

use super::CertificateError;

/// Returns the file paths, generating the files if they are missing.
pub(super) fn files(wanted: &SelfSigned) -> Result<CertificateFiles, CertificateError> {
    let directory = &wanted.directory;
    let files =
        CertificateFiles { cert: directory.join("cert.pem"), key: directory.join("key.pem") };
    if !(files.cert.exists() && files.key.exists()) {
        generate(wanted, &files).map_err(|reason| CertificateError::SelfSigned {
            directory: directory.clone(),
            reason: reason.to_string(),
        })?;
    }
    Ok(files)
}

fn generate(wanted: &SelfSigned, files: &CertificateFiles) -> io::Result<()> {
    let mut params = CertificateParams::new(wanted.hosts.clone()).map_err(io::Error::other)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.not_before = SystemTime::now().into();
    let validity = Duration::from_hours(24 * 365 * u64::from(wanted.validity_years));
    // If the date overflows, keep rcgen's far-future default.
    let not_after = validity.try_into().ok().and_then(|it| params.not_before.checked_add(it));
    params.not_after = not_after.unwrap_or(params.not_after);
    tracing::warn!(
        "certificate-validity-bound-not-after" = %params.not_after,
        directory = %wanted.directory.display(),
        "automatically generate certificates"
    );
    let key = KeyPair::generate().map_err(io::Error::other)?;
    let certificate = params.self_signed(&key).map_err(io::Error::other)?;
    DirBuilder::new().recursive(true).mode(0o700).create(&wanted.directory)?;
    write(&files.key, &key.serialize_pem())?;
    write(&files.cert, &certificate.pem())
}

/// Writes a file with mode 0600.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())
}
