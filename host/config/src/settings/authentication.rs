//! `--auth-token` and related flags, in etcd's syntax (server/auth/store.go, options.go).
//!
//! Key files are only named here. The token provider reads them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::duration::parse_duration;
use super::error::ConfigError;
use super::parse::{FlagValues, Notice, boolean, text, unsigned};

/// etcd's TTL of a simple token, in seconds, if the flag is 0.
const DEFAULT_TTL_S: u64 = 300;
/// The lifetime of a JWT without `ttl=`.
const DEFAULT_JWT_TTL: Duration = Duration::from_secs(5 * 60);
/// bcrypt's valid costs. Outside this range etcd uses the default.
const BCRYPT_COSTS: std::ops::RangeInclusive<u64> = 4..=31;
const DEFAULT_BCRYPT_COST: u32 = 10;

/// The known JWT options. Like etcd, the server ignores others with a warning.
const JWT_OPTIONS: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthConfig {
    pub token: AuthToken,
    /// How long a simple token stays valid after its last use.
    pub token_ttl: Duration,
    pub bcrypt_cost: u32,
    /// `--require-auth`.
    pub is_required: bool,
}

/// The kind of token that `Authenticate` issues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthToken {
    Simple,
    Jwt(JwtConfig),
    /// No tokens: users must authenticate with client certificates.
    None,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtConfig {
    /// The algorithm's name in a JWT header, such as `RS256`.
    pub sign_method: String,
    pub public_key: Option<PathBuf>,
    pub private_key: Option<PathBuf>,
    pub ttl: Duration,
}

impl AuthConfig {
    pub(super) fn read(
        given: &FlagValues,
        notices: &mut Vec<Notice>,
    ) -> Result<AuthConfig, ConfigError> {
        let token = text(given, "auth-token");
        let (kind, options) = split(&token)?;
        let token = match kind {
            "simple" => AuthToken::Simple,
            "jwt" => AuthToken::Jwt(jwt(&options, notices)?),
            "" => AuthToken::None,
            other => {
                return Err(invalid(format!("unknown token type {other:?}; use simple or jwt")));
            }
        };
        let token_ttl = match unsigned(given, "auth-token-ttl") {
            0 => DEFAULT_TTL_S,
            seconds => seconds,
        };
        let cost = unsigned(given, "bcrypt-cost");
        let bcrypt_cost = match u32::try_from(cost) {
            Ok(known) if BCRYPT_COSTS.contains(&cost) => known,
            _ => {
                notices.push(Notice::BcryptCost { given: cost, taken: DEFAULT_BCRYPT_COST });
                DEFAULT_BCRYPT_COST
            }
        };
        let is_required = boolean(given, "require-auth");
        Ok(AuthConfig {
            token,
            token_ttl: Duration::from_secs(token_ttl),
            bcrypt_cost,
            is_required,
        })
    }
}

fn invalid(reason: String) -> ConfigError {
    ConfigError::AuthToken(reason)
}

/// Splits `kind,name=value,…` into the token type and its options.
fn split(text: &str) -> Result<(&str, BTreeMap<&str, &str>), ConfigError> {
    let mut parts = text.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut options = BTreeMap::new();
    for option in parts {
        let pair = option.split_once('=').filter(|(_, value)| !value.contains('='));
        let (name, value) =
            pair.ok_or_else(|| invalid(format!("invalid option {option:?}; write name=value")))?;
        if options.insert(name, value).is_some() {
            return Err(invalid(format!("{name} is given twice")));
        }
    }
    Ok((kind, options))
}

fn jwt(
    options: &BTreeMap<&str, &str>,
    notices: &mut Vec<Notice>,
) -> Result<JwtConfig, ConfigError> {
    let option = |name: &str| options.get(name).copied().filter(|value| !value.is_empty());
    let ttl = match option("ttl") {
        None => DEFAULT_JWT_TTL,
        Some(text) => {
            let nanoseconds =
                parse_duration(text).map_err(|error| invalid(format!("ttl={text}: {error}")))?;
            // A negative TTL means that tokens expire immediately.
            Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(0))
        }
    };
    let sign_method = option("sign-method")
        .ok_or_else(|| invalid("a JWT needs sign-method=, as in sign-method=RS256".to_owned()))?;
    let unknown = options.keys().filter(|name| !JWT_OPTIONS.contains(name));
    notices.extend(unknown.map(|name| Notice::JwtOption { name: (*name).to_owned() }));
    Ok(JwtConfig {
        sign_method: sign_method.to_owned(),
        public_key: option("pub-key").map(PathBuf::from),
        private_key: option("priv-key").map(PathBuf::from),
        ttl,
    })
}
