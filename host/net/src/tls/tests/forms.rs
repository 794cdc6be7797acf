//! Forms of keys and certificates that Go accepts. rcgen cannot produce most of them, so the tests
//! bring their own signers, or change its output.

use aws_lc_rs::encoding::{AsBigEndian, AsDer, EcPrivateKeyRfc5915Der};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self, EcdsaKeyPair, KeyPair as _};
use rcgen::{CustomExtension, GeneralSubtree, NameConstraints};
use rustls::pki_types::alg_id;

use super::super::der::{self, SEQUENCE};
use super::*;

const BIT_STRING: u8 = 3;
/// Positions among the fields of a version 3 certificate.
const ALGORITHM: usize = 2;
const PUBLIC_KEY: usize = 6;

/// Replaces a field of a certificate, and signs it again.
fn rewritten(
    certificate: &[u8],
    (position, field): (usize, &[u8]),
    sign: impl FnOnce(&[u8]) -> Vec<u8>,
) -> Vec<u8> {
    let parts = der::elements(certificate).expect("a certificate");
    let mut fields = der::elements(parts[0]).expect("its fields");
    fields[position] = field;
    let signed = der::join(SEQUENCE, &fields);
    let signature = der::join(BIT_STRING, &[&[0], &sign(&signed)]);
    der::join(SEQUENCE, &[&signed, fields[ALGORITHM], &signature])
}

impl Authority {
    /// Replaces the public key of the certificate in this file.
    fn replace_key(&self, path: &Path, key: &[u8]) {
        let sign = |signed: &[u8]| self.issuer.key().sign(signed).expect("a signature");
        write_pem(path, "CERTIFICATE", &rewritten(&certificate(path), (PUBLIC_KEY, key), sign));
    }
}

/// Whether two members with these settings accept each other. TLS 1.2 and 1.3 must agree.
async fn connects(side: &TransportSecurity) -> bool {
    let mut outcomes = Vec::new();
    for newest in [TlsVersion::Tls12, TlsVersion::Tls13] {
        let protocol = TlsProtocol { newest, ..TlsProtocol::default() };
        let side = TransportSecurity { protocol, ..side.clone() };
        outcomes.push(handshake(&acceptor(&side), &side).await.is_some());
    }
    assert_eq!(outcomes[0], outcomes[1]);
    outcomes[0]
}

fn critical(id: &[u64], value: &[u8]) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(id, value.to_vec());
    extension.set_criticality(true);
    extension
}

/// The policy 1.2.3.4.
fn critical_policy(params: &mut CertificateParams) {
    params
        .custom_extensions
        .push(critical(&[2, 5, 29, 32], b"\x30\x07\x30\x05\x06\x03\x2a\x03\x04"));
}

/// An RSA public key of this size. Nothing is ever verified with it.
fn rsa_key(bits: usize) -> Vec<u8> {
    let modulus = der::join(2, &[&[0], &vec![0xff; bits / 8]]);
    let key = der::join(SEQUENCE, &[&modulus, b"\x02\x03\x01\x00\x01"]);
    let algorithm = der::join(SEQUENCE, &[&alg_id::RSA_ENCRYPTION]);
    der::join(SEQUENCE, &[&algorithm, &der::join(BIT_STRING, &[&[0], &key])])
}

/// etcd's `--auto-tls` signs with P-521 and SHA-512, and other CAs mix curves and hashes.
#[test]
fn ca_may_mix_curves_and_hashes() {
    let authority = Authority::new();
    let own = certificate(&authority.sign("member", |_| {}).cert);
    for (signing, id) in [
        (&signature::ECDSA_P256_SHA256_ASN1_SIGNING, alg_id::ECDSA_SHA256),
        (&signature::ECDSA_P384_SHA384_ASN1_SIGNING, alg_id::ECDSA_SHA384),
        (&signature::ECDSA_P521_SHA256_ASN1_SIGNING, alg_id::ECDSA_SHA256),
        (&signature::ECDSA_P521_SHA384_ASN1_SIGNING, alg_id::ECDSA_SHA384),
        (&signature::ECDSA_P521_SHA512_ASN1_SIGNING, alg_id::ECDSA_SHA512),
    ] {
        let key = EcdsaKeyPair::generate(signing).expect("a key");
        authority.replace_key(&authority.path("ca"), &public_key(&key));
        let trusted = files::authorities(Some(&authority.path("ca"))).expect("a CA");
        for (suffix, is_valid) in [(&b""[..], true), (b"other", false)] {
            let algorithm = der::join(SEQUENCE, &[&id]);
            let own = rewritten(&own, (ALGORITHM, &algorithm), |signed| {
                let signature = key.sign(&SystemRandom::new(), &[signed, suffix].concat());
                signature.expect("a signature").as_ref().to_vec()
            });
            let result = trusted.verify(&own.into(), &[], Purpose::Client, UnixTime::now());
            assert_eq!(result.is_ok(), is_valid, "{signing:?}: {result:?}");
        }
    }
}

