//! Measures a server's clock skew from the `Date` header of an HTTP response.

use std::time::{Duration, SystemTime};

use hyper::header::{DATE, HeaderMap};

/// The difference between two clocks, and whether the server's is ahead.
#[derive(Debug)]
pub struct Difference {
    pub apart: Duration,
    pub is_ahead: bool,
}

/// Compares the local clock with that of a response that has just arrived. `None` if it has no date.
pub fn compare(headers: &HeaderMap) -> Option<Difference> {
    // It has a resolution of one second.
    let date = httpdate::parse_http_date(headers.get(DATE)?.to_str().ok()?).ok()?;
    Some(match SystemTime::now().duration_since(date) {
        Ok(apart) => Difference { apart, is_ahead: false },
        Err(ahead) => Difference { apart: ahead.duration(), is_ahead: true },
    })
}
