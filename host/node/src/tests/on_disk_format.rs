//! Tests that the rows and digests that the host writes match their specification byte for byte.
//! docs/on-disk-format.md says where each is specified.

use std::ops::ControlFlow;

use instar_apply::command::CommandContext;
use instar_apply::entries::advance;
use instar_apply::host_commands::execute;
use instar_apply::module::commands::write_rows;
use instar_config::Environment;
use instar_raft::types::{Entry, LeaderId, LogId};
use instar_runtime::{Description, Outcome, Rejection};
use instar_storage::AppliedState;
use instar_storage::host_table::HOST_TABLE;
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;
use xxhash_rust::xxh3::xxh3_128;

use super::*;

/// A state with only the host table.
fn state(directory: &Path) -> State {
    State::open(directory, &files(), &with_host_tables(&[])).expect("a state")
}

/// The commands that upload a module in two chunks and activate it.
fn module_commands(component: [u8; 32]) -> Vec<Kind> {
    let digest = Bytes::copy_from_slice(&component);
    let chunk = |offset, data: &'static str| {
        let (digest, data) = (digest.clone(), data.into());
        Kind::PutChunk(pb::PutChunk { digest, size_bytes: 3, offset, data, for_module: true })
    };
    let ready = pb::Ready { digest: digest.clone(), member_id: 0xa1, ..pb::Ready::default() };
    let (name, prefixes) = ("guard".to_owned(), Vec::new());
    vec![
        chunk(0, "ab"),
        chunk(2, "c"),
        Kind::Ready(ready),
        Kind::ActivateModule(pb::ActivateModule { name, digest, prefixes, ..Default::default() }),
        Kind::Settle(pb::Settle { environment: "e".to_owned(), ..pb::Settle::default() }),
    ]
}

#[test]
fn host_table_rows_match_the_documented_format() {
    let directory = tempfile::tempdir().expect("a directory");
    let state = state(directory.path());
    let mut overlay = state.overlay();
    let (name, version) = ("kv".to_owned(), "1".to_owned());
    let description = Description { name, version, schema_version: 1, tables: Vec::new() };
    let context = CommandContext {
        active: [1; 32],
        description: &description,
        voters: Vec::new(),
        environments: vec!["e".to_owned()],
    };
    let component = [0xc0; 32];
    for kind in module_commands(component) {
        let done = execute(Some(kind), &mut overlay, &context).expect("a read");
        done.expect("the command is accepted");
    }
    let own = (Bytes::from_static(b"key"), Some(Bytes::from_static(b"value")));
    write_rows(&mut overlay, &instar_apply::row_prefix("guard"), [own]).expect("a table");

    assert_eq!(HOST_TABLE, 4_294_901_760);
    let (mut keys, mut chunks) = (Vec::new(), Vec::new());
    overlay
        .scan(HOST_TABLE, b"", b"", false, &mut |key, value| {
            keys.push(key.to_vec());
            if key[0] == 2 {
                chunks.push(value.to_vec());
            }
            ControlFlow::Continue(())
        })
        .expect("a scan");
    let expected = [
        vec![0],
        [&[1], &component[..]].concat(),
        [&[2], &component[..], &[0, 0, 0, 0]].concat(),
        [&[2], &component[..], &[0, 0, 0, 1]].concat(),
        [&[3], &component[..], &[0, 0, 0, 0, 0, 0, 0, 0xa1]].concat(),
        b"\x10guard".to_vec(),
        b"\x11guard\0key".to_vec(),
    ];
    assert_eq!(keys, expected);
    assert_eq!(chunks, [b"ab".to_vec(), b"c".to_vec()]);
}

#[test]
fn digest_chain_matches_the_documented_format() {
    check_chain(Environment::V3, &[&9_u32.to_le_bytes(), b"no"]);
    check_chain(Environment::V6, &[&9_u32.to_le_bytes()]);
}

/// `hashed` lists the fields that the digest covers for a rejection with code 9 and the text "no".
fn check_chain(environment: Environment, hashed: &[&[u8]]) {
    let directory = tempfile::tempdir().expect("a directory");
    let state = state(directory.path());
    let mut overlay = state.overlay();
    overlay.put(HOST_TABLE, b"k", b"value").expect("a table");
    overlay.delete(HOST_TABLE, b"gone").expect("a table");
    let accepted =
        Outcome::from_host(Ok(Bytes::from_static(b"body")), &mut overlay, 5, environment);
    let rejection = Rejection { code: 9, message: "no".to_owned() };
    let rejected = Outcome::from_host(Err(rejection), &mut overlay, 5, environment);
    // The second entry is not a command.
    let entries = [6, 7, 8].map(|index| Entry {
        log_id: LogId { leader_id: LeaderId { term: 1, node_id: 2 }, index },
        payload: EntryPayload::Blank,
    });
    let command = |index| instar_runtime::Entry { index, time_ms: 0, command: Bytes::new() };
    let mut applied_state = AppliedState::default();
    advance(&mut applied_state, &entries, &[command(6), command(8)], &[accepted, rejected]);

    let sum = |parts: &[&[u8]]| xxh3_128(&parts.concat()).to_le_bytes();
    let field = |bytes: &[u8]| [&(bytes.len() as u64).to_le_bytes(), bytes].concat();
    let writes = sum(&[
        b"\x01\0\0\xff\xff\x01\0\0\0\x05\0\0\0kvalue",
        b"\x02\0\0\xff\xff\x04\0\0\0\0\0\0\0gone",
    ]);
    let revision = field(&5_u64.to_le_bytes());
    let accepted = sum(&[&writes, &field(b""), &field(b"body"), &revision]);
    let hashed: Vec<u8> = hashed.iter().flat_map(|bytes| field(bytes)).collect();
    let rejected = sum(&[&sum(&[]), &hashed, &revision]);
    let after_6 = sum(&[&[0; 16], &6_u64.to_le_bytes(), &accepted]);
    let after_8 = sum(&[&after_6, &8_u64.to_le_bytes(), &rejected]);
    assert_eq!(applied_state.encode()[42..58], after_8);
}
