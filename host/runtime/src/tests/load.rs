//! Component validation and the compilation cache.

use std::fs;

use super::requests::put;
use super::{Budgets, Replica, runtime};
use crate::engine::validate::check_limits;
use crate::limits::{COMPONENT_BYTES, COMPONENT_FUNCTIONS};
use crate::loader::Runtime;
use crate::machine::Machine;
use crate::machine::imports::put_varint;
use crate::{BUILT_IN, RuntimeError};

/// The faulty test component, with one string replaced by another of the same length.
fn patched(from: &str, to: &str) -> Vec<u8> {
    assert_eq!(from.len(), to.len());
    let mut bytes = ::hostile::HOSTILE.to_vec();
    let at: Vec<_> =
        (0..bytes.len()).filter(|&i| bytes[i..].starts_with(from.as_bytes())).collect();
    assert!(!at.is_empty());
    for at in at {
        bytes[at..at + to.len()].copy_from_slice(to.as_bytes());
    }
    bytes
}

fn rejection(component: &[u8]) -> RuntimeError {
    runtime().load(component).err().expect("a rejection")
}

#[test]
fn built_in_machine_is_kv() {
    let machine = super::kv();
    assert_eq!(machine.description().name, "kv");
    assert_eq!(machine.description().version, crate::BUILT_IN_VERSION);
    let linked = guest_kv::describe();
    assert_eq!(machine.description().schema_version, linked.schema_version);
    assert_eq!(machine.description().tables.len(), linked.tables.len());
    assert_eq!(machine.digest(), instar_storage::component_digest(BUILT_IN));
}

#[test]
fn invalid_component_is_rejected_with_a_reason() {
    assert!(matches!(rejection(b"no component"), RuntimeError::Invalid(_)));
    let module = b"\0asm\x01\0\0\0";
    assert!(matches!(rejection(module), RuntimeError::Invalid(_)));
    let empty = b"\0asm\x0d\0\x01\0";
    assert!(matches!(rejection(empty), RuntimeError::Export { name: "describe", .. }));
    let huge = vec![0; COMPONENT_BYTES + 1];
    assert!(matches!(rejection(&huge), RuntimeError::TooLarge { .. }));
    let mut cut = ::hostile::HOSTILE.to_vec();
    cut.truncate(cut.len() / 2);
    assert!(matches!(rejection(&cut), RuntimeError::Invalid(_)));
}

/// Wasmtime's own error is a dozen lines long.
#[test]
fn non_component_gets_a_short_error() {
    for (component, reason) in [
        (&b"no component"[..], "not a WebAssembly binary"),
        (b"", "not a WebAssembly binary"),
        (b"\0asm\x01\0\0\0", "it is a core module; convert it with `wasm-tools component new`"),
    ] {
        let expected = format!("invalid component: {reason}");
        assert_eq!(rejection(component).to_string(), expected);
    }
}

/// A section that instantiates the first core module.
const INSTANCE: [u8; 6] = [2, 4, 1, 0, 0, 0];

/// A component that instantiates one core module, which consists of this section only.
fn component_of(section: u8, content: &[u8]) -> Vec<u8> {
    let mut module = b"\0asm\x01\0\0\0".to_vec();
    module.push(section);
    put_varint(&mut module, content.len() as u64);
    module.extend_from_slice(content);
    let mut component = b"\0asm\x0d\0\x01\0\x01".to_vec();
    put_varint(&mut component, module.len() as u64);
    component.extend_from_slice(&module);
    component.extend_from_slice(&INSTANCE);
    component
}

#[test]
fn pool_accepts_whatever_is_within_the_limits() {
    let repeated = |item: &[u8], count: u64| {
        let mut content = Vec::new();
        put_varint(&mut content, count);
        [content, item.repeat(count as usize)].concat()
    };
    let with_size = |start: &[u8], size: u64| {
        let mut content = start.to_vec();
        put_varint(&mut content, size);
        content
    };
    let instances = |count| [component_of(3, &[0]), INSTANCE.repeat(count as usize - 1)].concat();
    let limits: [(&str, u64, &dyn Fn(u64) -> Vec<u8>); 5] = [
        ("globals", 65_536, &|count| component_of(6, &repeated(&[0x7f, 0, 0x41, 0, 0x0b], count))),
        ("core instances", 3, &instances),
        ("tables", 1, &|count| component_of(4, &repeated(&[0x70, 0, 1], count))),
        ("elements", 20_000, &|size| component_of(4, &with_size(&[1, 0x70, 0], size))),
        ("initial memory", 8_192, &|pages| component_of(5, &with_size(&[1, 0], pages))),
    ];
    let check =
        |component: Vec<u8>| check_limits(&component, Some(crate::limits::MACHINE_MEMORY_BYTES));
    for (what, limit, component) in limits {
        assert!(check(component(limit)).is_ok(), "{what}");
        let compiled = rejection(&component(limit));
        assert!(matches!(compiled, RuntimeError::Export { name: "describe", .. }), "{compiled}");
        let refused = check(component(limit + 1)).expect_err(what).to_string();
        assert!(refused.contains(what), "{refused}");
    }
    let functions = |count| check(component_of(3, &repeated(&[0], count)));
    assert!(functions(COMPONENT_FUNCTIONS).is_ok() && functions(COMPONENT_FUNCTIONS + 1).is_err());

    // A member of 0.5.0 without a pool has accepted these, so its data may have them.
    for (what, limit, component) in &limits[..3] {
        let compiled = rejection(&component(limit * 2));
        assert!(matches!(compiled, RuntimeError::Export { .. }), "{what}: {compiled}");
    }
}

