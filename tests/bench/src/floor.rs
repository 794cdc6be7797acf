//! A minimal single-threaded gRPC server on `h2`, for `--program floor`.
//!
//! Puts and gets have canned responses, which measures the load generator's own cost and maximum
//! rate. A transaction costs what no durable store can avoid: its put is appended to a file and
//! synced, and then its response and an event for each watcher are sent. It compares nothing, and
//! every watcher gets every event.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use bytes::{Bytes, BytesMut};
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Request, Response};
use instar_net::tls::{Acceptor, ServerStream};
use prost::Message;
use proto::etcdserverpb::{self as pb, request_op};
use proto::mvccpb::{Event, KeyValue};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_local;

use crate::grpc::{FRAME_BYTES, PUT, RANGE, STATUS, TXN, WATCH, framed};
use crate::message::{VALUE, key};

/// The log is written in advance and then overwritten in a circle, so that a sync changes no
/// metadata.
const LOG_BYTES: usize = 16 << 20;
const PAGE_BYTES: usize = 4 << 10;
const UNIMPLEMENTED: &str = "12";

#[derive(Default)]
struct Store {
    log: Option<File>,
    log_end: usize,
    writes: i64,
    rows: HashMap<Bytes, KeyValue>,
    watchers: Vec<SendStream<Bytes>>,
}

/// Serves on a port of 127.0.0.1 until the process is killed. Transactions need a `directory`.
pub async fn serve(port: u16, directory: Option<&Path>, tls: Option<Arc<Acceptor>>) -> Result<()> {
    let log = directory.map(create_log).transpose()?;
    let store = Rc::new(RefCell::new(Store { log, ..Store::default() }));
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        // An error affects only that client, which reports it.
        spawn_local(serve_connection(socket, tls.clone(), store.clone()));
    }
}

fn create_log(directory: &Path) -> Result<File> {
    let log = tempfile::tempfile_in(directory)?;
    for offset in (0..LOG_BYTES).step_by(PAGE_BYTES) {
        log.write_all_at(&[0; PAGE_BYTES], offset as u64)?;
    }
    log.sync_all()?;
    Ok(log)
}

async fn serve_connection(
    socket: TcpStream,
    tls: Option<Arc<Acceptor>>,
    store: Rc<RefCell<Store>>,
) -> Result<()> {
    let stream = match tls {
        Some(tls) => tls.accept(socket, None).await.context("the handshake failed")?,
        None => ServerStream::Plain(socket),
    };
    let mut connection = h2::server::handshake(stream).await?;
    while let Some(accepted) = connection.accept().await {
        let (request, response) = accepted?;
        spawn_local(serve_request(request, response, store.clone()));
    }
    Ok(())
}

async fn serve_request(
    request: Request<RecvStream>,
    mut response: SendResponse<Bytes>,
    store: Rc<RefCell<Store>>,
) -> Result<()> {
    let (head, mut body) = request.into_parts();
    let (path, mut message) = (head.uri.path(), BytesMut::new());
    // A watch's request has no end.
    while path != WATCH
        && let Some(chunk) = body.data().await.transpose()?
    {
        body.flow_control().release_capacity(chunk.len())?;
        message.extend_from_slice(&chunk);
    }
    let store = &mut *store.borrow_mut();
    let head = Response::builder().header("content-type", "application/grpc");
    let Some(reply) = store.respond(path, message.freeze())? else {
        response.send_response(head.header("grpc-status", UNIMPLEMENTED).body(())?, true)?;
        return Ok(());
    };
    let mut stream = response.send_response(head.body(())?, false)?;
    stream.send_data(reply, false)?;
    if path == WATCH {
        store.watchers.push(stream);
        return Ok(());
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    Ok(stream.send_trailers(trailers)?)
}

impl Store {
    fn header(&self) -> Option<pb::ResponseHeader> {
        let revision = self.writes + 2;
        Some(pb::ResponseHeader { member_id: 1, revision, raft_term: 1, ..Default::default() })
    }

    /// The framed response. `None` for an unsupported method.
    fn respond(&mut self, path: &str, request: Bytes) -> Result<Option<Bytes>> {
        let header = self.header();
        Ok(Some(match path {
            PUT => framed(&pb::PutResponse { header, ..Default::default() }),
            RANGE => {
                let value = Bytes::from_static(&VALUE);
                let kvs = vec![KeyValue { key: key(0), value, ..Default::default() }];
                framed(&pb::RangeResponse { header, kvs, count: 1, ..Default::default() })
            }
            STATUS => framed(&pb::StatusResponse { header, leader: 1, ..Default::default() }),
            WATCH => framed(&pb::WatchResponse { header, created: true, ..Default::default() }),
            TXN if self.log.is_some() => {
                self.write(&request)?;
                let header = self.header();
                framed(&pb::TxnResponse { header, succeeded: true, ..Default::default() })
            }
            _ => return Ok(None),
        }))
    }

    fn write(&mut self, request: &Bytes) -> Result<()> {
        let mut txn = pb::TxnRequest::decode(request.slice(FRAME_BYTES..))?;
        let Some(request_op::Request::RequestPut(put)) =
            txn.success.pop().and_then(|operation| operation.request)
        else {
            bail!("the transaction has no put");
        };
        let log = self.log.as_ref().context("there is no log")?;
        log.write_all_at(request, self.log_end as u64)?;
        log.sync_data()?;
        self.log_end = (self.log_end + request.len()) % LOG_BYTES;
        self.writes += 1;

        let version = self.rows.get(&put.key).map_or(1, |previous| previous.version + 1);
        let (key, value, mod_revision) = (put.key, put.value, self.writes + 2);
        let row = KeyValue { key, value, mod_revision, version, ..Default::default() };
        let prev_kv = self.rows.insert(row.key.clone(), row.clone());
        let events = vec![Event { kv: Some(row), prev_kv, ..Default::default() }];
        let header = self.header();
        let frame = framed(&pb::WatchResponse { header, events, ..Default::default() });
        self.watchers.retain_mut(|watcher| watcher.send_data(frame.clone(), false).is_ok());
        Ok(())
    }
}
