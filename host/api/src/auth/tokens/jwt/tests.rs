//! Tests that tokens and keys are handled as golang-jwt handles them.

use std::fs;
use std::path::PathBuf;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair, Ed25519KeyPair,
};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use tempfile::TempDir;

use proto::instar::kv::Identity;

use super::*;

/// Keys generated for these tests.
const RSA: &[u8] = include_bytes!("testdata/rsa.pem");
const SHORT_RSA: &[u8] = include_bytes!("testdata/rsa-1024.pem");

const NOW: Duration = Duration::from_secs(1_800_000_000);
const TTL: Duration = Duration::from_secs(60);

fn pem(kind: &str, der: &[u8]) -> Vec<u8> {
    let text = base64::prelude::BASE64_STANDARD.encode(der);
    format!("-----BEGIN {kind}-----\n{text}\n-----END {kind}-----\n").into_bytes()
}

/// A private key for a method.
fn private(method: &str) -> Vec<u8> {
    let random = SystemRandom::new();
    let key = match method {
        "ES256" => EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &random),
        "ES384" => EcdsaKeyPair::generate_pkcs8(&ECDSA_P384_SHA384_ASN1_SIGNING, &random),
        "EdDSA" => Ed25519KeyPair::generate_pkcs8(&random),
        method if method.starts_with("HS") => return b"a secret of all members".to_vec(),
        _ => return RSA.to_vec(),
    };
    pem("PRIVATE KEY", key.expect("a key").as_ref())
}

fn public(private: &[u8]) -> Vec<u8> {
    let key = PrivateKeyDer::from_pem_slice(private).expect("a key");
    let key = any_supported_type(&key).expect("a supported key");
    pem("PUBLIC KEY", &key.public_key().expect("a public key"))
}

/// Key files and the configuration that names them.
struct Files {
    directory: TempDir,
    config: JwtConfig,
}

impl Files {
    fn new(method: &str) -> Files {
        let directory = tempfile::tempdir().expect("a directory");
        let config = JwtConfig {
            sign_method: method.to_owned(),
            public_key: None,
            private_key: None,
            ttl: TTL,
        };
        Files { directory, config }
    }

    fn file(&self, name: &str, content: &[u8]) -> Option<PathBuf> {
        let path = self.directory.path().join(name);
        fs::write(&path, content).expect("a file");
        Some(path)
    }

    fn private(mut self, key: &[u8]) -> Files {
        self.config.private_key = self.file("private", key);
        self
    }

    fn public(mut self, key: &[u8]) -> Files {
        self.config.public_key = self.file("public", key);
        self
    }

    fn read(&self) -> Result<Jwt, String> {
        Jwt::new(&self.config).map_err(|error| error.to_string())
    }
}

#[test]
fn token_identifies_its_user_until_it_expires() {
    let methods = [
        "HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256",
        "ES384", "EdDSA",
    ];
    for method in methods {
        let jwt = Files::new(method).private(&private(method)).read().expect(method);
        // Several rounds, because some ECDSA signatures have leading zeros.
        for revision in 1..=20 {
            let token = jwt.issue("alice", revision, NOW).expect(method);
            let alice = Identity { user: "alice".to_owned(), auth_revision: revision };
            assert_eq!(jwt.identity(&token, NOW), Some(alice.clone()), "{method}");
            let before_end = NOW + TTL - Duration::from_millis(1);
            assert_eq!(jwt.identity(&token, before_end), Some(alice), "{method}");
            assert_eq!(jwt.identity(&token, NOW + TTL), None, "{method}: expired");
        }
    }
}

#[test]
fn foreign_and_forged_tokens_are_rejected() {
    for method in ["ES256", "EdDSA"] {
        let own = Files::new(method).private(&private(method)).read().expect(method);
        let other = Files::new(method).private(&private(method)).read().expect(method);
        let token = other.issue("root", 1, NOW).expect(method);
        assert_eq!(own.identity(&token, NOW), None, "{method}");
    }
    let jwt = Files::new("HS256").private(b"secret").read().expect("a key");
    let token = jwt.issue("alice", 1, NOW).expect("a token");
    let (signed, signature) = token.rsplit_once('.').expect("three parts");
    let encode = |json: Value| BASE64_URL_SAFE_NO_PAD.encode(json.to_string());
    let root = encode(json!({ "username": "root", "revision": 1 }));
    let (header, claims) = signed.split_once('.').expect("three parts");
    let none = encode(json!({ "alg": "none", "typ": "JWT" }));
    for forged in [
        format!("{header}.{root}.{signature}"),
        format!("{none}.{claims}."),
        format!("{header}.{claims}."),
        signed.to_owned(),
        String::new(),
        "..".to_owned(),
    ] {
        assert_eq!(jwt.identity(&forged, NOW), None, "{forged}");
    }
}