/// The library cannot sign with the other combinations, but it verifies them.
#[test]
fn every_curve_is_verified_with_every_hash() {
    for curve in [alg_id::ECDSA_P256, alg_id::ECDSA_P384, alg_id::ECDSA_P521] {
        for hash in [alg_id::ECDSA_SHA256, alg_id::ECDSA_SHA384, alg_id::ECDSA_SHA512] {
            let mut all = super::super::protocol::SUPPORTED.all.iter();
            assert!(all.any(|it| it.public_key_alg_id() == curve && it.signature_alg_id() == hash));
        }
    }
}

fn public_key(key: &EcdsaKeyPair) -> Vec<u8> {
    key.public_key().as_der().expect("a public key").as_ref().to_vec()
}

#[tokio::test]
async fn private_keys_in_the_forms_of_go_and_java_work() {
    let authority = Authority::new();
    let own = authority.sign("member", |_| {});
    let large = EcdsaKeyPair::generate(&signature::ECDSA_P521_SHA512_ASN1_SIGNING).expect("a key");
    authority.replace_key(&own.cert, &public_key(&large));
    // As etcd's --auto-tls writes it.
    let sec1: EcPrivateKeyRfc5915Der<'_> = large.private_key().as_der().expect("a key");
    write_pem(&own.key, "EC PRIVATE KEY", sec1.as_ref());
    assert!(connects(&authority.side(own.clone())).await, "P-521");
    write_pem(&own.key, "RSA PRIVATE KEY", large.to_pkcs8v1().expect("a key").as_ref());
    Acceptor::new(&authority.side(own.clone()), "peer").expect("the PEM label is ignored");

    let small = EcdsaKeyPair::generate(&signature::ECDSA_P256_SHA256_ASN1_SIGNING).expect("a key");
    authority.replace_key(&own.cert, &public_key(&small));
    let complete = small.to_pkcs8v1().expect("a key");
    let parts = der::elements(complete.as_ref()).expect("three parts");
    let scalar = small.private_key().as_be_bytes().expect("a key");
    let secret = der::join(SEQUENCE, &[b"\x02\x01\x01", &der::join(4, &[scalar.as_ref()])]);
    let key = der::join(SEQUENCE, &[parts[0], parts[1], &der::join(4, &[&secret])]);
    write_pem(&own.key, "PRIVATE KEY", &key);
    assert!(connects(&authority.side(own)).await, "without the public key");
}

#[tokio::test]
async fn key_exchange_is_post_quantum_as_in_etcd() {
    let authority = Authority::new();
    let side = authority.side(authority.sign("member", |_| {}));
    let acceptor = acceptor(&side);
    let connector = Connector::new(&side).expect("it can be used");
    let (near, far) = duplex(1 << 16);
    let (_, stream) =
        tokio::join!(acceptor.accept(far, None), connector.connect("localhost", near));
    let group = stream.expect("a handshake").get_ref().1.negotiated_key_exchange_group();
    assert_eq!(group.map(|group| group.name()), Some(rustls::NamedGroup::X25519MLKEM768));
}

#[tokio::test]
async fn extensions_are_judged_as_in_go() {
    let authority = Authority::new();
    let cases: [(&str, bool, fn(&mut CertificateParams)); 6] = [
        ("any usage", true, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any];
        }),
        ("critical policy", true, critical_policy),
        ("CA flag", true, |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)),
        ("since year 1", true, |params| params.not_before = date_time_ymd(1, 1, 1)),
        ("other usage", false, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning];
        }),
        ("unknown critical extension", false, |params| {
            params.custom_extensions.push(critical(&[1, 2, 3, 4], b"\x05\x00"));
        }),
    ];
    for (what, expected, change) in cases {
        let own = authority.sign("member", change);
        assert_eq!(connects(&authority.side(own)).await, expected, "{what}");
        let below = authority.below(&KeyPair::generate().expect("a key"), change);
        let own = below.sign_with_chain("member", |_| {});
        assert_eq!(connects(&authority.side(own)).await, expected, "intermediate CA: {what}");
    }
}

