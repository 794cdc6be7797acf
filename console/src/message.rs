//! The bodies of requests and responses.

use std::io;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use serde::Serialize;

use crate::error::Error;
use crate::limits;

/// If a response body fails, the server must abort the response, so that the client can tell.
pub type Body = UnsyncBoxBody<Bytes, io::Error>;

pub(crate) const TEXT: &str = "text/plain; charset=utf-8";
pub(crate) const JSON: &str = "application/json";

pub(crate) fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

pub(crate) fn response(content_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(full(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(crate) fn json(value: &impl Serialize) -> Result<Response<Body>, Error> {
    Ok(response(JSON, serde_json::to_vec(value).map_err(Error::internal)?))
}

/// Reads a whole request body.
pub(crate) async fn read(body: Body, max_bytes: usize) -> Result<Bytes, Error> {
    let reading = Limited::new(body, max_bytes).collect();
    match tokio::time::timeout(limits::RECEIVE_STALL, reading).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            Err(Error::TooLarge(max_bytes, "bytes"))
        }
        Ok(Err(error)) => Err(Error::invalid(error)),
        Err(_) => Err(Error::Timeout("receiving the request")),
    }
}