/// If the public key were accepted as an HMAC secret, anyone who has it could sign tokens.
#[test]
fn token_cannot_choose_the_algorithm() {
    let key = private("ES256");
    let jwt = Files::new("ES256").private(&key).read().expect("a key");
    let shared = Files::new("HS256").private(&public(&key)).read().expect("a key");
    let token = shared.issue("root", 1, NOW).expect("a token");
    assert_eq!(jwt.identity(&token, NOW), None);
}

#[test]
fn public_key_verifies_but_does_not_sign() {
    for method in ["RS256", "PS512", "ES256", "ES384", "EdDSA"] {
        let key = private(method);
        let signing = Files::new(method).private(&key).public(&public(&key)).read().expect(method);
        let verifying = Files::new(method).public(&public(&key)).read().expect(method);
        let token = signing.issue("alice", 7, NOW).expect(method);
        let alice = Identity { user: "alice".to_owned(), auth_revision: 7 };
        assert_eq!(verifying.identity(&token, NOW), Some(alice), "{method}");
        assert_eq!(verifying.issue("alice", 7, NOW), None, "{method}");
    }
}

/// Operators often reuse a TLS certificate for tokens.
#[test]
fn public_key_is_read_from_a_certificate() {
    for method in ["RS256", "ES256", "EdDSA"] {
        let key = private(method);
        let text = String::from_utf8(key.clone()).expect("PEM");
        let pair = rcgen::KeyPair::from_pem(&text).expect("a key");
        let params = rcgen::CertificateParams::new(Vec::new()).expect("no names");
        let certificate = params.self_signed(&pair).expect("a certificate").pem();
        let signing = Files::new(method).private(&key).public(certificate.as_bytes()).read();
        let verifying = Files::new(method).public(certificate.as_bytes()).read().expect(method);
        let token = signing.expect(method).issue("alice", 7, NOW).expect(method);
        assert!(verifying.identity(&token, NOW).is_some(), "{method}");
        let other = if method == "ES256" { "RS256" } else { "ES256" };
        assert!(Files::new(other).public(certificate.as_bytes()).read().is_err(), "{method}");
    }
}

/// The output format of `openssl rsa -RSAPublicKey_out`.
#[test]
fn pkcs1_public_key_is_accepted() {
    let info = SubjectPublicKeyInfoDer::from_pem_slice(&public(RSA)).expect("a key");
    let bare =
        pem("RSA PUBLIC KEY", &keys::raw_public_key(Algorithm::PS256, &info).expect("a key"));
    let signing = Files::new("PS256").private(RSA).public(&bare).read().expect("keys");
    let verifying = Files::new("PS256").public(&bare).read().expect("a key");
    let token = signing.issue("alice", 7, NOW).expect("a token");
    assert!(verifying.identity(&token, NOW).is_some());
    assert!(Files::new("ES256").public(&bare).read().is_err());
}

#[test]
fn keys_must_match_the_method_and_each_other() {
    let rejection = |files: Files| files.read().err().expect("an error");
    let missing = "auth: missing key data";
    for method in ["HS256", "RS256", "ES256", "EdDSA"] {
        assert!(rejection(Files::new(method)).starts_with(missing), "{method}");
    }
    assert!(rejection(Files::new("HS256").private(b"")).starts_with(missing));
    let two = Files::new("ES256").private(&private("ES256")).public(&public(&private("ES256")));
    assert!(rejection(two).starts_with("auth: public and private keys don't match"));
    for (method, key) in [("RS256", private("ES256")), ("ES256", private("ES384"))] {
        let wrong = rejection(Files::new(method).private(&key));
        assert!(wrong.contains(&format!("no PEM key for {method};")), "{wrong}");
        let wrong = rejection(Files::new(method).public(&public(&key)));
        assert!(wrong.contains(&format!("no PEM key for {method};")), "{wrong}");
    }
    let short = rejection(Files::new("RS256").private(SHORT_RSA));
    assert!(short.ends_with("an RSA key needs at least 2,048 bits"), "{short}");
    for method in ["", "none", "ES512", "rs256"] {
        let rejected = rejection(Files::new(method).private(RSA));
        assert!(rejected.contains(&format!("unsupported sign-method={method};")), "{rejected}");
    }
    let mut absent = Files::new("RS256");
    absent.config.private_key = Some("nowhere.pem".into());
    assert!(rejection(absent).contains("nowhere.pem cannot be read"));
}

