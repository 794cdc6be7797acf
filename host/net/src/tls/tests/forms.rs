//! Forms of keys and certificates that Go accepts. rcgen cannot produce most of them, so the tests
//! bring their own signers, or change its output.

use p521::ecdsa::signature::hazmat::PrehashSigner;
use p521::pkcs8::{EncodePrivateKey, EncodePublicKey};
use rcgen::{CustomExtension, GeneralSubtree, NameConstraints};
use ring::digest::{SHA256, SHA384, SHA512, digest};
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

#[test]
fn ca_may_use_any_curve_with_any_hash() {
    let authority = Authority::new();
    let own = certificate(&authority.sign("member", |_| {}).cert);
    let hashes = [
        (&SHA256, alg_id::ECDSA_SHA256),
        (&SHA384, alg_id::ECDSA_SHA384),
        (&SHA512, alg_id::ECDSA_SHA512),
    ];
    macro_rules! check {
        ($curve:ident, $bytes:literal) => {
            let key = $curve::ecdsa::SigningKey::from_slice(&[1; $bytes]).expect("a key");
            let public = key.verifying_key().to_public_key_der().expect("a public key");
            authority.replace_key(&authority.path("ca"), public.as_bytes());
            let trusted = files::authorities(Some(&authority.path("ca"))).expect("a CA");
            for (hash, id) in hashes {
                for (suffix, is_valid) in [(&b""[..], true), (b"other", false)] {
                    let algorithm = der::join(SEQUENCE, &[&id]);
                    let own = rewritten(&own, (ALGORITHM, &algorithm), |signed| {
                        let hash = digest(hash, &[signed, suffix].concat());
                        let signature: $curve::ecdsa::DerSignature =
                            key.sign_prehash(hash.as_ref()).expect("a signature");
                        signature.as_bytes().to_vec()
                    });
                    let result = trusted.verify(&own.into(), &[], Purpose::Client, UnixTime::now());
                    assert_eq!(result.is_ok(), is_valid, "{} bytes, {hash:?}: {result:?}", $bytes);
                }
            }
        };
    }
    check!(p256, 32);
    check!(p384, 48);
    check!(p521, 66);
}

#[tokio::test]
async fn private_keys_in_the_forms_of_go_and_java_work() {
    let authority = Authority::new();
    let own = authority.sign("member", |_| {});
    let large = p521::SecretKey::from_slice(&[1; 66]).expect("a key");
    let public = large.public_key().to_public_key_der().expect("a public key");
    authority.replace_key(&own.cert, public.as_bytes());
    // As etcd's --auto-tls writes it.
    write_pem(&own.key, "EC PRIVATE KEY", &large.to_sec1_der().expect("a key"));
    assert!(connects(&authority.side(own.clone())).await, "P-521");
    write_pem(&own.key, "RSA PRIVATE KEY", large.to_pkcs8_der().expect("a key").as_bytes());
    Acceptor::new(&authority.side(own.clone()), "peer").expect("the PEM label is ignored");

    let small = p256::SecretKey::from_slice(&[1; 32]).expect("a key");
    let public = small.public_key().to_public_key_der().expect("a public key");
    authority.replace_key(&own.cert, public.as_bytes());
    let complete = small.to_pkcs8_der().expect("a key");
    let parts = der::elements(complete.as_bytes()).expect("three parts");
    let secret = der::join(SEQUENCE, &[b"\x02\x01\x01", &der::join(4, &[&[1; 32]])]);
    let key = der::join(SEQUENCE, &[parts[0], parts[1], &der::join(4, &[&secret])]);
    write_pem(&own.key, "PRIVATE KEY", &key);
    assert!(connects(&authority.side(own)).await, "without the public key");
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
    for (bits, cause) in [(1_024, "RSA key of 1024 bits"), (8_192, "only 2048 to 4096 bits")] {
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
