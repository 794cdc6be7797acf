//! Protobuf's JSON mapping (prost-reflect) with etcd's options: field names as in the .proto files,
//! default values omitted, and unknown fields and enum values in requests ignored.

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use prost_reflect::{
    DeserializeOptions, DynamicMessage, Kind, MessageDescriptor, SerializeOptions,
};
use serde_json::{Deserializer, Serializer, Value, json};

use crate::grpc::status::{Code, Status};

/// Splits a byte stream into JSON objects. It scans each byte once, and only to find where objects
/// end. `decode` validates them.
#[derive(Debug)]
pub struct Values {
    buffer: BytesMut,
    /// The maximum size of one value.
    max_bytes: usize,
    /// The number of buffered bytes already scanned.
    scanned: usize,
    /// The number of open brackets at that position.
    depth: usize,
    in_string: bool,
    /// Whether the previous byte started an escape sequence.
    escaped: bool,
}

impl Values {
    pub fn new(max_bytes: usize) -> Values {
        let buffer = BytesMut::new();
        Values { buffer, max_bytes, scanned: 0, depth: 0, in_string: false, escaped: false }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The next value, if it has arrived completely.
    ///
    /// # Errors
    /// The input is not an object, or is too long.
    pub fn next_value(&mut self) -> Result<Option<Bytes>, Status> {
        if self.scanned == 0 {
            let blank = self.buffer.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
            self.buffer.advance(blank);
            match self.buffer.first() {
                None => return Ok(None),
                Some(b'{') => {}
                Some(other) => {
                    let token = char::from(*other);
                    let text = format!("proto: syntax error (line 1:1): unexpected token {token}");
                    return Err(Status::new(Code::InvalidArgument, text));
                }
            }
        }
        while let Some(byte) = self.buffer.get(self.scanned).copied() {
            self.scanned += 1;
            if self.is_end(byte) {
                let end = std::mem::take(&mut self.scanned);
                return Ok(Some(self.buffer.split_to(end).freeze()));
            }
        }
        if self.buffer.len() > self.max_bytes {
            Err(Status::new(
                Code::ResourceExhausted,
                format!("instar: JSON value exceeds the limit of {} bytes", self.max_bytes),
            ))
        } else {
            Ok(None)
        }
    }

    /// Whether an object ends with this byte.
    fn is_end(&mut self, byte: u8) -> bool {
        match byte {
            _ if std::mem::take(&mut self.escaped) => {}
            b'\\' if self.in_string => self.escaped = true,
            b'"' => self.in_string = !self.in_string,
            _ if self.in_string => {}
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth -= 1;
                return self.depth == 0;
            }
            _ => {}
        }
        false
    }

    /// Checks that the input may end here.
    ///
    /// # Errors
    /// A value is incomplete.
    pub fn end(&self) -> Result<(), Status> {
        if self.buffer.is_empty() {
            Ok(())
        } else {
            Err(Status::new(Code::InvalidArgument, "unexpected EOF"))
        }
    }
}

fn invalid(error: &serde_json::Error) -> Status {
    let line = error.line();
    let column = error.column();
    let text = error.to_string();
    let text = text.strip_suffix(&format!(" at line {line} column {column}")).unwrap_or(&text);
    Status::new(Code::InvalidArgument, format!("proto: (line {line}:{column}): {text}"))
}

/// Converts a request from JSON to protobuf.
///
/// # Errors
/// The JSON does not match the message type.
pub fn decode(descriptor: MessageDescriptor, value: &[u8]) -> Result<Bytes, Status> {
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let mut deserializer = Deserializer::from_slice(value);
    let strict =
        DynamicMessage::deserialize_with_options(descriptor.clone(), &mut deserializer, &options);
    let message = match strict {
        Ok(message) => message,
        // Go's base64 decoder skips line ends, which MIME encoders insert.
        Err(error) => {
            let mut json = serde_json::from_slice(value).map_err(|_| invalid(&error))?;
            if !remove_line_ends(&Kind::Message(descriptor.clone()), &mut json) {
                return Err(invalid(&error));
            }
            DynamicMessage::deserialize_with_options(descriptor, json, &options)
                .map_err(|_| invalid(&error))?
        }
    };
    Ok(message.encode_to_vec().into())
}

/// Removes them from the fields of type `bytes`, and returns whether there were any. The JSON parser has
/// limited the depth.
fn remove_line_ends(kind: &Kind, json: &mut Value) -> bool {
    let mut has_changed = false;
    match (kind, json) {
        (Kind::Bytes, Value::String(text)) => {
            has_changed = text.contains(['\r', '\n']);
            text.retain(|it| !matches!(it, '\r' | '\n'));
        }
        (_, Value::Array(items)) => {
            for item in items {
                has_changed |= remove_line_ends(kind, item);
            }
        }
        (Kind::Message(message), Value::Object(fields)) => {
            for (name, value) in fields {
                if let Some(field) =
                    message.get_field_by_json_name(name).or(message.get_field_by_name(name))
                {
                    has_changed |= remove_line_ends(&field.kind(), value);
                }
            }
        }
        _ => {}
    }
    has_changed
}