/// The output formats of `openssl rsa -traditional` and `openssl ecparam -genkey`.
#[test]
fn pkcs1_and_sec1_private_keys_are_accepted() {
    let pkcs1: &[u8] = include_bytes!("testdata/pkcs1.pem");
    let sec1: &[u8] = include_bytes!("testdata/sec1.pem");
    for (method, key) in [("RS256", pkcs1), ("PS384", pkcs1), ("ES256", sec1)] {
        let signing = Files::new(method).private(key).read().expect(method);
        let verifying = Files::new(method).public(&public(key)).read().expect(method);
        let token = signing.issue("alice", 7, NOW).expect(method);
        assert!(verifying.identity(&token, NOW).is_some(), "{method}");
    }
}

#[test]
fn tokens_of_other_issuers_may_have_extra_fields() {
    let jwt = Files::new("HS256").private(b"secret").read().expect("a key");
    let accepts = |header: Value, claims: &Value| {
        let encode = |json: &Value| BASE64_URL_SAFE_NO_PAD.encode(json.to_string());
        let signed = format!("{}.{}", encode(&header), encode(claims));
        let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, b"secret");
        let signature =
            BASE64_URL_SAFE_NO_PAD.encode(aws_lc_rs::hmac::sign(&key, signed.as_bytes()));
        jwt.identity(&format!("{signed}.{signature}"), NOW).is_some()
    };
    let mut claims = json!({ "username": "alice", "revision": 7.0, "aud": "etcd", "sub": [1] });
    assert!(accepts(json!({ "alg": "HS256", "kid": 1 }), &claims));
    assert!(!accepts(json!({ "alg": "HS384" }), &claims));
    for (not_before, is_valid) in [(json!(1.5), true), (json!(2e9), false), (json!("1"), false)] {
        claims["nbf"] = not_before;
        assert_eq!(accepts(json!({ "alg": "HS256" }), &claims), is_valid, "{claims}");
    }
}

#[test]
fn token_must_have_exactly_three_segments() {
    let jwt = Files::new("HS256").private(b"secret").read().expect("a key");
    let [header, claims] = [json!({ "alg": "HS256" }), json!({ "username": "a", "revision": 7 })]
        .map(|json| BASE64_URL_SAFE_NO_PAD.encode(json.to_string()));
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, b"secret");
    for (signed, is_valid) in
        [(format!("{header}.{claims}"), true), (format!("{header}.x.{claims}"), false)]
    {
        let signature =
            BASE64_URL_SAFE_NO_PAD.encode(aws_lc_rs::hmac::sign(&key, signed.as_bytes()));
        assert_eq!(jwt.identity(&format!("{signed}.{signature}"), NOW).is_some(), is_valid);
    }
}

impl Jwt {
    fn issue(&self, name: &str, auth_revision: u64, now: Duration) -> Option<String> {
        let user = &AuthUser { auth_revision, ..AuthUser::default() };
        self.sign_at(Login { name, user, may_sign_out: false }, now)
    }

    fn identity(&self, token: &str, now: Duration) -> Option<Identity> {
        let Claim { user, proof, .. } = self.verify_at(token, now)?;
        let Proof::Jwt(proof) = proof else { panic!("not a JWT") };
        Some(Identity { user, auth_revision: proof.auth_revision_for(&AuthUser::default())? })
    }
}

#[test]
fn each_login_has_its_own_token_which_ends_with_the_password() {
    let jwt = Files::new("HS256").private(b"secret").read().expect("a key");
    let user = &AuthUser { password_hash: "hash".into(), ..AuthUser::default() };
    let login = Login { name: "root", user, may_sign_out: true };
    let tokens = [(); 2].map(|()| jwt.sign_at(login, NOW).expect("a token"));
    let [first, second] = tokens.each_ref().map(|it| jwt.verify_at(it, NOW).expect("valid"));
    assert_ne!(first.id, second.id);
    assert!(first.may_sign_out && first.lifetime == TTL);
    assert_eq!(jwt.identity(&tokens[0], NOW), None, "another password");
}
