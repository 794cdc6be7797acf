//! Version 1 client certificates. rcgen cannot produce them, so the tests strip the newer fields
//! from its output.

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DistinguishedName, SupportedProtocolVersion, version};
use tokio_rustls::TlsConnector;

use super::super::der;
use super::*;

/// A client's certificate chain and key.
#[derive(Clone)]
struct Credentials {
    chain: Vec<CertificateDer<'static>>,
    key: PathBuf,
}

impl Authority {
    fn version1(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> Credentials {
        let files = self.sign(name, change);
        let chain = vec![to_v1(&certificate(&files.cert), self.issuer.key(), is_v1_field)];
        Credentials { chain, key: files.key }
    }
}

/// Whether a field exists in version 1, that is, it is neither the version (tag 0) nor the
/// extensions (tag 3).
fn is_v1_field(part: &[u8]) -> bool {
    !matches!(part[0], 0xa0 | 0xa3)
}

/// Re-signs a certificate with only the fields that `keeps` selects.
fn to_v1(
    certificate: &[u8],
    issuer: &KeyPair,
    keeps: fn(&[u8]) -> bool,
) -> CertificateDer<'static> {
    let [tbs, algorithm, _] = der::elements(certificate).expect("a certificate")[..] else {
        panic!("it has three parts")
    };
    let mut kept = der::elements(tbs).expect("its fields");
    kept.retain(|part| keeps(part));
    let tbs = DistinguishedName::in_sequence(&kept.concat());
    let signature = issuer.sign(tbs.as_ref()).expect("a signature");
    let length = u8::try_from(signature.len() + 1).expect("it is short");
    let signature = [&[0x03, length, 0], &signature[..]].concat();
    let signed = [tbs.as_ref(), algorithm, &signature].concat();
    DistinguishedName::in_sequence(&signed).as_ref().to_vec().into()
}

/// The common name that the server authenticates, if it accepts the client. rustls needs a custom
/// resolver to present such a certificate.
async fn user(
    server: &TransportSecurity,
    credentials: &Credentials,
    version: &'static SupportedProtocolVersion,
) -> Option<String> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let key = PrivateKeyDer::from_pem_file(&credentials.key).expect("a key");
    let key = provider.key_provider.load_private_key(key).expect("it can be used");
    let identity = SingleCertAndKey::from(CertifiedKey::new(credentials.chain.clone(), key));
    let authorities = files::authorities(server.trusted_ca_file.as_deref()).expect("authorities");
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .expect("a version")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerVerifier::trusting(authorities)))
        .with_client_cert_resolver(Arc::new(identity));
    let (near, far) = duplex(1 << 16);
    let acceptor = acceptor(server);
    let host = "localhost".try_into().expect("a name");
    let connector = TlsConnector::from(Arc::new(config));
    let (served, _) = tokio::join!(acceptor.accept(far, None), connector.connect(host, near));
    served.map(|stream| acceptor.user_name(&stream).expect("it has a name"))
}

async fn check(
    server: &TransportSecurity,
    credentials: &Credentials,
    expected: Option<&str>,
    what: &str,
) {
    for version in [&version::TLS12, &version::TLS13] {
        let user = user(server, credentials, version).await;
        assert_eq!(user.as_deref(), expected, "{what}, {version:?}");
    }
}

