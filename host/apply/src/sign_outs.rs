//! The tokens that their users have ended by signing out.
//!
//! Invariant: a token stays in its user's row until it has expired on every member.

use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables};
use prost::Message;
use proto::instar::log as pb;

use crate::command::{Failed, INVALID_ARGUMENT, RESOURCE_EXHAUSTED, reject};
use crate::host_table;
use crate::limits::ENDED_TOKENS;
use crate::module::request_ids::fingerprint;

/// The key of the count, and the first byte of each user's key.
const SIGN_OUTS: [u8; 1] = [34];

/// Changes with every sign-out.
pub fn sign_out_count(tables: &impl Tables) -> Result<u64, StorageError> {
    Ok(host_table::row::<pb::SignOutCount>(tables, &SIGN_OUTS)?.map_or(0, |row| row.count))
}

pub fn ended_tokens(tables: &impl Tables, user: &str) -> Result<Vec<pb::EndedToken>, StorageError> {
    Ok(host_table::row::<pb::EndedTokens>(tables, &key(user))?.unwrap_or_default().tokens)
}

pub(crate) fn execute(command: pb::SignOut, overlay: &mut Overlay) -> Result<(), Failed> {
    let token =
        command.token.ok_or_else(|| reject(INVALID_ARGUMENT, "a sign-out needs a token"))?;
    let mut tokens = ended_tokens(overlay, &command.user)?;
    tokens.retain(|ended| ended.expired_ms > command.time_ms && ended.id != token.id);
    if tokens.len() >= ENDED_TOKENS {
        let message =
            "this user has signed out too often; change the password to end all its tokens";
        return Err(reject(RESOURCE_EXHAUSTED, message).into());
    }
    tokens.push(token);
    overlay.put(HOST_TABLE, &key(&command.user), &pb::EndedTokens { tokens }.encode_to_vec())?;
    let count = pb::SignOutCount { count: sign_out_count(overlay)? + 1 };
    Ok(overlay.put(HOST_TABLE, &SIGN_OUTS, &count.encode_to_vec())?)
}

fn key(user: &str) -> Vec<u8> {
    [&SIGN_OUTS[..], &fingerprint(&[user.as_bytes()])].concat()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use instar_storage::host_table::with_host_tables;
    use instar_storage::{State, in_memory};

    use super::*;

    #[test]
    fn ended_tokens_are_kept_until_they_expire() {
        let state = State::open(Path::new(""), &in_memory(), &with_host_tables(&[])).unwrap();
        let mut overlay = state.overlay();
        let mut sign_out = |user: &str, id: usize, time_ms: u64| {
            let id = id.to_be_bytes().to_vec().into();
            let token = Some(pb::EndedToken { id, expired_ms: time_ms + 100 });
            let command = pb::SignOut { user: user.to_owned(), token, time_ms };
            let is_ended = execute(command, &mut overlay).is_ok();
            is_ended.then(|| ended_tokens(&overlay, user).unwrap().len())
        };
        for id in 1..=ENDED_TOKENS {
            assert_eq!(sign_out("alice", id, 0), Some(id));
        }
        assert_eq!(sign_out("alice", 0, 99), None, "no token is forgotten to make room");
        assert_eq!(sign_out("bob", 0, 99), Some(1));
        assert_eq!(sign_out("bob", 0, 99), Some(1), "the same token again");
        assert_eq!(sign_out("alice", 0, 100), Some(1));
        assert_eq!(sign_out_count(&overlay).unwrap(), ENDED_TOKENS as u64 + 3);
    }
}
