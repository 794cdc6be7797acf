//! The header blocks of a client's HTTP/2 connection, which the server decodes before h2 does.
//!
//! Requests that h2 alone accepts must arrive the same through that inspection, also if it rewrites every
//! block. However the bytes are divided among reads, h2 must get the same.

use std::io::Cursor;

use bytes::Bytes;
use futures_util::FutureExt;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Method};
use instar_api::parsers::{Inspected, PREFACE};
use instar_config::limits::HEADER_LIST_BYTES;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use super::Target;
use crate::input::{join, parts};

pub const TARGET: Target = Target { name: "http2", max_bytes: 1024, seeds, check };

/// The kinds of part. Any other is sent as it is.
const BLOCK: u8 = 0;
/// A block with padding and a priority, whose second half is in a CONTINUATION frame.
const SPLIT_BLOCK: u8 = 1;
/// A request with an empty `:authority`. It leaves the table alone, and starts the rewriting.
const UNUSUAL: &[u8] = b"\x83\x86\x84\x81";
const USUAL: &[u8] = b"\x83\x86\x84";

fn seeds() -> Vec<Vec<u8>> {
    // The last value is `0` in Huffman's code.
    let first = b"\x83\x86\x41\x04host\x44\x02/a\x5f\x10application/grpc\x40\x01a\x81\x07";
    let second = b"\x3f\xe1\x01\x83\x87\xc1\xc0\xbf\x7e\x011\x10\x02te\x08trailers";
    let ping = b"\0\0\x08\x06\0\0\0\0\0pingpong";
    vec![
        join(&[(BLOCK, first), (SPLIT_BLOCK, second)]),
        join(&[(SPLIT_BLOCK, first), (2, ping), (BLOCK, second)]),
    ]
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// What a client sends whose first request has the header block `first`.
fn connection<'a>(first: &[u8], parts: impl Iterator<Item = (u8, &'a [u8])>) -> Vec<u8> {
    let mut sent = [PREFACE, &frame(4, 0, 0, b""), &frame(1, 4, 1, first)].concat();
    for (stream, (kind, part)) in (3..).step_by(2).zip(parts) {
        let (start, rest) = part.split_at(part.len() / 2);
        match kind {
            BLOCK => sent.extend(frame(1, 4, stream, part)),
            SPLIT_BLOCK => {
                sent.extend(frame(1, 0x28, stream, &[b"\x01\0\0\0\0\x10", start, b"\0"].concat()));
                sent.extend(frame(9, 4, stream, rest));
            }
            _ => sent.extend(part),
        }
    }
    sent
}

fn check(input: &[u8]) -> bool {
    let usual = connection(USUAL, parts(input));
    let unusual = connection(UNUSUAL, parts(input));
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().build().expect("a runtime").block_on(async {
        for sent in [&usual, &unusual] {
            let whole = inspected(sent, sent.len()).await;
            let divided = inspected(sent, 1 + input.len() % 13).await;
            // An error discards what the same read has brought.
            assert!(whole == divided || whole.is_empty());
        }
        // In a block that is split, h2 overlooks some invalid fields.
        let blocks = || parts(input).filter(|(kind, _)| *kind <= SPLIT_BLOCK);
        let unsplit = connection(USUAL, blocks().map(|(_, block)| (BLOCK, block)));
        let expected = requests(socket(&unsplit)).await;
        let has_only_blocks = blocks().count() == parts(input).count();
        let is_accepted = expected.len() == blocks().count();
        if has_only_blocks && is_accepted {
            for sent in [&usual, &unusual] {
                assert_eq!(requests(Inspected::new(socket(sent), None, None)).await, expected);
            }
        }
        is_accepted
    })
}

fn socket(sent: &[u8]) -> impl AsyncRead + AsyncWrite + Unpin + use<> {
    tokio::io::join(Cursor::new(sent.to_vec()), tokio::io::sink())
}

/// What h2 gets if each read brings at most `read_bytes`.
async fn inspected(sent: &[u8], read_bytes: usize) -> Vec<u8> {
    let mut connection = Inspected::new(socket(sent), None, None);
    let mut received = Vec::new();
    let mut buffer = vec![0; read_bytes];
    loop {
        match connection.read(&mut buffer).await.expect("a read from memory") {
            0 => return received,
            bytes => received.extend_from_slice(&buffer[..bytes]),
        }
    }
}

/// A request's method, path and headers.
type Head = (Method, String, HeaderMap);

/// The requests after the first that h2 accepts.
async fn requests(socket: impl AsyncRead + AsyncWrite + Unpin) -> Vec<Head> {
    // h2 drops the requests that it has not handed over when the connection ends.
    let (reader, writer) = tokio::io::split(socket);
    let (open, _other_end) = tokio::io::duplex(1);
    let socket = tokio::io::join(reader.chain(open), writer);
    let mut builder = h2::server::Builder::new();
    let handshake = builder.max_header_list_size(HEADER_LIST_BYTES).handshake::<_, Bytes>(socket);
    let Some(Ok(mut connection)) = handshake.now_or_never() else { return Vec::new() };
    let mut found = Vec::new();
    while let Some(Some(Ok((request, _)))) =
        tokio::task::unconstrained(connection.accept()).now_or_never()
    {
        let (mut head, _) = request.into_parts();
        head.headers.remove(CONTENT_LENGTH);
        let path = head.uri.path_and_query().map(ToString::to_string).unwrap_or_default();
        found.push((head.method, path, head.headers));
    }
    found.into_iter().skip(1).collect()
}
