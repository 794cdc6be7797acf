//! Streams Maintenance.Snapshot as a download.
//!
//! The request is an HTML form, because a browser writes the response to one straight to disk. A
//! form cannot set headers, so the token is a field. A failed call never yields a complete
//! response.

use aws_lc_rs::digest::SHA256_OUTPUT_LEN;
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH};
use http::{HeaderValue, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use jiff::Timestamp;
use prost::Message;
use proto::etcdserverpb::SnapshotResponse;

use crate::error::Error;
use crate::limits;
use crate::member::{Member, Messages};
use crate::message::{self, Body};

pub(crate) async fn download(member: &dyn Member, form: Body) -> Result<Response<Body>, Error> {
    let token = token(&message::read(form, limits::CONSOLE_SMALL_REQUEST_BYTES).await?)?;
    let mut messages =
        member.call("etcdserverpb.Maintenance/Snapshot", token, Bytes::new()).await?;
    let first = next(&mut messages).await?.ok_or_else(|| Error::internal("empty snapshot"))?;
    // The checksum follows the database, and is not counted in `remaining_bytes`.
    let length =
        first.remaining_bytes.saturating_add((first.blob.len() + SHA256_OUTPUT_LEN) as u64);
    // Each chunk waits for the next, so the last one is sent only once the call has succeeded.
    let chunks = stream::try_unfold((Some(first), messages), async |(held, mut messages)| {
        let Some(SnapshotResponse { blob, .. }) = held else { return Ok(None) };
        let following = next(&mut messages).await?;
        Ok::<_, Error>(Some((Frame::data(blob), (following, messages))))
    });
    let mut response = message::response("application/octet-stream", "");
    *response.body_mut() = StreamBody::new(chunks.map_err(std::io::Error::other)).boxed_unsync();
    // Some file systems do not allow colons.
    let time = Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
    let disposition = format!("attachment; filename=\"instar-{time}.db\"");
    let headers = response.headers_mut();
    headers.insert(CONTENT_DISPOSITION, disposition.try_into().map_err(Error::internal)?);
    headers.insert(CONTENT_LENGTH, length.into());
    Ok(response)
}

async fn next(messages: &mut Messages) -> Result<Option<SnapshotResponse>, Error> {
    messages.try_next().await?.map(SnapshotResponse::decode).transpose().map_err(Error::internal)
}

/// Reads the field `token` of a URL-encoded form. Returns `None` if it is missing or empty.
fn token(form: &[u8]) -> Result<Option<HeaderValue>, Error> {
    let field =
        form_urlencoded::parse(form).find(|(name, value)| name == "token" && !value.is_empty());
    let Some((_, field)) = field else { return Ok(None) };
    let token = HeaderValue::try_from(field.as_bytes());
    token.map(Some).map_err(|_| Error::invalid("the token contains control characters"))
}
