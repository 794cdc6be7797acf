//! Handshakes in memory, with certificates that are made for them.

mod x509_v1;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use instar_config::{
    AllowedNames, CIPHER_SUITES, CertificateFiles, OwnCertificate, SelfSigned, TlsProtocol,
    TransportSecurity,
};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SanType, SerialNumber, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use super::names::check_address;
use super::*;

/// Signs certificates, all of them for localhost.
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

    /// Signs for somebody, in place of the one before of that name.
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

    /// One side whose authority is this one, with a certificate of its own.
    fn side(&self, own: CertificateFiles) -> TransportSecurity {
        TransportSecurity {
            certificate: OwnCertificate::Files(own),
            trusted_ca_file: Some(self.path("ca")),
            authenticates_clients: true,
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
            // Over long ago, which etcd does not mind.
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

/// Whether a client gets through to a server and hears from it, and with which certificate.
async fn meet(acceptor: &Acceptor, client: &TransportSecurity) -> Option<CertificateDer<'static>> {
    let connector = Connector::new(client).expect("it can be used");
    let (near, far) = duplex(1 << 16);
    let serving = async {
        let mut stream = acceptor.accept(far, None).await?;
        stream.write_all(b"!").await.ok()?;
        stream.shutdown().await.ok()
    };
    let asking = async {
        let mut stream = connector.connect("localhost", near).await.ok()?;
        stream.read_u8().await.ok()?;
        stream.get_ref().1.peer_certificates()?.first().cloned()
    };
    let (served, shown) = tokio::join!(serving, asking);
    served.and(shown)
}

fn acceptor(security: &TransportSecurity) -> Arc<Acceptor> {
    Acceptor::new(security, "client").expect("it can be used").expect("it has a certificate")
}

fn certificate(path: &Path) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(path).expect("a certificate")
}

#[tokio::test]
async fn who_has_no_good_certificate_is_turned_away() {
    let (authority, other) = (Authority::new(), Authority::new());
    let server = authority.side(authority.sign("server", |_| {}));
    let acceptor = acceptor(&server);
    let good = authority.side(authority.sign("good", |_| {}));
    assert!(meet(&acceptor, &good).await.is_some());
    let without = TransportSecurity { certificate: OwnCertificate::None, ..good.clone() };
    let stranger = TransportSecurity {
        certificate: OwnCertificate::Files(other.sign("good", |_| {})),
        ..good.clone()
    };
    let expired = authority.sign("old", |params| params.not_after = date_time_ymd(2020, 1, 1));
    for (who, client) in [
        ("without a certificate", &without),
        ("with another authority's", &stranger),
        ("with one that is over", &authority.side(expired)),
        ("who trusts another authority", &other.side(other.sign("other", |_| {}))),
    ] {
        assert!(meet(&acceptor, client).await.is_none(), "{who}");
    }
}

/// As `openssl req -x509` does: the certificate is its own authority, for both sides.
#[tokio::test]
async fn who_signs_for_himself_is_believed_by_whoever_trusts_him() {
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
    assert!(meet(&acceptor(&one), &one).await.is_some());
    for stranger in [
        TransportSecurity { certificate: other.certificate.clone(), ..one.clone() },
        TransportSecurity { trusted_ca_file: other.trusted_ca_file.clone(), ..one.clone() },
    ] {
        assert!(meet(&acceptor(&one), &stranger).await.is_none(), "{stranger:?}");
    }
    let refused: [(&str, fn(&mut CertificateParams)); 4] = [
        ("over", |params| params.not_after = date_time_ymd(2020, 1, 1)),
        ("early", |params| params.not_before = date_time_ymd(2900, 1, 1)),
        ("elsewhere", |params| {
            params.subject_alt_names = vec![SanType::DnsName("else".try_into().expect("a name"))];
        }),
        ("clients", |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        }),
    ];
    for (name, change) in refused {
        let side = alone(name, change);
        assert!(meet(&acceptor(&side), &side).await.is_none(), "{name}");
    }
}

/// A user whose own certificate was trusted could sign one that made him another user: webpki asks nobody who is trusted
/// whether he may sign.
#[tokio::test]
async fn who_is_trusted_and_no_authority_signs_for_nobody() {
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
        let shown = |name: &str, certificate: String, key: &KeyPair| {
            let (cert, own) = (path(&format!("{name}.cert")), path(&format!("{name}.key")));
            std::fs::write(&cert, certificate).expect("a file");
            std::fs::write(&own, key.serialize_pem()).expect("a file");
            let certificate = OwnCertificate::Files(CertificateFiles { cert, key: own });
            TransportSecurity { certificate, ..server.clone() }
        };
        assert!(meet(&acceptor, &shown("own", own.pem(), &key)).await.is_some(), "{name}");
        let other = KeyPair::generate().expect("a key");
        let issuer = Issuer::from_params(&params, &key);
        let forged = CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
        let forged = forged.signed_by(&other, &issuer).expect("a certificate").pem();
        assert!(meet(&acceptor, &shown("forged", forged, &other)).await.is_none(), "{name}");
    }
}

