//! The body of an HTTP/1.1 or HTTP/2 request.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::RecvStream;
use http_body::{Body, Frame};
use hyper::body::Incoming;

use crate::grpc::call;

pub enum RequestBody {
    Http1(Incoming),
    Http2(RecvStream),
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn is_end_stream(&self) -> bool {
        match self {
            RequestBody::Http1(body) => body.is_end_stream(),
            RequestBody::Http2(body) => body.is_end_stream(),
        }
    }

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match self.get_mut() {
            RequestBody::Http1(body) => Pin::new(body).poll_frame(cx).map_err(io::Error::other),
            // Trailers are ignored.
            RequestBody::Http2(body) => {
                let data = ready!(body.poll_data(cx));
                Poll::Ready(data.map(|data| {
                    let data = data.map_err(io::Error::other)?;
                    call::release(body, data.len());
                    Ok(Frame::data(data))
                }))
            }
        }
    }
}