/// The copy that webpki checks lacks the policy, but the signature must cover it.
#[test]
fn omitted_extension_is_still_signed() {
    let authority = Authority::new();
    let trusted = files::authorities(Some(&authority.path("ca"))).expect("a CA");
    let verify = |own: &[u8]| trusted.verify(&own.into(), &[], Purpose::Client, UnixTime::now());
    let own = certificate(&authority.sign("member", critical_policy).cert).to_vec();
    assert_eq!(verify(&own), Ok(()));
    for position in 0..own.len() {
        let mut changed = own.clone();
        changed[position] ^= 1;
        assert!(verify(&changed).is_err(), "byte {position} was changed");
        assert!(verify(&own[..position]).is_err(), "it was cut at {position}");
    }
}

#[tokio::test]
async fn restrictions_of_a_ca_hold_wherever_it_is_in_the_chain() {
    let authority = Authority::new();
    let cases: [(&str, bool, fn(&mut CertificateParams)); 6] = [
        ("none", true, |_| {}),
        ("not a CA", false, |params| params.is_ca = IsCa::ExplicitNoCa),
        ("may not sign", false, |params| {
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        }),
        ("only for servers", false, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        }),
        ("only for other names", false, |params| {
            let permitted_subtrees = vec![GeneralSubtree::DnsName("else".to_owned())];
            let excluded_subtrees = Vec::new();
            params.name_constraints =
                Some(NameConstraints { permitted_subtrees, excluded_subtrees });
        }),
        ("expired", false, |params| params.not_after = date_time_ymd(2020, 1, 1)),
    ];
    for (what, expected, change) in cases {
        let below = authority.below(&KeyPair::generate().expect("a key"), change);
        let own = below.sign_with_chain("member", critical_policy);
        assert_eq!(connects(&authority.side(own)).await, expected, "intermediate: {what}");
        let own = below.sign("member", critical_policy);
        assert_eq!(connects(&below.side(own)).await, expected, "trusted: {what}");
    }
}

#[test]
fn names_match_as_in_go() {
    let authority = Authority::new();
    let own = authority.sign("member", |params| {
        let names = ["*.etcd", "Member_1.example", "::ffff:10.0.0.1"].map(str::to_owned);
        params.subject_alt_names = CertificateParams::new(names).expect("names").subject_alt_names;
    });
    for (host, expected) in [
        ("etcd-0.etcd", true),
        ("etcd-0.ETCD.", true),
        ("member_1.example", true),
        ("10.0.0.1", true),
        ("etcd", false),
        ("a.b.etcd", false),
        ("member", false),
        ("10.0.0.2", false),
    ] {
        let name = host.try_into().expect("a name");
        let result = names::check_server_name(&certificate(&own.cert), &name);
        assert_eq!(result.is_ok(), expected, "{host}");
    }
}

#[test]
fn unsupported_forms_are_refused_with_their_cause() {
    let authority = Authority::new();
    let refusal = |side: &TransportSecurity| {
        let started = Acceptor::new(side, "peer").and_then(|_| check_peer_certificates(side));
        started.expect_err("it is refused").to_string()
    };
    let mut cases = Vec::new();
    for (bits, cause) in [(1_024, "RSA key of 1024 bits"), (16_384, "only 2048 to 8192 bits")] {
        let own = authority.sign("member", |_| {});
        authority.replace_key(&own.cert, &rsa_key(bits));
        cases.push((refusal(&authority.side(own)), cause));
    }
    let constrained = authority.below(&KeyPair::generate().expect("a key"), |params| {
        params.custom_extensions.push(critical(&[2, 5, 29, 36], b"\x30\x03\x80\x01\x00"));
    });
    let own = constrained.sign_with_chain("member", |_| {});
    cases.push((refusal(&authority.side(own)), "\"CN=below\" has a critical policyConstraints"));

    let weak = authority.below(&KeyPair::generate().expect("a key"), |_| {});
    authority.replace_key(&weak.path("ca"), &rsa_key(1_024));
    let cause = "\"CN=below\" has an RSA key of 1024 bits";
    cases.push((refusal(&weak.side(authority.sign("member", |_| {}))), cause));
    // Among usable CAs, a weak one matters only if it has signed this member's certificate.
    append(&weak.path("ca"), &authority.path("ca"));
    cases.push((refusal(&weak.side(weak.sign("member", |_| {}))), cause));
    let mut side = weak.side(authority.sign("member", |_| {}));
    check_peer_certificates(&side).expect("its own CA is usable");

    side.protocol.newest = TlsVersion::Tls12;
    side.protocol.cipher_suites = vec!["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"];
    cases.push((refusal(&side), "no supported suite in --cipher-suites works with the ECDSA key"));
    for (message, cause) in cases {
        assert!(message.contains(cause), "{message}");
    }
}
