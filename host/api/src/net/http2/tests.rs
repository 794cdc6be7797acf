//! Tests of what h2 gets to read. `tests/etcd/exchanges` compares whole requests with etcd, and the
//! fuzz target `http2` compares the decoder with h2's.

use super::frames::{CONTINUATION, END_HEADERS, END_STREAM, HEAD_BYTES, HEADERS, PADDED};
use super::hpack::{BlockError, Decoder};
use super::*;

const CALL: [(&str, &str); 5] = [
    (":method", "POST"),
    (":scheme", "http"),
    (":authority", "host:2379"),
    (":path", "/call"),
    ("content-type", "application/grpc"),
];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    Head { length: payload.len(), kind, flags, stream }.write(&mut frame);
    [&frame, payload].concat()
}

fn block(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in fields {
        hpack::encode(name.as_bytes(), value.as_bytes(), &mut block);
    }
    block
}

fn headers(stream: u32, block: &[u8]) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, stream, block)
}

#[derive(Debug, PartialEq, Default)]
struct Filtered {
    bytes: Vec<u8>,
    /// How many of them were not copied.
    in_place: usize,
    faults: Vec<(u32, Fault)>,
}

fn filter(bytes: &[u8], read_bytes: usize) -> Result<Filtered, BlockError> {
    let mut inbound = Inbound::default();
    let mut filtered = Filtered::default();
    for read in bytes.chunks(read_bytes) {
        let unchanged = inbound.filter(read, |event| {
            if let Event::Malformed { stream, fault } = event {
                filtered.faults.push((stream, fault));
            }
        })?;
        filtered.bytes.extend_from_slice(&read[..unchanged]);
        filtered.in_place += unchanged;
        let mut space = [0; 100];
        let mut buffer = ReadBuf::new(&mut space);
        while inbound.take_output(&mut buffer) {
            filtered.bytes.extend_from_slice(buffer.filled());
            buffer.clear();
        }
    }
    Ok(filtered)
}

fn filter_frames(frames: &[u8]) -> Result<Filtered, BlockError> {
    filter(&[PREFACE, frames].concat(), usize::MAX)
}

#[test]
fn usual_calls_and_other_protocols_are_not_copied() {
    let calls = [PREFACE, &headers(1, &block(&CALL)), &frame(0, END_STREAM, 1, b"body")].concat();
    for bytes in [&calls[..], b"POST / HTTP/1.1\r\n\r\n\0\0\x01\x01\x04\0\0\0\x01\x80"] {
        let expected = Filtered { bytes: bytes.to_vec(), in_place: bytes.len(), faults: vec![] };
        assert_eq!(filter(bytes, usize::MAX), Ok(expected));
        assert_eq!(filter(bytes, 1).unwrap().bytes, bytes);
    }
}

#[test]
fn blocks_after_a_replaced_one_use_no_table() {
    // POST, http, and then the authority and the path, which are added to the table.
    let first = headers(1, b"\x83\x86\x41\x04host\x44\x02/a");
    let unusual = b"\x83\x86\x41\x07a:1,b:2\xbf";
    let sent = [
        PREFACE,
        &first,
        &frame(HEADERS, PADDED | END_STREAM, 3, &[&[2], &unusual[..5], &[0, 0]].concat()),
        &frame(CONTINUATION, END_HEADERS, 3, &unusual[5..]),
        &frame(0, 0, 1, b"body"),
        &headers(5, b"\x83\x86\xbe\xbf"),
        &headers(7, b"\x83\x86\xc0\xbf"),
    ];
    let call = |authority| block(&[CALL[0], CALL[1], (":authority", authority), (":path", "/a")]);
    let expected = [
        PREFACE,
        &first,
        &frame(HEADERS, END_HEADERS | END_STREAM, 3, &call("invalid:0")),
        &frame(0, 0, 1, b"body"),
        &headers(5, &call("invalid:0")),
        &headers(7, &call("host")),
    ];
    for read_bytes in 1..=sent.concat().len() {
        assert_eq!(filter(&sent.concat(), read_bytes).unwrap().bytes, expected.concat());
    }
}

#[test]
fn faults_name_the_header_and_not_its_value() {
    let large = "x".repeat(limits::HEADER_LIST_BYTES as usize);
    for (added, expected) in [
        (("connection", "close"), r#"the header "connection" is not allowed in an HTTP/2 request"#),
        (("Token", "secret"), r#"the header "Token" is not allowed in an HTTP/2 request"#),
        (("token", "secret\n"), r#"the header "token" has an invalid value"#),
        ((":path", "/"), r#"the header ":path" is repeated, or follows an ordinary header"#),
        (("a", &large), "the headers have 16656 bytes; keep them below 16384"),
    ] {
        let filtered = filter_frames(&headers(3, &block(&[&CALL[..], &[added]].concat()))).unwrap();
        let faults: Vec<_> = filtered.faults.iter().map(|it| (it.0, it.1.to_string())).collect();
        assert_eq!(faults, [(3, expected.to_owned())]);
    }
}

#[test]
fn held_and_decoded_bytes_are_bounded() {
    let empty = frame(CONTINUATION, 0, 1, b"").repeat(limits::HEADER_BLOCK_BYTES / HEAD_BYTES);
    let endless = [frame(HEADERS, 0, 1, b""), empty].concat();
    assert_eq!(filter_frames(&endless), Err(BlockError::TooLarge));
    // An entry of 4,000 bytes, and a hundred references to it.
    let mut repeated = block(&[("a", &"x".repeat(4_000))]);
    repeated[0] = 0x40;
    repeated.extend([0xbe; 100]);
    assert_eq!(filter_frames(&headers(1, &repeated)), Err(BlockError::TooLarge));
}

#[test]
fn evicted_entries_cannot_be_referred_to() {
    let mut decoder = Decoder::default();
    let mut values = |block: &[u8]| {
        let mut values = Vec::new();
        decoder.decode(block, |field| values.extend_from_slice(field.value)).map(|_| values)
    };
    // A table of 68 bytes holds two entries of 34.
    assert_eq!(values(b"\x3f\x25\x40\x01a\x011\x7e\x012\xbf\xbe").unwrap(), b"1212");
    assert_eq!(values(b"\x7f\x00\x013\xbf").unwrap(), b"32");
    assert_eq!(values(b"\xc0"), Err(BlockError::Compression));
}

#[tokio::test]
async fn requested_goaway_goes_between_two_frames_and_excludes_later_calls() {
    use tokio::io::AsyncWriteExt;

    let (first, second) = (frame(0, 0, 1, b"response"), frame(0, 0, 1, b"more"));
    let written = [&first[..], &second].concat();
    let goaway = frames::goaway(0, Reason::NO_ERROR, "why");
    for cut in 1..=first.len() {
        let mut connection = Inspected::new(Vec::new(), None, None);
        connection.write_all(&written[..cut]).await.unwrap();
        connection.go_away().request("why");
        connection.go_away().request("another reason");
        connection.write_all(&written[cut..]).await.unwrap();
        assert_eq!(connection.inner, [&first[..], &goaway, &second].concat(), "{cut}");
        assert!(connection.go_away().is_requested());
    }
}
