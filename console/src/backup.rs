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
use percent_encoding::percent_decode;
use prost::Message;
use proto::etcdserverpb::SnapshotResponse;
use time::UtcDateTime;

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
    let disposition = format!("attachment; filename=\"{}\"", file_name(UtcDateTime::now()));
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
    let field = form.split(|byte| *byte == b'&').find_map(|pair| pair.strip_prefix(b"token="));
    let Some(field) = field.filter(|field| !field.is_empty()) else { return Ok(None) };
    let spaced: Vec<u8> = field.iter().map(|&it| if it == b'+' { b' ' } else { it }).collect();
    let token = HeaderValue::try_from(percent_decode(&spaced).collect::<Vec<u8>>());
    token.map(Some).map_err(|_| Error::invalid("the token contains control characters"))
}

/// Uses ISO 8601's basic format, because some file systems do not allow colons.
fn file_name(time: UtcDateTime) -> String {
    let (year, month, day) = time.to_calendar_date();
    let (month, (hour, minute, second)) = (u8::from(month), time.as_hms());
    format!("instar-{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z.db")
}
