//! Measures a server's clock skew from the `Date` header of an HTTP response.

use std::time::{Duration, SystemTime};

use crate::commands::support::plain_http;

/// Enough for the response headers.
const RESPONSE_BYTES_MAX: usize = 8192;

/// The difference between two clocks, and whether the server's is ahead.
#[derive(Debug)]
pub struct Difference {
    pub apart: Duration,
    pub is_ahead: bool,
}

/// Compares the local clock with that of a plaintext server at `host:port`. `None` if it sends no
/// date.
pub async fn compare(authority: &str) -> std::io::Result<Option<Difference>> {
    let response = plain_http::get(authority, "/version", RESPONSE_BYTES_MAX).await?;
    let now = SystemTime::now();
    Ok(date(&String::from_utf8_lossy(&response)).map(|theirs| match now.duration_since(theirs) {
        Ok(apart) => Difference { apart, is_ahead: false },
        Err(ahead) => Difference { apart: ahead.duration(), is_ahead: true },
    }))
}

/// Parses the `Date` header, which has a resolution of one second.
fn date(response: &str) -> Option<SystemTime> {
    let headers = response.lines().take_while(|line| !line.is_empty());
    let mut pairs = headers.filter_map(|line| line.split_once(':'));
    let (_, date) = pairs.find(|(name, _)| name.eq_ignore_ascii_case("date"))?;
    httpdate::parse_http_date(date.trim()).ok()
}
