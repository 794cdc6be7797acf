//! Auth tokens: issued to a user who presents a password, and checked on later calls.
//!
//! - A token names its user before it is verified. The host can therefore look the user up in the
//!   state machine first, and verify the token against that record.
//! - Tokens and keys never appear in logs or errors.

mod claim;
mod jwt;
mod last_used;
mod simple;

use instar_config::{AuthConfig, AuthToken};
use proto::instar::kv::{AuthUser, Identity};

use self::claim::Proof;
pub(crate) use self::claim::{Claim, Cluster, Login};
use self::jwt::Jwt;
pub use self::jwt::JwtError;
pub(crate) use self::last_used::TokenId;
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
            Tokens::Simple(_) => simple::read(token),
            Tokens::Jwt(jwt) => jwt.verify(token),
            Tokens::None => None,
        }
    }

    /// Returns the identity that a token proves, or `None` if the token is invalid or expired.
    /// `user` is the state machine's record of the user that the token names.
    pub(crate) fn identify(
        &self,
        claim: &Claim,
        user: &AuthUser,
        cluster: Cluster,
    ) -> Option<Identity> {
        let auth_revision = match (self, &claim.proof) {
            (Tokens::Simple(simple), Proof::Simple(proof)) => {
                let is_valid = user.exists && simple.accepts(claim, proof, user, cluster);
                is_valid.then_some(user.auth_revision)
            }
            (Tokens::Jwt(_), Proof::Jwt(proof)) => proof.auth_revision_for(user),
            _ => None,
        };
        Some(Identity { user: claim.user.clone(), auth_revision: auth_revision? })
    }

    /// Issues a token.
    ///
    /// # Errors
    /// This member cannot issue tokens.
    pub(crate) fn assign(&self, login: Login<'_>, cluster: Cluster) -> Result<String, Status> {
        match self {
            Tokens::Simple(simple) => {
                let message = "instar: the token signing key is not available yet; retry";
                let token = simple.sign(login, cluster);
                token.ok_or_else(|| Status::new(Code::Unavailable, message))
            }
            Tokens::Jwt(jwt) => {
                let message = "auth: token signing attempted with verify-only key";
                let token = jwt.sign(login);
                token.ok_or_else(|| Status::new(Code::Unknown, message))
            }
            Tokens::None => Err(Status::wrong_password()),
        }
    }
}

#[cfg(test)]
mod tests;
