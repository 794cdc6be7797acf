//! A request body of the JSON gateway, in chunks of the size in the input's first byte.
//!
//! It must be split where serde_json splits it, and a converted request must survive a round trip.

use std::sync::LazyLock;

use bytes::Bytes;
use instar_api::parsers::{Values, decode_json, encode_json};
use prost_reflect::DescriptorPool;
use serde_json::{Deserializer, Value};

use super::Target;
use crate::input::take;

pub const TARGET: Target = Target { name: "json", max_bytes: 512, seeds, check };

/// Between them, these have nested messages, lists, enums and oneofs.
const REQUESTS: [&str; 2] = ["etcdserverpb.TxnRequest", "etcdserverpb.WatchRequest"];

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(proto::DESCRIPTORS).expect("valid descriptors"));

fn seeds() -> Vec<Vec<u8>> {
    let bodies = [
        r#"{"compare":[{"target":"MOD","modRevision":"7"}],"success":[{"request_put":{"key":"YQ=="}}]}"#,
        r#"{"create_request":{"key":"YQ","filters":[1]}} {"unknown":["}\\\"",{}]}"#,
    ];
    bodies.map(|body| [&[3], body.as_bytes()].concat()).into()
}

fn check(mut body: &[u8]) -> bool {
    let [chunk_bytes] = take(&mut body);
    let (objects, is_complete) = split(body.chunks(usize::from(chunk_bytes) + 1));
    assert_eq!((objects.clone(), is_complete), split([body]));

    let parsed = Deserializer::from_slice(body).into_iter::<Value>();
    for (number, expected) in parsed.map_while(Result::ok).take_while(Value::is_object).enumerate()
    {
        assert_eq!(serde_json::from_slice(&objects[number]).ok(), Some(expected));
    }
    objects.iter().for_each(|object| check_conversion(object));
    is_complete
}

/// The objects before the first error, and whether they are the whole body.
fn split<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> (Vec<Bytes>, bool) {
    let (mut values, mut objects) = (Values::new(usize::MAX), Vec::new());
    for chunk in chunks {
        values.push(chunk);
        while let Some(next) = values.next_value().transpose() {
            let Ok(object) = next else { return (objects, false) };
            objects.push(object);
        }
    }
    (objects, values.end().is_ok())
}

fn check_conversion(object: &[u8]) {
    for name in REQUESTS {
        let descriptor = || POOL.get_message_by_name(name).expect("a message of etcd");
        if let Ok(request) = decode_json(descriptor(), object) {
            let json = encode_json(descriptor(), request.clone()).expect("valid protobuf");
            assert_eq!(decode_json(descriptor(), &json), Ok(request));
        }
    }
}
