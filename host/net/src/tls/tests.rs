//! In-memory TLS handshakes with generated certificates.

mod forms;
mod x509_v1;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use instar_config::NameKind::{CommonName, Dns, Uri};
use instar_config::{
    AllowedNames, CIPHER_SUITES, CertificateFiles, OwnCertificate, SelfSigned, TlsProtocol,
    TlsVersion, TransportSecurity,
};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SanType, SerialNumber, SigningKey, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use super::names::{check_address, name_of};
use super::trusted::Purpose;
use super::*;

/// A test CA that signs certificates for localhost.
struct Authority {
    directory: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Authority {
        let directory = tempfile::tempdir().expect("a directory");
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().expect("a key");
        let own = params.self_signed(&key).expect("a certificate");
        std::fs::write(directory.path().join("ca"), own.pem()).expect("a file");
        Authority { directory, issuer: Issuer::new(params, key) }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Signs a certificate, replacing any earlier one with this name.
    fn sign(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> CertificateFiles {
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(names).expect("names");
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        let files = CertificateFiles {
            cert: self.path(&format!("{name}.cert")),
            key: self.path(&format!("{name}.key")),
        };
        std::fs::write(&files.cert, certificate.pem()).expect("a file");
        std::fs::write(&files.key, key.serialize_pem()).expect("a file");
        files
    }

    /// An intermediate CA with this key, signed by this CA.
    fn below(&self, key: &KeyPair, change: impl FnOnce(&mut CertificateParams)) -> Authority {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "below");
        change(&mut params);
        let own = params.signed_by(key, &self.issuer).expect("a certificate");
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::write(directory.path().join("ca"), own.pem()).expect("a file");
        let key = KeyPair::from_pem(&key.serialize_pem()).expect("a key");
        Authority { directory, issuer: Issuer::new(params, key) }
    }

    /// Signs a certificate whose file also has this CA's.
    fn sign_with_chain(&self, name: &str, change: fn(&mut CertificateParams)) -> CertificateFiles {
        let files = self.sign(name, change);
        append(&files.cert, &self.path("ca"));
        files
    }

    /// Settings that trust this CA and present `own`.
    fn side(&self, own: CertificateFiles) -> TransportSecurity {
        TransportSecurity {
            certificate: OwnCertificate::Files(own),
            trusted_ca_file: Some(self.path("ca")),
            authenticates_clients: true,
            user_names: vec![CommonName],
            ..TransportSecurity::default()
        }
    }

    fn revoke(&self, serial: u64) -> PathBuf {
        let revoked = RevokedCertParams {
            serial_number: SerialNumber::from(serial),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            // Long expired, which etcd ignores.
            next_update: date_time_ymd(2020, 1, 2),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let path = self.path("crl");
        let list = list.signed_by(&self.issuer).expect("a list");
        std::fs::write(&path, list.der().as_ref()).expect("a file");
        path
    }
}

/// Connects a client to a server. Returns the server's certificate if both sides accept.
async fn handshake(
    acceptor: &Arc<Acceptor>,
    client: &TransportSecurity,
) -> Option<CertificateDer<'static>> {
    let connector = Connector::new(client).expect("it can be used");
    let (near, far) = duplex(1 << 16);
    let serving = async {
        let mut stream = acceptor.accept(far, None).await?;
        stream.write_all(b"!").await.ok()?;
        stream.shutdown().await.ok()
    };
    let connecting = async {
        let mut stream = connector.connect("localhost", near).await.ok()?;
        stream.read_u8().await.ok()?;
        stream.get_ref().1.peer_certificates()?.first().cloned()
    };
    let (served, presented) = tokio::join!(serving, connecting);
    served.and(presented)
}

fn acceptor(security: &TransportSecurity) -> Arc<Acceptor> {
    Acceptor::new(security, "client").expect("it can be used").expect("it has a certificate")
}

fn certificate(path: &Path) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(path).expect("a certificate")
}

fn write_pem(path: &Path, label: &str, der: &[u8]) {
    let text = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, der);
    let text = format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n");
    std::fs::write(path, text).expect("a file");
}

fn append(path: &Path, other: &Path) {
    let both = [path, other].map(|each| std::fs::read_to_string(each).expect("a file"));
    std::fs::write(path, both.concat()).expect("a file");
}

