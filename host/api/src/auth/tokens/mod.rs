//! Auth tokens: issued to a user who presents a password, and checked on later calls.
//!
//! - A token names its user before it is verified. The host can therefore look the user up in the
//!   state machine first, and verify the token against that record.
//! - Tokens and keys never appear in logs or errors.

mod jwt;
mod last_used;
mod simple;

use instar_apply::TokenKey;
use instar_config::{AuthConfig, AuthToken};
use proto::instar::kv::{AuthUser, Identity};

use self::jwt::Jwt;
pub use self::jwt::JwtError;
use self::simple::Simple;
use crate::grpc::status::{Code, Status};

/// The token provider that `--auth-token` selects.
pub(crate) enum Tokens {
    Simple(Simple),
    Jwt(Box<Jwt>),
    /// Issues no tokens and accepts none.
    None,
}

/// Why the configured token provider cannot be used. Each message starts with etcd's text.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error(transparent)]
    Jwt(#[from] JwtError),
}

/// Checks that the configured token keys can be loaded.
///
/// # Errors
/// As [`Tokens::new`].
pub fn check(config: &AuthConfig) -> Result<(), TokenError> {
    Tokens::new(config).map(drop)
}

/// The contents of a token, not yet checked against the user's record.
pub(crate) enum Claim {
    Simple(simple::Claim),
    Jwt(Identity),
}

impl Claim {
    /// The user that the token names.
    pub(crate) fn user(&self) -> &str {
        match self {
            Claim::Simple(claim) => &claim.user,
            Claim::Jwt(identity) => &identity.user,
        }
    }
}

/// This member's view of the cluster's signing key and clock.
#[derive(Clone, Copy)]
pub(crate) struct Cluster {
    pub(crate) key: Option<TokenKey>,
    pub(crate) time_ms: u64,
}

impl Tokens {
    /// # Errors
    /// A key is missing or does not fit the sign method.
    pub(crate) fn new(config: &AuthConfig) -> Result<Tokens, TokenError> {
        Ok(match &config.token {
            AuthToken::Simple => Tokens::Simple(Simple::new(config.token_ttl)),
            AuthToken::Jwt(config) => Tokens::Jwt(Box::new(Jwt::new(config)?)),
            AuthToken::None => Tokens::None,
        })
    }

    /// Whether tokens are signed with the cluster's key.
    pub(crate) fn need_key(&self) -> bool {
        matches!(self, Tokens::Simple(_))
    }

    /// Parses a token. Returns `None` if it is not of this provider. Simple tokens are verified
    /// later, by `identify`.
    pub(crate) fn read(&self, token: &str) -> Option<Claim> {
        match self {
            Tokens::Simple(_) => simple::Claim::read(token).map(Claim::Simple),
            Tokens::Jwt(jwt) => jwt.verify(token).map(Claim::Jwt),
            Tokens::None => None,
        }
    }

    /// Returns the identity that a token proves, or `None` if the token is invalid or expired.
    /// `user` is the state machine's record of the user that the token names.
    pub(crate) fn identify(
        &self,
        claim: Claim,
        user: &AuthUser,
        cluster: Cluster,
    ) -> Option<Identity> {
        match (self, claim) {
            (Tokens::Simple(simple), Claim::Simple(claim)) => {
                let is_valid = user.exists && simple.accepts(&claim, user, cluster);
                is_valid.then_some(Identity { user: claim.user, auth_revision: user.auth_revision })
            }
            (Tokens::Jwt(_), Claim::Jwt(identity)) => Some(identity),
            _ => None,
        }
    }

    /// Issues a token to a client that has presented the password of `user`.
    ///
    /// # Errors
    /// This member cannot issue tokens.
    pub(crate) fn assign(
        &self,
        name: &str,
        user: &AuthUser,
        cluster: Cluster,
    ) -> Result<String, Status> {
        match self {
            Tokens::Simple(_) => {
                let message = "instar: the token signing key is not available yet; retry";
                let token = simple::sign(name, user, cluster);
                token.ok_or_else(|| Status::new(Code::Unavailable, message))
            }
            Tokens::Jwt(jwt) => {
                let message = "auth: token signing attempted with verify-only key";
                let token = jwt.sign(name, user.auth_revision);
                token.ok_or_else(|| Status::new(Code::Unknown, message))
            }
            Tokens::None => Err(Status::wrong_password()),
        }
    }
}

#[cfg(test)]
mod tests;