#[tokio::test]
async fn new_files_count_and_broken_ones_do_not() {
    let authority = Authority::new();
    let files = authority.sign("server", |_| {});
    let acceptor = acceptor(&authority.side(files.clone()));
    let client = authority.side(authority.sign("client", |_| {}));
    let first = certificate(&files.cert);
    assert_eq!(meet(&acceptor, &client).await.as_ref(), Some(&first));
    std::fs::write(&files.cert, "broken").expect("a file");
    assert_eq!(meet(&acceptor, &client).await.as_ref(), Some(&first));
    std::fs::remove_file(&files.cert).expect("it was there");
    assert_eq!(meet(&acceptor, &client).await.as_ref(), Some(&first));
    authority.sign("server", |_| {});
    let second = certificate(&files.cert);
    assert_ne!(first, second);
    assert_eq!(meet(&acceptor, &client).await, Some(second));
}

#[tokio::test]
async fn revoked_certificates_and_other_names_are_turned_away() {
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
        (meet(&acceptor, &a).await.is_some(), meet(&acceptor, &b).await.is_some())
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
    // Whoever turns another one away says why.
    let mut picky = a.clone();
    elsewhere(&mut picky);
    let (near, far) = duplex(1 << 16);
    let (acceptor, connector) =
        (acceptor(&server), Connector::new(&picky).expect("it can be used"));
    let (_, refusal) =
        tokio::join!(acceptor.accept(far, None), connector.connect("localhost", near));
    let refusal = refusal.expect_err("it is turned away").to_string();
    assert!(refusal.contains("client certificate authentication failed"), "{refusal}");
}

#[tokio::test]
async fn a_certificate_is_for_an_address() {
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
    for (certificate, address, is_its) in [
        (names(&[]), there, true),
        (names(&["127.0.0.1"]), here, true),
        (names(&["127.0.0.1"]), there, false),
        (names(&["localhost"]), here, true),
    ] {
        assert_eq!(check_address(&certificate, address).await.is_ok(), is_its, "{address}");
    }
}

#[tokio::test]
async fn a_member_makes_its_own_certificate_once() {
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
    let first = meet(&acceptor(&security), &security).await.expect("members believe each other");
    assert_eq!(first, certificate(&wanted.directory.join("cert.pem")));
    assert_eq!(meet(&acceptor(&security), &security).await, Some(first));
    // Whoever is told of it need not believe everybody.
    let told = TransportSecurity {
        trusted_ca_file: Some(wanted.directory.join("cert.pem")),
        ..TransportSecurity::default()
    };
    assert!(meet(&acceptor(&security), &told).await.is_some());
}

#[test]
fn files_that_cannot_be_used_are_told_of() {
    let authority = Authority::new();
    let (own, other) = (authority.sign("own", |_| {}), authority.sign("other", |_| {}));
    let refusal = |own: CertificateFiles| {
        Acceptor::new(&authority.side(own), "client").expect_err("it is refused").to_string()
    };
    let missing = CertificateFiles { cert: "/missing".into(), key: own.key.clone() };
    assert!(refusal(missing).starts_with("open /missing: No such file"));
    let no_key = CertificateFiles { cert: own.cert.clone(), key: own.cert.clone() };
    assert!(refusal(no_key).contains("has no private key that can be used"));
    let no_pair = CertificateFiles { cert: own.cert, key: other.key };
    assert!(refusal(no_pair).contains("cannot be used together"));
}

#[test]
fn every_cipher_suite_has_its_name() {
    let provider = protocol::provider(&TlsProtocol::default());
    let mut names: Vec<String> = provider.cipher_suites.iter().map(protocol::name).collect();
    let mut known = CIPHER_SUITES.to_vec();
    names.sort_unstable();
    known.sort_unstable();
    assert_eq!(names, known);
    let one = TlsProtocol { cipher_suites: vec![CIPHER_SUITES[0]], ..TlsProtocol::default() };
    assert_eq!(protocol::provider(&one).cipher_suites.len(), 1 + 3);
}
