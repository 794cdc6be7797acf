//! Tests of reading objects.

use instar_kubernetes::testing::{ENCRYPTED, POD, deletion_timestamp, field, label, object};
use serde_json::{Value, json};

use super::*;

fn read(value: &[u8]) -> Value {
    serde_json::from_slice(&Object::read_as_json(value).unwrap()).unwrap()
}

#[test]
fn protobuf_and_json_have_the_same_form() {
    let owner = [field(1, "Job"), field(3, "j"), field(4, "u0"), field(5, "batch/v1"), vec![48, 1]];
    let metadata = [
        field(1, "web"),
        field(3, "shop"),
        vec![56, 2],
        field(8, [8, 1]),
        deletion_timestamp(),
        label("app", ""),
        field(12, [field(1, "note"), field(2, b"\x08\xff\x01")].concat()),
        field(13, owner.concat()),
        field(14, "a/b"),
        field(17, "managed"),
    ];
    let protobuf = read(&object("Pod", &[field(1, metadata.concat()), field(2, "spec")].concat()));
    let json = json!({"apiVersion": "v1", "kind": "Pod", "spec": {}, "metadata": {
        "name": "web", "namespace": "shop", "generation": 2, "managedFields": [{}],
        "creationTimestamp": "1970-01-01T00:00:01Z", "deletionTimestamp": "1970-01-01T00:01:01Z",
        "labels": {"app": ""}, "annotations": {"note": "\u{8}\u{fffd}\u{1}"}, "finalizers": ["a/b"],
        "ownerReferences": [
            {"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": "u0", "controller": true},
        ],
    }});
    assert_eq!(protobuf, read(json.to_string().as_bytes()));
    for (object, names) in [(&protobuf, &FIELDS[..]), (&protobuf["metadata"], &METADATA_FIELDS)] {
        assert_eq!(object.as_object().unwrap().len(), names.len());
        assert!(names.iter().all(|name| object.get(name).is_some()), "{object}");
    }
}

#[test]
fn a_real_object_is_read() {
    let Object { kind, metadata, .. } = Object::read(POD).unwrap();
    assert_eq!([kind, metadata.namespace, metadata.name], ["Pod", "default", "web"]);
    assert_eq!((&*metadata.labels["app"], metadata.deletion_timestamp), ("web", None));
}

#[test]
fn any_time_of_deletion_is_read() {
    let (negative, large) = ([&[8], &[0xff; 9][..], &[1]], [&[8], &[0xff; 7][..], &[1]]);
    for seconds in [negative.concat(), large.concat()] {
        let pod = object("Pod", &field(1, field(9, seconds)));
        assert!(Object::read(&pod).unwrap().is_terminating());
    }
}

#[test]
fn other_values_are_unreadable() {
    assert_eq!(Object::read(ENCRYPTED).err(), Some(Unreadable::Encrypted));
    let with_metadata = |metadata: &[u8]| object("Pod", &field(1, metadata));
    for value in [
        &b""[..],
        b"k8s\0",
        b"\xd9\xd9\xf7\xa0",
        b"{}",
        br#"["v1","Pod",{}]"#,
        br#"{"apiVersion":"v1","kind":"Pod","metadata":{"labels":{"a":1}}}"#,
        br#"{"apiVersion":"v1","kind":"Pod","metadata":{"labels":{"a":"b"},"labels":{}}}"#,
        &object("Pod", b""),
        &with_metadata(b"\xff"),
        &with_metadata(&field(11, b"\xff")),
        &with_metadata(&[field(1, "a"), field(1, "b")].concat()),
    ] {
        assert_eq!(Object::read(value).err(), Some(Unreadable::Malformed), "{value:?}");
    }
}

#[test]
fn damaged_objects_cause_no_panic() {
    let whole = read(POD);
    for at in 0..POD.len() {
        // Only empty fields of the envelope follow the object.
        assert!(Object::read(&POD[..at]).is_err() || read(&POD[..at]) == whole, "at byte {at}");
        for bits in [0x01, 0x82, 0xff] {
            let mut damaged = POD.to_vec();
            damaged[at] ^= bits;
            assert!(Object::read(&damaged).is_err() || declared_bytes(&damaged).is_some());
        }
    }
}

#[test]
fn null_is_an_empty_map_or_list() {
    let with = |metadata: Value| {
        read(
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata}).to_string().as_bytes(),
        )
    };
    let nulls =
        json!({"labels": null, "annotations": null, "ownerReferences": null, "finalizers": null});
    assert_eq!(with(nulls), with(json!({})));
}
