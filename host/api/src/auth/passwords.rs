//! Password hashing and verification with bcrypt. A password is hashed before anything leaves this
//! member.
//!
//! bcrypt takes about 0.1 s of CPU time by design, so it must run on a blocking thread.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use crate::grpc::status::{Code, Status};

/// bcrypt ignores anything beyond this length.
const PASSWORD_BYTES: usize = 72;

/// Rejects a password that is too long, with the message of Go's bcrypt.
pub(crate) fn check(password: &str) -> Result<(), Status> {
    if password.len() <= PASSWORD_BYTES {
        return Ok(());
    }
    let message = format!("bcrypt: password length exceeds {PASSWORD_BYTES} bytes");
    Err(Status::new(Code::Unknown, message))
}

/// Hashes a password into the form that etcd writes to its log: bcrypt's text, in base64.
pub(crate) fn hash(password: &str, cost: u32) -> Result<String, Status> {
    let hashed = bcrypt::hash_with_result(password, cost)
        .map_err(|error| Status::new(Code::Unknown, error.to_string()))?;
    // Go writes version 2a. For passwords of this length, later versions give the same hash.
    Ok(BASE64_STANDARD.encode(hashed.format_for_version(bcrypt::Version::TwoA)))
}

/// Whether a password matches a hash. A malformed hash matches nothing.
pub(crate) fn verify(password: &str, hash: &[u8]) -> bool {
    bcrypt::verify(password, str::from_utf8(hash).unwrap_or_default()).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_matches_only_its_hash() {
        for password in ["", "secret", "\u{e4}\0b", &"x".repeat(72)] {
            let hash = BASE64_STANDARD.decode(hash(password, 4).expect("a hash")).expect("base64");
            assert!(hash.starts_with(b"$2a$04$"), "{hash:?}");
            assert!(verify(password, &hash) && !verify("other", &hash), "{password:?}");
        }
        assert_eq!(check(&"x".repeat(72)), Ok(()));
        let too_long = check(&"x".repeat(73)).expect_err("too long");
        assert_eq!(too_long.message, "bcrypt: password length exceeds 72 bytes");
        assert!(!verify("", b""));
    }

    /// An etcd backup can contain hashes from another implementation.
    #[test]
    fn foreign_hashes_are_verified() {
        let hash = b"$2a$04$UuTkLRZZ6QofpDOlMz32MuuxEHA43WOemOYHPz6.SjsVsyO1tDU96";
        assert!(verify("password", hash) && !verify("Password", hash));
    }
}
