//! Measures a server's clock skew from the `Date` header of an HTTP response.

use std::time::{Duration, SystemTime};

/// Enough for the response headers.
pub const RESPONSE_BYTES_MAX: usize = 8192;

/// The difference between two clocks, and whether the server's is ahead.
#[derive(Debug)]
pub struct Difference {
    pub apart: Duration,
    pub is_ahead: bool,
}

/// Compares the local clock with that of a response that has just arrived. `None` if it has no date.
pub fn compare(response: &str) -> Option<Difference> {
    Some(match SystemTime::now().duration_since(date(response)?) {
        Ok(apart) => Difference { apart, is_ahead: false },
        Err(ahead) => Difference { apart: ahead.duration(), is_ahead: true },
    })
}

/// Parses the `Date` header, which has a resolution of one second.
fn date(response: &str) -> Option<SystemTime> {
    let headers = response.lines().take_while(|line| !line.is_empty());
    let mut pairs = headers.filter_map(|line| line.split_once(':'));
    let (_, date) = pairs.find(|(name, _)| name.eq_ignore_ascii_case("date"))?;
    httpdate::parse_http_date(date.trim()).ok()
}