#[tokio::test]
async fn clients_are_allowed_by_uri_and_named_by_the_first_kind_that_they_have() {
    let authority = Authority::new();
    let with_uri = |name, uri: &str| {
        let uri = SanType::URI(uri.try_into().expect("a URI"));
        authority.sign(name, |params| params.subject_alt_names.push(uri))
    };
    let (inside, outside) = (with_uri("in", "spiffe://a/db/0"), with_uri("out", "spiffe://a/web"));
    let plain = authority.sign("plain", |_| {});
    let name = |files: &CertificateFiles, kinds| {
        name_of(&certificate(&files.cert), kinds, &AllowedNames::Any)
    };
    assert_eq!(name(&inside, &[Dns, Uri]).as_deref(), Some("localhost"));
    assert_eq!(name(&inside, &[Uri, CommonName]).as_deref(), Some("spiffe://a/db/0"));
    assert_eq!(name(&plain, &[Uri, CommonName]).as_deref(), Some("plain"));
    assert_eq!(name(&plain, &[Uri]), None);

    let acceptor = acceptor(&TransportSecurity {
        allowed_names: AllowedNames::Uris(vec!["spiffe://a/db/*".to_owned()]),
        ..authority.side(authority.sign("server", |_| {}))
    });
    for (client, is_allowed) in [(inside, true), (outside, false), (plain, false)] {
        assert_eq!(handshake(&acceptor, &authority.side(client)).await.is_some(), is_allowed);
    }
}

#[test]
fn certificate_acts_as_the_name_by_which_it_is_admitted() {
    let authority = Authority::new();
    let files = authority.sign("both", |params| {
        let uris = ["spiffe://a/root", "spiffe://a/db/0"];
        let uris = uris.map(|uri| SanType::URI(uri.try_into().expect("a URI")));
        params.subject_alt_names.extend(uris);
        params.subject_alt_names.push(SanType::DnsName("*.db".try_into().expect("a name")));
    });
    let name = |kind, allowed| name_of(&certificate(&files.cert), &[kind], &allowed).unwrap();
    let list = |name: &str| vec![name.to_owned()];
    assert_eq!(name(Uri, AllowedNames::Uris(list("spiffe://a/db/*"))), "spiffe://a/db/0");
    assert_eq!(name(Uri, AllowedNames::Any), "spiffe://a/root");
    assert_eq!(name(Dns, AllowedNames::Hostnames(list("m0.db"))), "*.db");
    assert_eq!(name(Dns, AllowedNames::Hostnames(list("127.0.0.1"))), "localhost");
}

#[tokio::test]
async fn invalid_client_certificate_is_rejected() {
    let (authority, other) = (Authority::new(), Authority::new());
    let server = authority.side(authority.sign("server", |_| {}));
    let acceptor = acceptor(&server);
    let good = authority.side(authority.sign("good", |_| {}));
    assert!(handshake(&acceptor, &good).await.is_some());
    let without = TransportSecurity { certificate: OwnCertificate::None, ..good.clone() };
    let stranger = TransportSecurity {
        certificate: OwnCertificate::Files(other.sign("good", |_| {})),
        ..good.clone()
    };
    let expired = authority.sign("old", |params| params.not_after = date_time_ymd(2020, 1, 1));
    for (who, client) in [
        ("without a certificate", &without),
        ("signed by another CA", &stranger),
        ("expired", &authority.side(expired)),
        ("trusting another CA", &other.side(other.sign("other", |_| {}))),
    ] {
        assert!(handshake(&acceptor, client).await.is_none(), "{who}");
    }
}

/// As with `openssl req -x509`, the certificate is its own CA, on both sides.
#[tokio::test]
async fn trusted_self_signed_certificate_is_accepted() {
    let directory = tempfile::tempdir().expect("a directory");
    let alone = |name: &str, change: fn(&mut CertificateParams)| {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate");
        let path = |end: &str| directory.path().join(format!("{name}.{end}"));
        std::fs::write(path("cert"), certificate.pem()).expect("a file");
        std::fs::write(path("key"), key.serialize_pem()).expect("a file");
        TransportSecurity {
            trusted_ca_file: Some(path("cert")),
            certificate: OwnCertificate::Files(CertificateFiles {
                cert: path("cert"),
                key: path("key"),
            }),
            authenticates_clients: true,
            ..TransportSecurity::default()
        }
    };
    let (one, other) = (alone("one", |_| {}), alone("other", |_| {}));
    assert!(handshake(&acceptor(&one), &one).await.is_some());
    for stranger in [
        TransportSecurity { certificate: other.certificate.clone(), ..one.clone() },
        TransportSecurity { trusted_ca_file: other.trusted_ca_file.clone(), ..one.clone() },
    ] {
        assert!(handshake(&acceptor(&one), &stranger).await.is_none(), "{stranger:?}");
    }
    let rejected: [(&str, fn(&mut CertificateParams)); 4] = [
        ("expired", |params| params.not_after = date_time_ymd(2020, 1, 1)),
        ("early", |params| params.not_before = date_time_ymd(2900, 1, 1)),
        ("elsewhere", |params| {
            params.subject_alt_names = vec![SanType::DnsName("else".try_into().expect("a name"))];
        }),
        ("clients", |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        }),
    ];
    for (name, change) in rejected {
        let side = alone(name, change);
        assert!(handshake(&acceptor(&side), &side).await.is_none(), "{name}");
    }
}

