//! Tokens as golang-jwt makes and takes them.

use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair, Ed25519KeyPair,
};
use tempfile::TempDir;

use super::*;

/// Nobody's.
const RSA: &[u8] = include_bytes!("testdata/rsa.pem");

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
    let key = any_supported_type(&key).expect("a key that is known");
    pem("PUBLIC KEY", &key.public_key().expect("its other half"))
}

/// Keys in files, as an operator has them.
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
fn a_token_says_who_it_is_until_it_is_over() {
    let methods = [
        "HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256",
        "ES384", "EdDSA",
    ];
    for method in methods {
        let jwt = Files::new(method).private(&private(method)).read().expect(method);
        // Numbers of ECDSA that begin with zeros come now and then.
        for revision in 1..=20 {
            let token = jwt.sign_at("alice", revision, NOW).expect(method);
            let alice = Identity { user: "alice".to_owned(), auth_revision: revision };
            assert_eq!(jwt.verify_at(&token, NOW), Some(alice.clone()), "{method}");
            let before_end = NOW + TTL - Duration::from_millis(1);
            assert_eq!(jwt.verify_at(&token, before_end), Some(alice), "{method}");
            assert_eq!(jwt.verify_at(&token, NOW + TTL), None, "{method}: it is over");
        }
    }
}

#[test]
fn what_others_have_signed_is_worth_nothing() {
    for method in ["ES256", "EdDSA"] {
        let own = Files::new(method).private(&private(method)).read().expect(method);
        let other = Files::new(method).private(&private(method)).read().expect(method);
        let token = other.sign_at("root", 1, NOW).expect(method);
        assert_eq!(own.verify_at(&token, NOW), None, "{method}");
    }
    let jwt = Files::new("HS256").private(b"secret").read().expect("a key");
    let token = jwt.sign_at("alice", 1, NOW).expect("a token");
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
        assert_eq!(jwt.verify_at(&forged, NOW), None, "{forged}");
    }
}

/// A public key is known to many. Taken for a shared secret, it would let all of them sign.
#[test]
fn the_method_is_the_operators() {
    let key = private("ES256");
    let jwt = Files::new("ES256").private(&key).read().expect("a key");
    let shared = Files::new("HS256").private(&public(&key)).read().expect("a key");
    let token = shared.sign_at("root", 1, NOW).expect("a token");
    assert_eq!(jwt.verify_at(&token, NOW), None);
}

#[test]
fn a_member_with_the_public_key_takes_tokens_and_gives_none() {
    for method in ["RS256", "PS512", "ES256", "ES384", "EdDSA"] {
        let key = private(method);
        let signing = Files::new(method).private(&key).public(&public(&key)).read().expect(method);
        let taking = Files::new(method).public(&public(&key)).read().expect(method);
        let token = signing.sign_at("alice", 7, NOW).expect(method);
        let alice = Identity { user: "alice".to_owned(), auth_revision: 7 };
        assert_eq!(taking.verify_at(&token, NOW), Some(alice), "{method}");
        assert_eq!(taking.sign_at("alice", 7, NOW), None, "{method}");
    }
}

/// Operators that have a certificate for TLS anyway give it out for tokens as well.
#[test]
fn a_public_key_may_be_in_a_certificate() {
    for method in ["RS256", "ES256", "EdDSA"] {
        let key = private(method);
        let text = String::from_utf8(key.clone()).expect("PEM");
        let pair = rcgen::KeyPair::from_pem(&text).expect("a key");
        let params = rcgen::CertificateParams::new(Vec::new()).expect("no names");
        let certificate = params.self_signed(&pair).expect("a certificate").pem();
        let signing = Files::new(method).private(&key).public(certificate.as_bytes()).read();
        let taking = Files::new(method).public(certificate.as_bytes()).read().expect(method);
        let token = signing.expect(method).sign_at("alice", 7, NOW).expect(method);
        assert!(taking.verify_at(&token, NOW).is_some(), "{method}");
        let other = if method == "ES256" { "RS256" } else { "ES256" };
        assert!(Files::new(other).public(certificate.as_bytes()).read().is_err(), "{method}");
    }
}

/// As `openssl rsa -RSAPublicKey_out` writes it.
#[test]
fn a_public_key_of_rsa_may_come_without_its_algorithm() {
    let info = SubjectPublicKeyInfoDer::from_pem_slice(&public(RSA)).expect("a key");
    let bare = pem("RSA PUBLIC KEY", public_key(&info).expect("a key").1);
    let signing = Files::new("PS256").private(RSA).public(&bare).read().expect("keys");
    let taking = Files::new("PS256").public(&bare).read().expect("a key");
    let token = signing.sign_at("alice", 7, NOW).expect("a token");
    assert!(taking.verify_at(&token, NOW).is_some());
    assert!(Files::new("ES256").public(&bare).read().is_err());
}

#[test]
fn keys_have_to_go_with_the_method_and_each_other() {
    let refusal = |files: Files| files.read().err().expect("it is refused");
    let missing = "auth: missing key data";
    for method in ["HS256", "RS256", "ES256", "EdDSA"] {
        assert!(refusal(Files::new(method)).starts_with(missing), "{method}");
    }
    assert!(refusal(Files::new("HS256").private(b"")).starts_with(missing));
    let two = Files::new("ES256").private(&private("ES256")).public(&public(&private("ES256")));
    assert!(refusal(two).starts_with("auth: public and private keys don't match"));
    for (method, key) in [("RS256", private("ES256")), ("ES256", private("ES384"))] {
        let wrong = refusal(Files::new(method).private(&key));
        assert!(wrong.ends_with(&format!("no key in PEM that {method} signs with")), "{wrong}");
        let wrong = refusal(Files::new(method).public(&public(&key)));
        assert!(wrong.ends_with(&format!("no key in PEM that {method} signs with")), "{wrong}");
    }
    for method in ["", "none", "ES512", "rs256"] {
        let refused = refusal(Files::new(method).private(RSA));
        assert!(refused.contains(&format!("there is no sign-method={method};")), "{refused}");
    }
    let mut absent = Files::new("RS256");
    absent.config.private_key = Some("nowhere.pem".into());
    assert!(refusal(absent).contains("nowhere.pem cannot be read"));
}
