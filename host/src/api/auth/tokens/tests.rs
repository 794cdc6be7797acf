//! Simple tokens: whose they are, and when they end.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;

use super::*;

const KEY: TokenKey = [7; 32];

fn at(time_ms: u64) -> Cluster {
    Cluster { key: Some(KEY), time_ms }
}

fn user(hash: &'static [u8]) -> AuthUser {
    let (auth_revision, password_hash) = (5, hash.into());
    AuthUser { enabled: true, auth_revision, exists: true, password_hash, ..AuthUser::default() }
}

fn simple() -> Tokens {
    Tokens::Simple(Simple::new(Duration::from_secs(300)))
}

/// Whom a token stands for, where the machine knows this of its user.
fn identify(tokens: &Tokens, token: &str, user: &AuthUser, cluster: Cluster) -> Option<String> {
    let identity = tokens.identify(tokens.read(token)?, user, cluster)?;
    assert_eq!(identity.auth_revision, user.auth_revision);
    Some(identity.user)
}

#[test]
fn a_token_is_its_users_on_every_member() {
    let alice = user(b"hash");
    let token = simple().assign("alice", &alice, at(1_000)).expect("a token");
    assert!(token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)));
    // This one never heard of it, and its clock is a little late.
    let other = simple();
    assert_eq!(other.read(&token).expect("a token").user(), "alice");
    assert_eq!(identify(&other, &token, &alice, at(900)).as_deref(), Some("alice"));
    assert!(simple().assign("alice", &alice, Cluster { key: None, time_ms: 0 }).is_err());
}

#[test]
fn a_token_ends_with_the_password_and_with_the_user() {
    let (tokens, alice) = (simple(), user(b"hash"));
    let token = tokens.assign("alice", &alice, at(0)).expect("a token");
    assert!(identify(&tokens, &token, &alice, at(0)).is_some());
    assert_eq!(identify(&tokens, &token, &user(b"other"), at(0)), None);
    assert_eq!(
        identify(&tokens, &token, &AuthUser { exists: false, ..alice.clone() }, at(0)),
        None
    );
    assert!(identify(&tokens, &token, &alice, at(0)).is_some(), "it was another member's view");
}

#[test]
fn forged_tokens_are_worth_nothing() {
    let (tokens, alice) = (simple(), user(b"hash"));
    let token = tokens.assign("alice", &alice, at(0)).expect("a token");
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(&token).expect("its bytes");
    // Any byte that is another one: of the time, the random ones, the name, the signature.
    for place in 0..bytes.len() {
        let mut forged = bytes.clone();
        forged[place] ^= 1;
        let forged = BASE64_URL_SAFE_NO_PAD.encode(forged);
        assert_eq!(identify(&tokens, &forged, &alice, at(0)), None, "byte {place}");
    }
    // Of another cluster.
    let elsewhere = Cluster { key: Some([8; 32]), time_ms: 0 };
    assert_eq!(identify(&tokens, &token, &alice, elsewhere), None);
    assert_eq!(identify(&tokens, &token, &alice, Cluster { key: None, time_ms: 0 }), None);
    // The beginning of a hash does not become the end of a name.
    let token = tokens.assign("al", &user(b"icehash"), at(0)).expect("a token");
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(token).expect("its bytes");
    let (payload, mac) = bytes.split_at(bytes.len() - 32);
    let forged = BASE64_URL_SAFE_NO_PAD.encode([payload, b"ice", mac].concat());
    assert_eq!(tokens.read(&forged).expect("a token").user(), "alice");
    assert_eq!(identify(&tokens, &forged, &alice, at(0)), None);
    for none in ["", "a", "abc.7", "AAAA", "\u{e4}", &"A".repeat(74)] {
        assert!(tokens.read(none).is_none(), "{none}");
    }
}

#[test]
fn a_token_that_is_not_used_ends() {
    let (simple, alice) = (Simple::new(Duration::from_secs(300)), user(b"hash"));
    let sign = |time_ms| simple::sign("alice", &alice, at(time_ms)).expect("a token");
    let start = Instant::now();
    let is_good = |token: &str, after_s: u64| {
        let claim = simple::Claim::read(token).expect("a token");
        let now = start + Duration::from_secs(after_s);
        simple.accepts_at(&claim, &alice, at(after_s * 1_000), now)
    };
    let (used, forgotten) = (sign(0), sign(0));
    assert!(is_good(&used, 200) && is_good(&used, 400) && is_good(&used, 600));
    assert!(!is_good(&forgotten, 600));
    assert!(!is_good(&used, 900) && !is_good(&used, 901));
    assert!(is_good(&sign(900_000), 1_000));
}
