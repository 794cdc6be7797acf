//! gRPC's message framing, over an HTTP/2 connection in memory.
//!
//! However a body is cut into DATA frames, unary and streaming calls must yield the messages and
//! the status of a reader that sees it whole. They must not stall, nor keep any budget.

use std::io::{Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use h2::RecvStream;
use instar_api::parsers::{
    self, ClientId, Code, Encoding, LargeMessages, MessageBudget, Requests, SendBacklog, Status,
};
use instar_config::limits::{CALL_WINDOW_BYTES, CONNECTION_WINDOW_BYTES, RECEIVE_STALL};
use instar_metrics::Calls;
use tokio::io::DuplexStream;

use super::Target;
use crate::input::{join, parts, take};

pub const TARGET: Target = Target { name: "grpc", max_bytes: 512, seeds, check };

/// Flags in an input's first byte.
const STREAMING: u8 = 1;
const GZIP: u8 = 2;
const SMALL_LIMIT: u8 = 4;
/// The kinds of part. Any other is added to the body as it is.
const MESSAGE: u8 = 0;
const COMPRESSED: u8 = 1;
/// A message whose length is near that of the flow-control window.
const LARGE: u8 = 2;
/// The number of DATA frames whose lengths follow the flags. One more holds the rest of the body.
const CUTS: usize = 8;
const BUDGET_KIB: usize = 128;

#[derive(Clone, Copy)]
struct Settings {
    is_streaming: bool,
    encoding: Encoding,
    max_bytes: usize,
}

/// The messages of a call, and its status code if it failed.
type Received = (Vec<Vec<u8>>, Option<u32>);

fn seeds() -> Vec<Vec<u8>> {
    let seed = |flags, parts| [&[flags, 1, 0, 3, 2, 9, 1, 40, 5][..], &join(parts)].concat();
    let large: (u8, &[u8]) = (LARGE, &[200]);
    vec![
        seed(SMALL_LIMIT, &[(MESSAGE, b"request")]),
        seed(GZIP, &[(COMPRESSED, b"request")]),
        seed(0, &[large]),
        seed(STREAMING | GZIP, &[(MESSAGE, b""), (COMPRESSED, b"two"), (3, b"\0\0\0\0\x01x")]),
        seed(STREAMING, &[(MESSAGE, b"one"), large, (MESSAGE, b"three")]),
    ]
}

fn check(mut input: &[u8]) -> bool {
    let ([flags], cuts) = (take(&mut input), take(&mut input));
    let settings = Settings {
        is_streaming: flags & STREAMING != 0,
        encoding: if flags & GZIP != 0 { Encoding::Gzip } else { Encoding::Identity },
        max_bytes: if flags & SMALL_LIMIT != 0 { 40 } else { BUDGET_KIB << 10 },
    };
    let body = Bytes::from(parts(input).take(8).map(encode).collect::<Vec<_>>().concat());
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().expect("a runtime");
    let received = runtime.block_on(async {
        let (client, server) = tokio::io::duplex(1 << 20);
        tokio::spawn(send(client, body.clone(), cuts));
        // The clock is paused, so this expires only if no task can run.
        let served = tokio::time::timeout(RECEIVE_STALL / 2, serve(server, settings)).await;
        served.expect("the call has stalled")
    });
    assert!(received == read_whole(&body, settings), "it ended with {:?}", received.1);
    received.1.is_none()
}

fn encode((kind, mut part): (u8, &[u8])) -> Vec<u8> {
    let (format, message) = match kind {
        MESSAGE => (0, part.to_vec()),
        COMPRESSED => {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(part).expect("a write to memory");
            (1, encoder.finish().expect("a write to memory"))
        }
        LARGE => {
            let [more] = take(&mut part);
            (0, vec![more; CALL_WINDOW_BYTES as usize - 128 + usize::from(more)])
        }
        _ => return part.to_vec(),
    };
    [&[format][..], &(message.len() as u32).to_be_bytes(), &message].concat()
}

async fn send(socket: DuplexStream, mut body: Bytes, cuts: [u8; CUTS]) -> Result<(), h2::Error> {
    let (mut client, connection) = h2::client::handshake(socket).await?;
    tokio::spawn(connection);
    let request = http::Request::post("http://instar/call").body(()).expect("a request");
    let (response, mut stream) = client.send_request(request, false)?;
    for cut in cuts {
        stream.send_data(body.split_to(body.len().min(cut.into())), false)?;
        // After an odd length, the server runs out of data and has to wait.
        if cut % 2 == 1 {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }
    stream.send_data(body, true)?;
    response.await.map(drop)
}

async fn serve(socket: DuplexStream, settings: Settings) -> Received {
    let mut builder = h2::server::Builder::new();
    builder.initial_window_size(CALL_WINDOW_BYTES);
    builder.initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let mut connection = builder.handshake::<_, Bytes>(socket).await.expect("a handshake");
    let (request, _response) = connection.accept().await.expect("a call").expect("a valid call");
    tokio::spawn(async move { connection.accept().await.is_some() });

    let (budget, backlog) = (MessageBudget::new(BUDGET_KIB << 10), SendBacklog::default());
    let large_messages =
        LargeMessages { budget: &budget, backlog: &backlog, client: &|| ClientId::Member };
    let mut messages = Vec::new();
    let ended = receive(request.into_body(), settings, large_messages, &mut messages).await;
    assert_eq!(budget.free_bytes(), BUDGET_KIB << 10);
    (messages, ended.err().map(|status| status.code))
}

async fn receive(
    mut body: RecvStream,
    Settings { is_streaming, encoding, max_bytes }: Settings,
    large_messages: LargeMessages<'_>,
    messages: &mut Vec<Vec<u8>>,
) -> Result<(), Status> {
    if !is_streaming {
        let message = parsers::receive(&mut body, max_bytes, large_messages, encoding).await?;
        messages.push(message.bytes.to_vec());
        return Ok(());
    }
    let calls = Calls::new(Arc::default(), 1, false);
    let mut requests = Requests::new(body, encoding, max_bytes, large_messages, calls.begin(0, ""));
    while let Some(message) = requests.next().await? {
        messages.push(message.to_vec());
    }
    if encoding == Encoding::Identity {
        assert_eq!(calls.received_bytes(), messages.iter().map(Vec::len).sum::<usize>() as u64);
    }
    Ok(())
}

fn read_whole(mut body: &[u8], settings: Settings) -> Received {
    let mut messages = Vec::new();
    while if settings.is_streaming { !body.is_empty() } else { messages.is_empty() } {
        match read_message(&mut body, settings) {
            Ok(message) => messages.push(message),
            Err(code) => return (messages, Some(code as u32)),
        }
    }
    (messages, None)
}

fn read_message(body: &mut &[u8], settings: Settings) -> Result<Vec<u8>, Code> {
    let [format, length @ ..] = take::<5>(&mut body.split_off(..5).ok_or(Code::Unknown)?);
    let length = u32::from_be_bytes(length) as usize;
    if length > settings.max_bytes {
        return Err(Code::ResourceExhausted);
    }
    if format > u8::from(settings.encoding == Encoding::Gzip) {
        return Err(Code::Internal);
    }
    let message = body.split_off(..length).ok_or(Code::Unknown)?;
    if format == 0 {
        return Ok(message.to_vec());
    }
    let mut inflated = Vec::new();
    let mut decoder = GzDecoder::new(message).take(settings.max_bytes as u64 + 1);
    match decoder.read_to_end(&mut inflated) {
        Ok(length) if length <= settings.max_bytes => Ok(inflated),
        Ok(_) => Err(Code::ResourceExhausted),
        Err(_) => Err(Code::Internal),
    }
}