/// webpki does not check whether a trust anchor may sign, so a directly trusted user could
/// otherwise impersonate another.
#[tokio::test]
async fn trusted_non_ca_certificate_cannot_sign() {
    let authority = Authority::new();
    let server = authority.side(authority.sign("server", |_| {}));
    let path = |end: &str| authority.path(end);
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
    params.distinguished_name.push(DnType::CommonName, "user");
    let own = params.self_signed(&key).expect("a certificate");
    let both = std::fs::read_to_string(path("ca")).expect("a file") + &own.pem();
    for (name, trusted) in [("both", both), ("only", own.pem())] {
        std::fs::write(path(name), trusted).expect("a file");
        let acceptor =
            acceptor(&TransportSecurity { trusted_ca_file: Some(path(name)), ..server.clone() });
        let presented = |name: &str, certificate: String, key: &KeyPair| {
            let (cert, own) = (path(&format!("{name}.cert")), path(&format!("{name}.key")));
            std::fs::write(&cert, certificate).expect("a file");
            std::fs::write(&own, key.serialize_pem()).expect("a file");
            let certificate = OwnCertificate::Files(CertificateFiles { cert, key: own });
            TransportSecurity { certificate, ..server.clone() }
        };
        assert!(handshake(&acceptor, &presented("own", own.pem(), &key)).await.is_some(), "{name}");
        let other = KeyPair::generate().expect("a key");
        let issuer = Issuer::from_params(&params, &key);
        let forged = CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
        let forged = forged.signed_by(&other, &issuer).expect("a certificate").pem();
        assert!(
            handshake(&acceptor, &presented("forged", forged, &other)).await.is_none(),
            "{name}"
        );
    }
}

#[tokio::test]
async fn reload_uses_valid_files_and_ignores_invalid_ones() {
    let authority = Authority::new();
    let files = authority.sign("server", |_| {});
    let acceptor = acceptor(&authority.side(files.clone()));
    let client = authority.side(authority.sign("client", |_| {}));
    let first = certificate(&files.cert);
    assert_eq!(handshake(&acceptor, &client).await.as_ref(), Some(&first));
    std::fs::write(&files.cert, "broken").expect("a file");
    assert_eq!(handshake(&acceptor, &client).await.as_ref(), Some(&first));
    std::fs::remove_file(&files.cert).expect("it was there");
    assert_eq!(handshake(&acceptor, &client).await.as_ref(), Some(&first));
    authority.sign("server", |_| {});
    let second = certificate(&files.cert);
    assert_ne!(first, second);
    assert_eq!(handshake(&acceptor, &client).await, Some(second));
}

