//! Clients with certificates of version 1. rcgen makes none, so what later versions have is taken out of its own.

use rcgen::{GeneralSubtree, NameConstraints, SigningKey};
use rustls::crypto::ring;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DistinguishedName, SupportedProtocolVersion, version};
use tokio_rustls::TlsConnector;
use x509_parser::asn1_rs::{Any, FromDer};

use super::*;

/// What a client shows, and the key that it has.
#[derive(Clone)]
struct Shown {
    chain: Vec<CertificateDer<'static>>,
    key: PathBuf,
}

impl Authority {
    fn version1(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> Shown {
        let files = self.sign(name, change);
        let chain = vec![first_version(&certificate(&files.cert), self.issuer.key(), is_old)];
        Shown { chain, key: files.key }
    }

    /// Another authority, with this key, that this one has signed.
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
}

/// The parts of a sequence, each as it is written.
fn parts(sequence: &[u8]) -> Vec<&[u8]> {
    let (_, sequence) = Any::from_der(sequence).expect("a sequence");
    let mut rest = sequence.data;
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let (next, _) = Any::from_der(rest).expect("a part");
        parts.push(&rest[..rest.len() - next.len()]);
        rest = next;
    }
    parts
}

/// Whether a part belongs to version 1: the version itself (0) and the extensions (3) have marks of their own.
fn is_old(part: &[u8]) -> bool {
    !matches!(part[0], 0xa0 | 0xa3)
}

/// A certificate of those parts only that are kept, signed anew.
fn first_version(
    certificate: &[u8],
    issuer: &KeyPair,
    keeps: fn(&[u8]) -> bool,
) -> CertificateDer<'static> {
    let [whole, algorithm, _] = parts(certificate)[..] else { panic!("it has three parts") };
    let kept: Vec<&[u8]> = parts(whole).into_iter().filter(|part| keeps(part)).collect();
    let whole = DistinguishedName::in_sequence(&kept.concat());
    let signature = issuer.sign(whole.as_ref()).expect("a signature");
    let length = u8::try_from(signature.len() + 1).expect("it is short");
    let signature = [&[0x03, length, 0], &signature[..]].concat();
    let signed = [whole.as_ref(), algorithm, &signature].concat();
    DistinguishedName::in_sequence(&signed).as_ref().to_vec().into()
}

/// Who a client is for a server that lets him in. rustls's own clients show no such certificate unless they are made to.
async fn user(
    server: &TransportSecurity,
    shown: &Shown,
    version: &'static SupportedProtocolVersion,
) -> Option<String> {
    let provider = Arc::new(ring::default_provider());
    let key = PrivateKeyDer::from_pem_file(&shown.key).expect("a key");
    let key = provider.key_provider.load_private_key(key).expect("it can be used");
    let identity = SingleCertAndKey::from(CertifiedKey::new(shown.chain.clone(), key));
    let authorities = files::authorities(server.trusted_ca_file.as_deref()).expect("authorities");
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .expect("a version")
        .with_root_certificates(authorities.trusted)
        .with_client_cert_resolver(Arc::new(identity));
    let (near, far) = duplex(1 << 16);
    let acceptor = acceptor(server);
    let host = "localhost".try_into().expect("a name");
    let connector = TlsConnector::from(Arc::new(config));
    let (served, _) = tokio::join!(acceptor.accept(far, None), connector.connect(host, near));
    served.map(|stream| stream.common_name().expect("it has a name"))
}

async fn check(server: &TransportSecurity, shown: &Shown, expected: Option<&str>, what: &str) {
    for version in [&version::TLS12, &version::TLS13] {
        let user = user(server, shown, version).await;
        assert_eq!(user.as_deref(), expected, "{what}, {version:?}");
    }
}