/// Converts a response from protobuf to JSON.
///
/// # Errors
/// The bytes do not match the message type.
pub fn encode(descriptor: MessageDescriptor, message: Bytes) -> Result<Vec<u8>, Status> {
    let internal = |error: String| Status::new(Code::Internal, error);
    let message =
        DynamicMessage::decode(descriptor, message).map_err(|it| internal(it.to_string()))?;
    let options = SerializeOptions::new().use_proto_field_name(true);
    let mut json = Vec::new();
    message
        .serialize_with_options(&mut Serializer::new(&mut json), &options)
        .map_err(|error| internal(error.to_string()))?;
    Ok(json)
}

/// One message of a stream: `{"result":…}` and a newline.
pub(crate) fn result_line(json: &[u8]) -> Bytes {
    [b"{\"result\":", json, b"}\n"].concat().into()
}

/// `google.rpc.Status`.
pub(crate) fn status(status: &Status) -> serde_json::Value {
    match status.message.as_str() {
        "" => json!({ "code": status.code }),
        message => json!({ "code": status.code, "message": message }),
    }
}

/// The last line of a failed stream.
pub(crate) fn error_line(failure: &Status) -> String {
    format!("{}\n", json!({ "error": status(failure) }))
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;

    use super::*;
    use crate::grpc::descriptors;

    fn descriptor(name: &str) -> MessageDescriptor {
        descriptors::pool().get_message_by_name(&format!("etcdserverpb.{name}")).unwrap()
    }

    fn range(json: &str) -> Result<pb::RangeRequest, u32> {
        let bytes = decode(descriptor("RangeRequest"), json.as_bytes());
        bytes.map(|bytes| pb::RangeRequest::decode(bytes).unwrap()).map_err(|status| status.code)
    }

    #[test]
    fn request_decoding_matches_etcd() {
        let expected = pb::RangeRequest {
            key: Bytes::from_static(b"foo"),
            range_end: Bytes::from_static(&[0xff]),
            limit: 5,
            sort_order: 2,
            ..Default::default()
        };
        for json in [
            r#"{"key":"Zm9v","range_end":"/w==","limit":"5","sort_order":"DESCEND"}"#,
            r#"{"key":"Zm9v","rangeEnd":"_w","limit":5,"sortOrder":2,"unknown":{"a":[1]}}"#,
            r#"{"key":"Zm\r\n9v\n","range_end":"/w==\n","limit":5,"sortOrder":2}"#,
            r#"{"key":"Zm9v","range_end":"/w","limit":5.0,"sort_order":2,"revision":null}"#,
        ] {
            assert_eq!(range(json), Ok(expected.clone()), "{json}");
        }
        // An unknown enum value is treated as unset.
        assert_eq!(range(r#"{"sort_order":"UP"}"#), Ok(pb::RangeRequest::default()));
        for json in [
            "[]",
            "1",
            "\"\"",
            r#"{"key":1}"#,
            r#"{"key":"!!"}"#,
            r#"{"limit":"x"}"#,
            r#"{"limit":1.5}"#,
            r#"{"limit":99999999999999999999}"#,
            r#"{"keys_only":1}"#,
            r#"{"key":"Zm9v""#,
        ] {
            assert_eq!(range(json), Err(3), "{json}");
        }
    }

    #[test]
    fn response_encoding_matches_etcd() {
        let response = pb::StatusResponse {
            header: Some(pb::ResponseHeader { cluster_id: u64::MAX, ..Default::default() }),
            db_size: 20_480,
            is_learner: false,
            downgrade_info: Some(pb::DowngradeInfo::default()),
            ..Default::default()
        };
        let json = encode(descriptor("StatusResponse"), response.encode_to_vec().into()).unwrap();
        assert_eq!(
            String::from_utf8(json).unwrap(),
            r#"{"header":{"cluster_id":"18446744073709551615"},"dbSize":"20480","downgradeInfo":{}}"#
        );
        let alarm = pb::AlarmResponse {
            alarms: vec![
                pb::AlarmMember { alarm: 1, ..Default::default() },
                pb::AlarmMember { alarm: 7, member_id: 5 },
            ],
            ..Default::default()
        };
        let json = encode(descriptor("AlarmResponse"), alarm.encode_to_vec().into()).unwrap();
        assert_eq!(
            String::from_utf8(json).unwrap(),
            r#"{"alarms":[{"alarm":"NOSPACE"},{"memberID":"5","alarm":7}]}"#
        );
    }

    #[test]
    fn values_are_split_at_any_chunk_size() {
        let text = "{\"a\":1} \n{\"b\":\"}\\\\\\\"}\",\"c\":[{}]}{}  ";
        for cut in 1..text.len() {
            let mut values = Values::new(100);
            let mut found = Vec::new();
            for chunk in text.as_bytes().chunks(cut) {
                values.push(chunk);
                while let Some(value) = values.next_value().unwrap() {
                    found.push(String::from_utf8(value.to_vec()).unwrap().trim().to_owned());
                }
            }
            assert_eq!(found, ["{\"a\":1}", "{\"b\":\"}\\\\\\\"}\",\"c\":[{}]}", "{}"], "{cut}");
            assert_eq!(values.end(), Ok(()));
        }
        let mut values = Values::new(4);
        values.push(b"{\"a");
        assert_eq!((values.next_value(), values.end().unwrap_err().code), (Ok(None), 3));
        values.push(b"bc");
        assert_eq!(values.next_value().unwrap_err().code, 8);
        let mut values = Values::new(4);
        values.push(b"x");
        assert_eq!(values.next_value().unwrap_err().code, 3);
    }
}
