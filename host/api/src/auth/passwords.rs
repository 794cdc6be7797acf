//! Password hashing and verification with bcrypt. A password is hashed before anything leaves this
//! member.
//!
//! bcrypt takes about 0.1 s of CPU time by design. It runs on blocking threads with limited
//! concurrency, so password guessing slows down only other logins.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use instar_env::thread::spawn_blocking;
use tokio::sync::Semaphore;

use crate::backend::RequestError;
use crate::grpc::status::{Code, Status};

/// bcrypt ignores anything beyond this length.
const PASSWORD_BYTES: usize = 72;

/// Hashes and verifies passwords. Shared by the whole server.
pub(crate) struct Passwords {
    cost: u32,
    permits: Arc<Semaphore>,
}

impl Passwords {
    /// At most `concurrency` passwords are hashed at a time (at least one).
    pub(crate) fn new(cost: u32, concurrency: usize) -> Passwords {
        Passwords { cost, permits: Arc::new(Semaphore::new(concurrency.max(1))) }
    }

    /// Rejects a password that is too long, with the message of Go's bcrypt.
    pub(crate) fn check(password: &str) -> Result<(), Status> {
        if password.len() <= PASSWORD_BYTES {
            return Ok(());
        }
        let message = format!("bcrypt: password length exceeds {PASSWORD_BYTES} bytes");
        Err(Status::new(Code::Unknown, message))
    }

    /// Hashes a password into the form that etcd writes to its log: bcrypt's text, in base64.
    pub(crate) async fn hash(&self, password: String) -> Result<String, Status> {
        let cost = self.cost;
        let hashed = self.run(move || bcrypt::hash_with_result(password, cost)).await?;
        let hashed = hashed.map_err(|error| Status::new(Code::Unknown, error.to_string()))?;
        // Go writes version 2a. For passwords of this length, later versions give the same hash.
        Ok(BASE64_STANDARD.encode(hashed.format_for_version(bcrypt::Version::TwoA)))
    }

    /// Whether a password matches a hash. A malformed hash matches nothing.
    pub(crate) async fn verify(&self, password: String, hash: Bytes) -> Result<bool, Status> {
        self.run(move || {
            let hash = std::str::from_utf8(&hash).unwrap_or_default();
            bcrypt::verify(password, hash).unwrap_or(false)
        })
        .await
    }

    /// The permit moves into the blocking task, so it is held until the work ends even if the
    /// client disconnects.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let stopped = || Status::from(RequestError::Stopped);
        let permit = self.permits.clone().acquire_owned().await.map_err(|_| stopped())?;
        let working = spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        working.await.map_err(|_| stopped())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn password_matches_only_its_hash() {
        let passwords = Passwords::new(4, 0);
        for password in ["", "secret", "\u{e4}\0b", &"x".repeat(72)] {
            let encoded = passwords.hash(password.to_owned()).await.expect("a hash");
            let hash = Bytes::from(BASE64_STANDARD.decode(encoded).expect("base64"));
            assert!(hash.starts_with(b"$2a$04$"), "{hash:?}");
            let verify = |guess: &str| passwords.verify(guess.to_owned(), hash.clone());
            assert_eq!(verify(password).await, Ok(true), "{password:?}");
            assert_eq!(verify("other").await, Ok(false), "{password:?}");
        }
        assert_eq!(Passwords::check(&"x".repeat(72)), Ok(()));
        let too_long = Passwords::check(&"x".repeat(73)).expect_err("too long");
        assert_eq!(too_long.message, "bcrypt: password length exceeds 72 bytes");
        assert_eq!(passwords.verify(String::new(), Bytes::new()).await, Ok(false));
    }

    /// An etcd backup can contain hashes from another implementation, with another cost.
    #[tokio::test]
    async fn foreign_hashes_are_verified() {
        let passwords = Passwords::new(5, 1);
        let hash = b"$2a$04$UuTkLRZZ6QofpDOlMz32MuuxEHA43WOemOYHPz6.SjsVsyO1tDU96";
        let verify = |guess: &str| passwords.verify(guess.to_owned(), Bytes::from_static(hash));
        assert_eq!((verify("password").await, verify("Password").await), (Ok(true), Ok(false)));
    }
}