#[tokio::test]
async fn v1_client_certificates_are_verified() {
    let authority = Authority::new();
    let server = authority.side(authority.sign("server", |_| {}));
    let good = authority.version1("good", |_| {});
    check(&server, &good, Some("good"), "valid").await;

    let key = KeyPair::generate().expect("a key");
    let (below, renamed) =
        (authority.below(&key, |_| {}), authority.below(authority.issuer.key(), |_| {}));
    let mut indirect = below.version1("indirect", |_| {});
    indirect.chain.push(certificate(&below.path("ca")));
    check(&server, &indirect, Some("indirect"), "signed by an intermediate CA").await;
    let mut changed = good.clone();
    let mut bytes = changed.chain[0].to_vec();
    let target = bytes.windows(4).position(|bytes| bytes == b"good").expect("its name");
    bytes[target..target + 4].copy_from_slice(b"root");
    changed.chain = vec![bytes.into()];
    let mut longer = good.clone();
    longer.chain = vec![[&good.chain[0][..], &[0]].concat().into()];
    // Extensions in a version 1 certificate would go unchecked.
    let files = authority.sign("extended", |_| {});
    let extended = to_v1(&certificate(&files.cert), authority.issuer.key(), |part| part[0] != 0xa0);
    for (what, credentials) in [
        ("another authority of the same name", &Authority::new().version1("a", |_| {})),
        ("an authority's key with another name", &renamed.version1("a", |_| {})),
        ("changed after it was signed", &changed),
        ("trailing data", &longer),
        ("extensions", &Credentials { chain: vec![extended], key: files.key }),
        (
            "expired",
            &authority.version1("a", |params| params.not_after = date_time_ymd(2020, 1, 1)),
        ),
        (
            "not valid yet",
            &authority.version1("b", |params| params.not_before = date_time_ymd(2900, 1, 1)),
        ),
        ("another's key", &Credentials { key: authority.sign("c", |_| {}).key, ..good.clone() }),
    ] {
        check(&server, credentials, None, what).await;
    }
}

#[tokio::test]
async fn member_may_have_a_v1_certificate_for_connecting() {
    let authority = Authority::new();
    let server = authority.side(authority.sign("server", |_| {}));
    let Credentials { chain, key } = authority.version1("old", |_| {});
    let cert = authority.path("old.cert");
    write_pem(&cert, "CERTIFICATE", &chain[0]);
    let client = authority.side(CertificateFiles { cert, key });
    assert!(handshake(&acceptor(&server), &client).await.is_some());
}

#[tokio::test]
async fn crl_and_allowed_names_apply_to_v1() {
    let authority = Authority::new();
    let server = authority.side(authority.sign("server", |_| {}));
    let [a, b] = [("a", 0xa1_u64), ("b", 0xb1)].map(|(name, serial)| {
        authority.version1(name, |params| params.serial_number = Some(serial.into()))
    });
    let revoking = TransportSecurity { crl_file: Some(authority.revoke(0xa1)), ..server.clone() };
    check(&revoking, &a, None, "revoked").await;
    check(&revoking, &b, Some("b"), "another is revoked").await;
    let names = |allowed_names| TransportSecurity { allowed_names, ..server.clone() };
    let only_a = names(AllowedNames::CommonNames(vec!["a".to_owned()]));
    check(&only_a, &a, Some("a"), "allowed").await;
    check(&only_a, &b, None, "not allowed").await;
    // The certificate has only a common name, which does not count as a host name.
    let hosts = names(AllowedNames::Hostnames(vec!["a".to_owned()]));
    check(&hosts, &a, None, "no host").await;
}

/// `openssl x509 -req -signkey` produces such CAs.
#[tokio::test]
async fn v1_ca_is_accepted() {
    let authority = Authority::new();
    let server = authority.side(authority.sign("server", |_| {}));
    let path = authority.path("ca");
    let own = to_v1(&certificate(&path), authority.issuer.key(), is_v1_field);
    write_pem(&path, "CERTIFICATE", &own);
    check(&server, &authority.version1("old", |_| {}), Some("old"), "both of version 1").await;
    let files = authority.sign("new", |_| {});
    let new = Credentials { chain: vec![certificate(&files.cert)], key: files.key };
    check(&server, &new, Some("new"), "only the authority").await;

    // A version 1 CA may sign only if it is directly trusted.
    let key = KeyPair::generate().expect("a key");
    let below = authority.below(&key, |_| {});
    let between = to_v1(&certificate(&below.path("ca")), authority.issuer.key(), is_v1_field);
    let files = below.sign("indirect", |_| {});
    let indirect = Credentials { chain: vec![certificate(&files.cert), between], key: files.key };
    check(&server, &indirect, None, "between").await;
}