#[tokio::test]
async fn revoked_or_disallowed_certificate_is_rejected() {
    let authority = Authority::new();
    let numbered = |name: &str, serial: u64| {
        authority.side(authority.sign(name, |params| params.serial_number = Some(serial.into())))
    };
    let (a, b) = (numbered("a", 0xa1), numbered("b", 0xb1));
    let server = authority.side(authority.sign("server", |_| {}));
    let check = async |change: fn(&mut TransportSecurity), crl_file: Option<PathBuf>| {
        let mut security = TransportSecurity { crl_file, ..server.clone() };
        change(&mut security);
        let acceptor = acceptor(&security);
        (handshake(&acceptor, &a).await.is_some(), handshake(&acceptor, &b).await.is_some())
    };
    assert_eq!(check(|_| {}, None).await, (true, true));
    assert_eq!(check(|_| {}, Some(authority.revoke(0xa1))).await, (false, true));
    let only_a = |security: &mut TransportSecurity| {
        security.allowed_names = AllowedNames::CommonNames(vec!["x".to_owned(), "a".to_owned()]);
    };
    assert_eq!(check(only_a, None).await, (true, false));
    let elsewhere = |security: &mut TransportSecurity| {
        security.allowed_names = AllowedNames::Hostnames(vec!["elsewhere".to_owned()]);
    };
    assert_eq!(check(elsewhere, None).await, (false, false));
    let here = |security: &mut TransportSecurity| {
        security.allowed_names = AllowedNames::Hostnames(vec!["127.0.0.1".to_owned()]);
    };
    assert_eq!(check(here, None).await, (true, true));
    // The rejecting side reports the reason.
    let mut picky = a.clone();
    elsewhere(&mut picky);
    let (near, far) = duplex(1 << 16);
    let (acceptor, connector) =
        (acceptor(&server), Connector::new(&picky).expect("it can be used"));
    let (_, rejection) =
        tokio::join!(acceptor.accept(far, None), connector.connect("localhost", near));
    let rejection = rejection.expect_err("the handshake fails").to_string();
    assert!(rejection.contains("client certificate authentication failed"), "{rejection}");
}

#[tokio::test]
async fn certificate_must_match_the_source_address() {
    let authority = Authority::new();
    let names = |names: &[&str]| {
        let names = names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let files = authority.sign("peer", |params| {
            params.subject_alt_names =
                CertificateParams::new(names).expect("names").subject_alt_names;
        });
        certificate(&files.cert)
    };
    let (here, there): (IpAddr, IpAddr) = ([127, 0, 0, 1].into(), [127, 0, 0, 9].into());
    for (certificate, address, matches) in [
        (names(&[]), there, true),
        (names(&["127.0.0.1"]), here, true),
        (names(&["127.0.0.1"]), there, false),
        (names(&["localhost"]), here, true),
    ] {
        assert_eq!(check_address(&certificate, address).await.is_ok(), matches, "{address}");
    }
}

#[tokio::test]
async fn self_signed_certificate_is_generated_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let wanted = SelfSigned {
        directory: directory.path().join("fixtures/peer"),
        hosts: vec!["localhost".to_owned(), "127.0.0.1".to_owned()],
        validity_years: 1,
    };
    let security = TransportSecurity {
        certificate: OwnCertificate::SelfSigned(wanted.clone()),
        ..TransportSecurity::default()
    };
    let first =
        handshake(&acceptor(&security), &security).await.expect("members accept each other");
    assert_eq!(first, certificate(&wanted.directory.join("cert.pem")));
    assert_eq!(handshake(&acceptor(&security), &security).await, Some(first));
    // A client can pin the generated certificate instead of skipping verification.
    let pinned = TransportSecurity {
        trusted_ca_file: Some(wanted.directory.join("cert.pem")),
        ..TransportSecurity::default()
    };
    assert!(handshake(&acceptor(&security), &pinned).await.is_some());
}

#[test]
fn unusable_files_are_reported() {
    let authority = Authority::new();
    let (own, other) = (authority.sign("own", |_| {}), authority.sign("other", |_| {}));
    let rejection = |own: CertificateFiles| {
        Acceptor::new(&authority.side(own), "client").expect_err("it is rejected").to_string()
    };
    let missing = CertificateFiles { cert: "/missing".into(), key: own.key.clone() };
    assert!(rejection(missing).starts_with("open /missing: No such file"));
    let no_key = CertificateFiles { cert: own.cert.clone(), key: own.cert.clone() };
    assert!(rejection(no_key).contains("has no usable private key"));
    let no_pair = CertificateFiles { cert: own.cert, key: other.key };
    assert!(rejection(no_pair).contains("cannot be used together"));
}

#[test]
fn cipher_suite_names_match_the_provider() {
    let provider = protocol::provider(&TlsProtocol::default());
    let mut names: Vec<String> = provider.cipher_suites.iter().map(protocol::name).collect();
    let mut known = CIPHER_SUITES.to_vec();
    names.sort_unstable();
    known.sort_unstable();
    assert_eq!(names, known);
    let one = TlsProtocol { cipher_suites: vec![CIPHER_SUITES[0]], ..TlsProtocol::default() };
    assert_eq!(protocol::provider(&one).cipher_suites.len(), 1 + 3);
}