#[tokio::test]
async fn clients_may_have_certificates_of_version_1() {
    let authority = Authority::new();
    let server = authority.side(authority.sign("server", |_| {}));
    let good = authority.version1("good", |_| {});
    check(&server, &good, Some("good"), "all is right").await;

    let key = KeyPair::generate().expect("a key");
    let (below, renamed) =
        (authority.below(&key, |_| {}), authority.below(authority.issuer.key(), |_| {}));
    let mut indirect = below.version1("indirect", |_| {});
    indirect.chain.push(certificate(&below.path("ca")));
    let mut changed = good.clone();
    let mut bytes = changed.chain[0].to_vec();
    let place = bytes.windows(4).position(|bytes| bytes == b"good").expect("its name");
    bytes[place..place + 4].copy_from_slice(b"root");
    changed.chain = vec![bytes.into()];
    let mut longer = good.clone();
    longer.chain = vec![[&good.chain[0][..], &[0]].concat().into()];
    // It would say what it is for where nobody looks.
    let files = authority.sign("extended", |_| {});
    let extended =
        first_version(&certificate(&files.cert), authority.issuer.key(), |part| part[0] != 0xa0);
    for (what, shown) in [
        ("another authority of the same name", &Authority::new().version1("a", |_| {})),
        ("an authority's key with another name", &renamed.version1("a", |_| {})),
        ("signed by whom an authority has signed", &indirect),
        ("changed after it was signed", &changed),
        ("more behind it", &longer),
        ("extensions", &Shown { chain: vec![extended], key: files.key }),
        ("over", &authority.version1("a", |params| params.not_after = date_time_ymd(2020, 1, 1))),
        (
            "not valid yet",
            &authority.version1("b", |params| params.not_before = date_time_ymd(2900, 1, 1)),
        ),
        ("another's key", &Shown { key: authority.sign("c", |_| {}).key, ..good.clone() }),
    ] {
        check(&server, shown, None, what).await;
    }
}

#[tokio::test]
async fn who_is_trusted_but_may_not_sign_signs_nothing_of_version_1() {
    let authority = Authority::new();
    let own = authority.sign("server", |_| {});
    let cases: [(&str, Option<&str>, fn(&mut CertificateParams)); 6] = [
        ("an authority", Some("a"), |_| {}),
        ("none", None, |params| params.is_ca = IsCa::ExplicitNoCa),
        ("for other uses", None, |params| {
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        }),
        ("for servers", None, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        }),
        ("for some names", None, |params| {
            let permitted_subtrees = vec![GeneralSubtree::DnsName("else".to_owned())];
            let excluded_subtrees = Vec::new();
            params.name_constraints =
                Some(NameConstraints { permitted_subtrees, excluded_subtrees });
        }),
        ("over", None, |params| params.not_after = date_time_ymd(2020, 1, 1)),
    ];
    for (what, expected, change) in cases {
        let trusted = authority.below(&KeyPair::generate().expect("a key"), change);
        let both = [&authority, &trusted]
            .map(|each| std::fs::read_to_string(each.path("ca")).expect("a file"));
        std::fs::write(authority.path("both"), both.concat()).expect("a file");
        let server = TransportSecurity {
            trusted_ca_file: Some(authority.path("both")),
            ..authority.side(own.clone())
        };
        check(&server, &trusted.version1("a", |_| {}), expected, what).await;
    }
}

#[tokio::test]
async fn the_rules_hold_for_version_1() {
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
    // It has no names but the common one, and that is no host's.
    let hosts = names(AllowedNames::Hostnames(vec!["a".to_owned()]));
    check(&hosts, &a, None, "no host").await;
}

/// As `openssl x509 -req -signkey` makes them.
#[tokio::test]
async fn authorities_may_have_certificates_of_version_1() {
    let authority = Authority::new();
    let server = authority.side(authority.sign("server", |_| {}));
    let path = authority.path("ca");
    let own = first_version(&certificate(&path), authority.issuer.key(), is_old);
    let text = |der: &[u8]| {
        let text = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, der);
        format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n")
    };
    std::fs::write(&path, text(&own)).expect("a file");
    check(&server, &authority.version1("old", |_| {}), Some("old"), "both of version 1").await;
    let files = authority.sign("new", |_| {});
    let new = Shown { chain: vec![certificate(&files.cert)], key: files.key };
    check(&server, &new, Some("new"), "only the authority").await;

    // It signs others only where it is trusted itself.
    let key = KeyPair::generate().expect("a key");
    let below = authority.below(&key, |_| {});
    let between = first_version(&certificate(&below.path("ca")), authority.issuer.key(), is_old);
    let files = below.sign("indirect", |_| {});
    let indirect = Shown { chain: vec![certificate(&files.cert), between], key: files.key };
    check(&server, &indirect, None, "between").await;
}
