//! What users are given who have shown their password, and how they are known by it later.
//!
//! - A token says whose it is before anybody knows whether that is true: so the machine can be asked about that user
//!   first, and what it says decides.
//! - No token and no key is ever logged, nor part of an error.

mod jwt;
mod last_used;
mod simple;

use std::path::PathBuf;

use proto::instar::kv::{AuthUser, Identity};

use self::jwt::Jwt;
pub use self::jwt::JwtError;
use instar_config::{AuthConfig, AuthToken};

use self::simple::Simple;
use crate::api::grpc::status::{Code, Status};
use crate::apply::TokenKey;

/// The tokens of one kind.
pub(crate) enum Tokens {
    Simple(Simple),
    Jwt(Box<Jwt>),
    /// Nobody is given any, and none is right.
    None,
}

/// Why tokens cannot be given out as the operator wants it. The first words are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("auth: invalid auth options in --auth-token: {path} cannot be read: {error}")]
    File { path: PathBuf, error: std::io::Error },
    #[error(transparent)]
    Jwt(#[from] JwtError),
}

/// Finds out whether there are keys for the tokens that the operator wants.
///
/// # Errors
/// As [`Tokens::new`].
pub fn check(config: &AuthConfig) -> Result<(), TokenError> {
    Tokens::new(config).map(drop)
}

/// What a token says, true or not.
pub(crate) enum Claim {
    Simple(simple::Claim),
    Jwt(Identity),
}

impl Claim {
    /// Whose token it claims to be.
    pub(crate) fn user(&self) -> &str {
        match self {
            Claim::Simple(claim) => &claim.user,
            Claim::Jwt(identity) => &identity.user,
        }
    }
}

/// The cluster's part in a token, as this member knows it.
#[derive(Clone, Copy)]
pub(crate) struct Cluster {
    pub(crate) key: Option<TokenKey>,
    pub(crate) time_ms: u64,
}

impl Tokens {
    /// # Errors
    /// Keys that are not there, or do not go with the method.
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

    /// Reads a token; none if it is not one of these. Whether a simple one is right is for `identify` to say.
    pub(crate) fn read(&self, token: &str) -> Option<Claim> {
        match self {
            Tokens::Simple(_) => simple::Claim::read(token).map(Claim::Simple),
            Tokens::Jwt(jwt) => jwt.verify(token).map(Claim::Jwt),
            Tokens::None => None,
        }
    }

    /// Who shows a token; none if that user was never given it, or it is over. `user` is what the machine knows of whom
    /// it names.
    pub(crate) fn identify(
        &self,
        claim: Claim,
        user: &AuthUser,
        cluster: Cluster,
    ) -> Option<Identity> {
        match (self, claim) {
            (Tokens::Simple(simple), Claim::Simple(claim)) => {
                let is_right = user.exists && simple.accepts(&claim, user, cluster);
                is_right.then_some(Identity { user: claim.user, auth_revision: user.auth_revision })
            }
            (Tokens::Jwt(_), Claim::Jwt(identity)) => Some(identity),
            _ => None,
        }
    }

    /// A token for someone who has shown the password of `user`.
    ///
    /// # Errors
    /// This member gives out none.
    pub(crate) fn assign(
        &self,
        name: &str,
        user: &AuthUser,
        cluster: Cluster,
    ) -> Result<String, Status> {
        match self {
            Tokens::Simple(_) => {
                let message = "instar: there is no key yet to sign tokens with, try again";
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
