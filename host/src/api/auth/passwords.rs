//! Passwords: hashed with bcrypt before anything leaves this member, and compared with hashes.
//!
//! That takes a tenth of a second of a processor, as it is meant to. So it runs on threads that may take their time, and on
//! few at once: whoever guesses passwords slows down others who log in, and nobody else.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::api::backend::RequestError;
use crate::api::grpc::status::{Code, Status};

/// bcrypt looks at no more of a password.
const PASSWORD_BYTES: usize = 72;

/// The right to hash, of the whole server.
pub(crate) struct Passwords {
    cost: u32,
    turns: Arc<Semaphore>,
}

impl Passwords {
    /// `at_once` passwords are hashed at the same time, one at least.
    pub(crate) fn new(cost: u32, at_once: usize) -> Passwords {
        Passwords { cost, turns: Arc::new(Semaphore::new(at_once.max(1))) }
    }

    /// Refuses a password that is too long, in the words of Go's bcrypt.
    pub(crate) fn check(password: &str) -> Result<(), Status> {
        if password.len() <= PASSWORD_BYTES {
            return Ok(());
        }
        let message = format!("bcrypt: password length exceeds {PASSWORD_BYTES} bytes");
        Err(Status::new(Code::Unknown, message))
    }

    /// The hash of a password as etcd has it in its log: bcrypt's text, and that in base64.
    pub(crate) async fn hash(&self, password: String) -> Result<String, Status> {
        let cost = self.cost;
        let hashed = self.run(move || bcrypt::hash_with_result(password, cost)).await?;
        let hashed = hashed.map_err(|error| Status::new(Code::Unknown, error.to_string()))?;
        // The version that Go writes, whose hashes of such passwords are those of the later ones.
        Ok(BASE64_STANDARD.encode(hashed.format_for_version(bcrypt::Version::TwoA)))
    }

    /// Whether a password is the one of a hash. What is no hash has none.
    pub(crate) async fn is_right(&self, password: String, hash: Bytes) -> Result<bool, Status> {
        self.run(move || {
            let hash = std::str::from_utf8(&hash).unwrap_or_default();
            bcrypt::verify(password, hash).unwrap_or(false)
        })
        .await
    }

    /// The turn goes with the work: that ends when it ends, also if its client has gone away.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let stopped = || Status::from(RequestError::Stopped);
        let turn = self.turns.clone().acquire_owned().await.map_err(|_| stopped())?;
        let working = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            work()
        });
        working.await.map_err(|_| stopped())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn passwords_are_known_by_their_hashes() {
        let passwords = Passwords::new(4, 0);
        for password in ["", "secret", "\u{e4}\0b", &"x".repeat(72)] {
            let encoded = passwords.hash(password.to_owned()).await.expect("a hash");
            let hash = Bytes::from(BASE64_STANDARD.decode(encoded).expect("base64"));
            assert!(hash.starts_with(b"$2a$04$"), "{hash:?}");
            let is_right = |guess: &str| passwords.is_right(guess.to_owned(), hash.clone());
            assert_eq!(is_right(password).await, Ok(true), "{password:?}");
            assert_eq!(is_right("other").await, Ok(false), "{password:?}");
        }
        assert_eq!(Passwords::check(&"x".repeat(72)), Ok(()));
        let too_long = Passwords::check(&"x".repeat(73)).expect_err("it is too long");
        assert_eq!(too_long.message, "bcrypt: password length exceeds 72 bytes");
        assert_eq!(passwords.is_right(String::new(), Bytes::new()).await, Ok(false));
    }

    /// What a backup of etcd's may bring: hashes of another program, and of another cost.
    #[tokio::test]
    async fn hashes_of_others_are_known() {
        let passwords = Passwords::new(5, 1);
        let hash = b"$2a$04$UuTkLRZZ6QofpDOlMz32MuuxEHA43WOemOYHPz6.SjsVsyO1tDU96";
        let is_right = |guess: &str| passwords.is_right(guess.to_owned(), Bytes::from_static(hash));
        assert_eq!((is_right("password").await, is_right("Password").await), (Ok(true), Ok(false)));
    }
}
