//! Tests of the identity and expiry of simple tokens.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use instar_apply::TokenKey;
use instar_raft::clock::ClockReading;

use super::*;

const KEY: TokenKey = [7; 32];

fn at(time_ms: u64) -> Cluster {
    Cluster { key: Some(KEY), clock: ClockReading { time_ms, since_term: 2 }, term: 3 }
}

fn user(hash: &'static [u8]) -> AuthUser {
    let (auth_revision, password_hash) = (5, hash.into());
    AuthUser { enabled: true, auth_revision, exists: true, password_hash, ..AuthUser::default() }
}

fn login<'a>(name: &'a str, user: &'a AuthUser) -> Login<'a> {
    Login { name, user, may_sign_out: false }
}

fn simple() -> Tokens {
    Tokens::Simple(Simple::new(Duration::from_secs(300)))
}

/// The user that a token identifies, given this user record.
fn identify(tokens: &Tokens, token: &str, user: &AuthUser, cluster: Cluster) -> Option<String> {
    let identity = tokens.identify(&tokens.read(token)?, user, cluster)?;
    assert_eq!(identity.auth_revision, user.auth_revision);
    Some(identity.user)
}

#[test]
fn token_is_valid_on_every_member() {
    let alice = user(b"hash");
    let token = simple().assign(login("alice", &alice), at(1_000)).expect("a token");
    assert!(token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)));
    // Another member, which has never seen the token and whose clock is slightly behind.
    let other = simple();
    assert_eq!(other.read(&token).expect("a token").user, "alice");
    assert_eq!(identify(&other, &token, &alice, at(900)).as_deref(), Some("alice"));
    assert!(simple().assign(login("alice", &alice), Cluster { key: None, ..at(0) }).is_err());
}

#[test]
fn password_change_or_user_deletion_invalidates_token() {
    let (tokens, alice) = (simple(), user(b"hash"));
    let token = tokens.assign(login("alice", &alice), at(0)).expect("a token");
    assert!(identify(&tokens, &token, &alice, at(0)).is_some());
    assert_eq!(identify(&tokens, &token, &user(b"other"), at(0)), None);
    assert_eq!(
        identify(&tokens, &token, &AuthUser { exists: false, ..alice.clone() }, at(0)),
        None
    );
    assert!(
        identify(&tokens, &token, &alice, at(0)).is_some(),
        "a rejection must not invalidate the token"
    );
}

#[test]
fn forged_tokens_are_rejected() {
    let (tokens, alice) = (simple(), user(b"hash"));
    let token = tokens.assign(login("alice", &alice), at(0)).expect("a token");
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(&token).expect("its bytes");
    // Flip a bit in each byte of the time, the nonce, the name and the signature.
    for place in 0..bytes.len() {
        let mut forged = bytes.clone();
        forged[place] ^= 1;
        let forged = BASE64_URL_SAFE_NO_PAD.encode(forged);
        assert_eq!(identify(&tokens, &forged, &alice, at(0)), None, "byte {place}");
    }
    // Another cluster's key.
    let elsewhere = Cluster { key: Some([8; 32]), ..at(0) };
    assert_eq!(identify(&tokens, &token, &alice, elsewhere), None);
    assert_eq!(identify(&tokens, &token, &alice, Cluster { key: None, ..at(0) }), None);
    // Bytes cannot move from the start of the hash to the end of the name.
    let token = tokens.assign(login("al", &user(b"icehash")), at(0)).expect("a token");
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(token).expect("its bytes");
    let (payload, mac) = bytes.split_at(bytes.len() - 32);
    let forged = BASE64_URL_SAFE_NO_PAD.encode([payload, b"ice", mac].concat());
    assert_eq!(tokens.read(&forged).expect("a token").user, "alice");
    assert_eq!(identify(&tokens, &forged, &alice, at(0)), None);
    for none in ["", "a", "abc.7", "AAAA", "\u{e4}", &"A".repeat(74)] {
        assert!(tokens.read(none).is_none(), "{none}");
    }
}

#[test]
fn unused_token_expires() {
    let (simple, alice) = (Simple::new(Duration::from_secs(300)), user(b"hash"));
    let sign = |time_ms| simple.sign(login("alice", &alice), at(time_ms)).expect("a token");
    let start = Instant::now();
    let is_valid = |token: &str, after_s: u64| {
        let claim = simple::read(token).expect("a token");
        let Proof::Simple(proof) = &claim.proof else { panic!("not a simple token") };
        let now = start + Duration::from_secs(after_s);
        simple.accepts_at(&claim, proof, &alice, at(after_s * 1_000), now)
    };
    let (used, forgotten) = (sign(0), sign(0));
    assert!(is_valid(&used, 200) && is_valid(&used, 400) && is_valid(&used, 600));
    assert!(!is_valid(&forgotten, 600));
    assert!(!is_valid(&used, 900) && !is_valid(&used, 901));
    assert!(is_valid(&sign(900_000), 1_000));
}

#[test]
fn expired_token_stays_expired_after_restarts() {
    let alice = user(b"hash");
    let token = simple().assign(login("alice", &alice), at(0)).expect("a token");
    let since = |since_term| Cluster { clock: ClockReading { time_ms: 0, since_term }, ..at(0) };
    assert!(identify(&simple(), &token, &alice, since(3)).is_some());
    assert_eq!(identify(&simple(), &token, &alice, since(4)), None, "all members have restarted");
    let longer = Tokens::Simple(Simple::new(Duration::from_secs(3_000)));
    assert_eq!(identify(&longer, &token, &alice, at(300_000)), None);
}

#[test]
fn token_says_whether_its_client_may_sign_out() {
    let (tokens, alice) = (simple(), user(b"hash"));
    for may_sign_out in [false, true].repeat(20) {
        let token = tokens.assign(Login { may_sign_out, ..login("alice", &alice) }, at(0));
        assert_eq!(
            tokens.read(&token.expect("a token")).expect("valid").may_sign_out,
            may_sign_out
        );
    }
}
