//! How far a server's clock is from this machine's: both stand in what it answers to HTTP.

use std::time::{Duration, SystemTime};

use crate::commands::support::plain_http;

/// More than the headers of an answer take.
const ANSWER_BYTES_MAX: usize = 8192;

/// How far two clocks are apart, and whether the server's is ahead.
#[derive(Debug)]
pub struct Difference {
    pub apart: Duration,
    pub is_ahead: bool,
}

/// Asks a server without TLS at `host:port` for its time; `None` if it does not say.
pub async fn compare(place: &str) -> std::io::Result<Option<Difference>> {
    let answer = plain_http::get(place, "/version", ANSWER_BYTES_MAX).await?;
    let now = SystemTime::now();
    Ok(date(&String::from_utf8_lossy(&answer)).map(|theirs| match now.duration_since(theirs) {
        Ok(apart) => Difference { apart, is_ahead: false },
        Err(ahead) => Difference { apart: ahead.duration(), is_ahead: true },
    }))
}

/// The header `Date`, in whole seconds.
fn date(answer: &str) -> Option<SystemTime> {
    let headers = answer.lines().take_while(|line| !line.is_empty());
    let mut pairs = headers.filter_map(|line| line.split_once(':'));
    let (_, date) = pairs.find(|(name, _)| name.eq_ignore_ascii_case("date"))?;
    httpdate::parse_http_date(date.trim()).ok()
}
