//! Asks a member whom it waits for, over HTTP/1, which it serves before it serves gRPC.

use std::time::Duration;

use instar_net::discovery::Tls;

use crate::commands::support::plain_http;
use crate::settings::Settings;

const PATH: &str = "/readyz/linearizable_read";
const RESPONSE_BYTES_MAX: usize = 16 << 10;
const FAILED: &str = "[-]linearizable_read failed: ";
/// How the reasons of a member that waits for others begin.
const WAITS: [&str; 2] = ["no quorum: ", "waiting "];

/// Whom a member waits for, and its advice.
#[derive(Debug, PartialEq, Eq)]
pub struct Waiting {
    pub reason: String,
    pub advice: String,
}

/// `None` if the endpoint does not say that it waits. The other checks report why it is unreachable.
pub async fn ask(settings: &Settings, address: &str, timeout: Duration) -> Option<Waiting> {
    let authority = address.split_once("://").map_or(address, |(_, authority)| authority);
    let request = async {
        if !settings.is_secure(address) {
            return plain_http::get(authority, PATH, RESPONSE_BYTES_MAX).await.ok();
        }
        let tls = settings.tls.clone().or_else(|| Tls::by_default().ok())?;
        plain_http::get_secured(&tls, authority, PATH, RESPONSE_BYTES_MAX).await.ok()
    };
    let response = tokio::time::timeout(timeout, request).await.ok()??;
    parse(&String::from_utf8_lossy(&response))
}

fn parse(response: &str) -> Option<Waiting> {
    let text = response.lines().find_map(|line| line.strip_prefix(FAILED))?;
    if !WAITS.iter().any(|start| text.starts_with(start)) {
        return None;
    }
    let (reason, advice) = text.split_once(". ").unwrap_or((text, "it keeps asking the leader"));
    Some(Waiting { reason: reason.to_owned(), advice: advice.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wait_for_other_members_is_reported() {
        let parsed = |text: &str| parse(&format!("HTTP/1.0 503\r\n\r\n{FAILED}{text}\n"));
        let reason = "no quorum: waiting for m2 (refused)".to_owned();
        let expected = Waiting { reason, advice: "Start it. Or not".to_owned() };
        assert_eq!(parsed("no quorum: waiting for m2 (refused). Start it. Or not"), Some(expected));
        assert_eq!(parsed("etcdserver: request timed out"), None);
    }
}
