//! Runs `format` and `diff`, which take long for large values, outside the API threads.
//!
//! They need no sign-in, because they only transform their input. The memory and the number of
//! threads that they use are therefore limited for the whole server.

use std::sync::Arc;

use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Response};
use tokio::sync::Semaphore;

use crate::error::Error;
use crate::limits;
use crate::message::{self, Body};

/// Turns a request body into a response.
type Tool = fn(&[u8]) -> Result<Response<Body>, Error>;

pub(crate) struct Tools {
    /// The bytes of requests that are arriving, waiting or running.
    queue: Arc<Semaphore>,
    threads: Arc<Semaphore>,
}

impl Tools {
    pub(crate) fn new() -> Tools {
        Tools {
            queue: Arc::new(Semaphore::new(limits::CONSOLE_TOOL_QUEUE_BYTES)),
            threads: Arc::new(Semaphore::new(limits::CONSOLE_TOOL_THREADS)),
        }
    }

    pub(crate) async fn run(
        &self,
        tool: Tool,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Response<Body>, Error> {
        let max_bytes = limits::CONSOLE_TOOL_REQUEST_BYTES;
        let length = headers.get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
        let length = length.unwrap_or(max_bytes);
        if length > max_bytes {
            return Err(Error::TooLarge(max_bytes, "bytes"));
        }
        let charge = u32::try_from(length.max(limits::CONSOLE_SMALL_REQUEST_BYTES));
        let queued = self.queue.clone().try_acquire_many_owned(charge.map_err(Error::internal)?);
        let queued = queued.map_err(|_| Error::Busy)?;
        let request = message::read(body, length).await?;
        let thread = self.threads.clone().acquire_owned().await.map_err(Error::internal)?;
        let work = move || {
            // The work continues if the client disconnects, so it holds the permits.
            let _permits = (queued, thread);
            tool(&request)
        };
        tokio::task::spawn_blocking(work).await.map_err(Error::internal)?
    }
}
