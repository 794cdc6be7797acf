//! A pool of long-lived gRPC streams for frequent request/response exchanges with peers.
//!
//! A unary call costs both sides headers, trailers and a task, which is most of the cost of a small
//! request. That matters when a quorum is contacted thousands of times per second.
//!
//! Invariant: a response belongs to the preceding request. A stream therefore carries one request
//! at a time, and is closed if the caller stops waiting, since a late response would be mistaken
//! for the next one.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt, Stream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// The idle streams for one RPC. Each peer has as many as the peak number of concurrent requests.
pub struct StreamPool<Request, Response> {
    idle: Mutex<BTreeMap<u64, Arc<Idle<Request, Response>>>>,
}

type Idle<Request, Response> = Mutex<Vec<PooledStream<Request, Response>>>;

struct PooledStream<Request, Response> {
    requests: mpsc::Sender<Request>,
    responses: BoxStream<'static, Result<Response, Status>>,
}

impl<Request, Response> Default for StreamPool<Request, Response> {
    fn default() -> Self {
        Self { idle: Mutex::default() }
    }
}

impl<Request: Send + 'static, Response> StreamPool<Request, Response> {
    /// Sends a request on an idle stream, or on a new one from `open`.
    ///
    /// # Errors
    /// The error from `open` or from the peer. The peer may have seen the request, unless the error
    /// from `open` rules that out.
    pub async fn call<Opening, Responses>(
        &self,
        peer_id: u64,
        request: Request,
        open: impl FnOnce(ReceiverStream<Request>) -> Opening,
    ) -> Result<Response, Status>
    where
        Opening: Future<Output = Result<Responses, Status>>,
        Responses: Stream<Item = Result<Response, Status>> + Send + 'static,
    {
        let pool = self.idle.lock().entry(peer_id).or_default().clone();
        let mut stream = match Self::send_on_idle(&pool, request).await {
            Ok(stream) => stream,
            Err(request) => {
                let (requests, receiver) = mpsc::channel(1);
                // The channel has room for the first request.
                drop(requests.try_send(request));
                PooledStream {
                    requests,
                    responses: open(ReceiverStream::new(receiver)).await?.boxed(),
                }
            }
        };
        let response = stream.responses.next().await;
        let response =
            response.ok_or_else(|| Status::unavailable("the peer ended the stream"))??;
        pool.lock().push(stream);
        Ok(response)
    }

    /// Makes later requests to a peer use new streams. Those in use are closed after their response.
    pub fn forget(&self, peer_id: u64) {
        self.idle.lock().remove(&peer_id);
    }

    /// Sends on an idle stream. Returns the request if there is none.
    async fn send_on_idle(
        pool: &Idle<Request, Response>,
        mut request: Request,
    ) -> Result<PooledStream<Request, Response>, Request> {
        loop {
            let idle = pool.lock().pop();
            let Some(mut stream) = idle else { return Err(request) };
            // No request is outstanding, so anything readable is the end of the stream.
            if stream.responses.next().now_or_never().is_some() {
                continue;
            }
            match stream.requests.send(request).await {
                Ok(()) => return Ok(stream),
                Err(mpsc::error::SendError(unsent)) => request = unsent,
            }
        }
    }

    /// Closes the streams to non-members.
    pub fn retain(&self, is_member: impl Fn(u64) -> bool) {
        self.idle.lock().retain(|peer_id, _| is_member(*peer_id));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn late_response_is_not_matched_to_the_next_request() {
        let pool = StreamPool::<u32, u32>::default();
        let (opened, permits) = (AtomicUsize::new(0), Arc::new(Semaphore::new(2)));
        // Echoes each request once a permit is available.
        let open = |requests: ReceiverStream<u32>| {
            opened.fetch_add(1, Ordering::Relaxed);
            let permits = permits.clone();
            std::future::ready(Ok(requests.then(move |request| {
                let permits = permits.clone();
                async move {
                    permits.acquire().await.expect("the semaphore is open").forget();
                    Ok(request)
                }
            })))
        };
        assert_eq!(pool.call(1, 7, open).await.ok(), Some(7));
        assert_eq!(pool.call(1, 8, open).await.ok(), Some(8));
        assert_eq!(opened.load(Ordering::Relaxed), 1, "one stream serves both");
        assert!(pool.call(1, 9, open).now_or_never().is_none(), "no response yet");
        permits.add_permits(2);
        assert_eq!(pool.call(1, 10, open).await.ok(), Some(10));
        assert_eq!(opened.load(Ordering::Relaxed), 2, "the cancelled call closed its stream");
    }

    #[tokio::test]
    async fn ended_stream_is_not_reused() {
        let pool = StreamPool::<u32, u32>::default();
        let once = |requests: ReceiverStream<u32>| std::future::ready(Ok(requests.map(Ok).take(1)));
        for request in 0..3 {
            assert_eq!(pool.call(1, request, once).await.ok(), Some(request));
        }
    }
}