#[test]
fn unknown_imports_are_rejected() {
    let foreign = patched("instar:machine/log@3.0.0", "instar:machine/fly@3.0.0");
    match rejection(&foreign) {
        RuntimeError::Import { name } => assert_eq!(name, "instar:machine/fly@3.0.0"),
        other => panic!("{other}"),
    }
    let newer = patched("instar:machine/log@3.0.0", "instar:machine/log@4.0.0");
    match rejection(&newer) {
        RuntimeError::UnsupportedVersion { found } => assert_eq!(found, "instar:machine@4.0.0"),
        other => panic!("{other}"),
    }
    let mixed = patched("instar:machine/log@3.0.0", "instar:machine/log@1.0.0");
    assert!(matches!(rejection(&mixed), RuntimeError::MixedWitVersions));
}

#[test]
fn wit_v1_machine_runs_without_metrics() {
    let before = runtime().load(::machines::KV_WIT_V1).expect("a machine");
    let today = super::kv();
    assert_eq!(before.description().tables, today.description().tables);
    let replica = Replica::new(&before);
    let view = replica.view();
    assert_eq!(before.reader().figures(&view).expect("a response"), []);
    let exported = today.reader().figures(&view).expect("a response");
    assert_eq!(exported[0].name, "etcd_debugging_mvcc_keys_total");
}

/// In early components of WIT version 2, `apply` returns the outcome of a single entry. Members
/// that have one in their data directory must still start.
#[test]
fn single_entry_apply_matches_batched_apply() {
    let before = runtime().load(::machines::ONE_ENTRY_A_CALL).expect("a machine");
    assert_eq!(before.description().tables, super::kv().description().tables);
    let batch = [put(1), put(2), b"no request".to_vec(), put(1)];
    let (mut one, mut other) = (Replica::new(&before), Replica::new(super::kv()));
    assert_eq!(one.apply(&batch), other.apply(&batch));
    assert_eq!(one.revision, 4);
    assert_eq!(one.rows(), other.rows());
}

#[test]
fn sweep_deletes_unused_cache_files() {
    let folder = tempfile::tempdir().expect("a folder");
    let runtime = Runtime::with_budgets(Some(folder.path().to_owned()), Budgets::SMALL);
    let runtime = runtime.expect("an engine");
    let [kept, unused] =
        [::hostile::HOSTILE, BUILT_IN].map(|it| runtime.load(it).expect("a machine").digest());
    let of_another_engine = folder.path().join(format!("{}-engine-1.cwasm", "ab".repeat(32)));
    for name in [&of_another_engine, &folder.path().join("notes.txt")] {
        fs::write(name, "of no use").expect("a file");
    }
    runtime.sweep(|digest| *digest == kept);
    let left: Vec<String> = fs::read_dir(folder.path())
        .expect("a folder")
        .map(|file| file.expect("a file").file_name().into_string().expect("a name"))
        .collect();
    let hex = |digest: [u8; 32]| digest.map(|byte| format!("{byte:02x}")).concat();
    assert_eq!(left.len(), 2, "{left:?}");
    assert!(left.iter().any(|name| name.starts_with(&hex(kept))), "{left:?}");
    assert!(!left.iter().any(|name| name.starts_with(&hex(unused))), "{left:?}");
}

#[test]
fn shared_cache_is_not_swept() {
    let folder = tempfile::tempdir().expect("a folder");
    let of_another_member = folder.path().join(format!("{}-engine-1.cwasm", "ab".repeat(32)));
    fs::write(&of_another_member, "of use to it").expect("a file");
    let runtime = Runtime::new(Some(folder.path().to_owned())).expect("an engine").sharing_cache();
    runtime.sweep(|_| false);
    assert!(of_another_member.exists());
}

#[test]
fn cache_is_reused_and_corrupt_file_is_recompiled() {
    let folder = tempfile::tempdir().expect("a folder");
    let load = || -> Machine {
        let runtime = Runtime::with_budgets(Some(folder.path().join("machine")), Budgets::SMALL);
        let machine = runtime.expect("an engine").load(::hostile::HOSTILE).expect("a machine");
        machine.in_environment(instar_config::Environment::NEWEST)
    };
    let assert_works = |machine: Machine| {
        assert!(Replica::new(&machine).apply(&[b"pkey"])[0].response.is_ok());
    };
    assert_works(load());
    let files: Vec<_> = fs::read_dir(folder.path().join("machine")).expect("a folder").collect();
    assert_eq!(files.len(), 1, "no temporary file is left");
    let path = files[0].as_ref().expect("a file").path();
    let good = fs::read(&path).expect("the file");

    assert_works(load());
    assert_eq!(fs::read(&path).expect("the file"), good, "the cached file was reused");

    let mut damaged = good.clone();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 0x20;
    let foreign = {
        // A valid checksum, but not wasmtime's output.
        let artefact = b"something else";
        let digest = xxhash_rust::xxh3::xxh3_128(artefact).to_le_bytes();
        [&digest[..], artefact].concat()
    };
    for useless in [&damaged[..], &good[..middle], &good[..3], &[], &foreign] {
        fs::write(&path, useless).expect("a file");
        assert_works(load());
        let now = fs::read(&path).expect("the file");
        assert_eq!(now.len(), good.len(), "the component was recompiled");
    }
}

/// `cargo xtask machines` writes this copy, and the end-to-end tests use it.
#[test]
fn separately_built_machine_is_the_built_in_one() {
    assert!(machines::KV_1_0 == crate::BUILT_IN);
    assert_eq!(machines::KV_1_0_VERSION, crate::BUILT_IN_VERSION);
}
