//! What both kinds of token are made from, and what they say.

use std::time::Duration;

use instar_apply::TokenKey;
use instar_raft::clock::ClockReading;
use proto::instar::kv::AuthUser;

use super::last_used::TokenId;

/// The contents of a token, not yet checked against the user's record.
pub(crate) struct Claim {
    pub(crate) user: String,
    pub(crate) id: TokenId,
    /// The longest time for which members accept the token if it is not used again.
    pub(crate) lifetime: Duration,
    pub(crate) may_sign_out: bool,
    pub(super) proof: Proof,
}

pub(super) enum Proof {
    Simple(SimpleProof),
    Jwt(JwtProof),
}

/// What verifies a simple token.
pub(super) struct SimpleProof {
    pub(super) issued_ms: u64,
    pub(super) term: u64,
    /// Everything except the MAC.
    pub(super) payload: Vec<u8>,
    pub(super) mac: [u8; 32],
}

/// What remains to be checked of a JWT whose signature and times are valid.
pub(super) struct JwtProof {
    pub(super) auth_revision: u64,
    pub(super) password: Option<String>,
}

/// A client that has presented the password of a user.
#[derive(Clone, Copy)]
pub(crate) struct Login<'a> {
    pub(crate) name: &'a str,
    pub(crate) user: &'a AuthUser,
    /// Whether the client has announced that it may end the token by signing out.
    pub(crate) may_sign_out: bool,
}

/// This member's view of the cluster's signing key, clock and Raft term.
#[derive(Clone, Copy)]
pub(crate) struct Cluster {
    pub(crate) key: Option<TokenKey>,
    pub(crate) clock: ClockReading,
    pub(crate) term: u64,
}
