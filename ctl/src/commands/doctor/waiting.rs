//! Asks a starting member which peers it is waiting for. It uses HTTP/1, which a member serves before gRPC.

use std::time::Duration;

use hyper::Response;
use instar_doctor::CHECK_NETWORK;

use super::report::Problem;
use crate::failure::Cause;
use crate::http_client;
use crate::settings::Settings;

const PATH: &str = "/readyz/linearizable_read";
const FAILED: &str = "[-]linearizable_read failed: ";

/// Whom a member waits for, and its advice.
#[derive(Debug, PartialEq, Eq)]
pub struct Waiting {
    pub reason: String,
    pub advice: String,
}

impl Waiting {
    pub fn lacks_quorum(&self) -> bool {
        Cause::of_text(&self.reason) == Cause::NoQuorum
    }

    /// How many members it waits for. Each is listed with its error in parentheses.
    pub fn missed_members(&self) -> usize {
        self.reason.split("), ").count()
    }

    /// How many of those answer it, and have no data. They run, but a better network would not help.
    pub fn members_without_data(&self) -> usize {
        self.reason
            .split(['(', ')'])
            .filter(|error| Cause::of_text(error) == Cause::NotJoined)
            .count()
    }

    /// Whether it takes the others for dead, rather than for members of another cluster.
    pub fn awaits_missing_members(&self) -> bool {
        self.lacks_quorum() && Cause::of_text(&self.advice) == Cause::MembersMissing
    }

    /// A member cannot know whether those that it misses are running. If they are, its own advice
    /// would split the cluster.
    pub fn problem(&self, address: &str, others: Others) -> Problem {
        let Waiting { reason, advice } = self;
        let summary = format!("{address}: {reason}");
        match others {
            Others::Unknown => Problem { summary, advice: advice.clone() },
            Others::AreRunning => Problem { summary, advice: CHECK_NETWORK.to_owned() },
            Others::HaveQuorum => {
                let reason = reason.split_once(": ").map_or(reason.as_str(), |(_, detail)| detail);
                Problem {
                    summary: format!(
                        "{address} is cut off from the others, which have a quorum: {reason}"
                    ),
                    advice: "check the network and the peer certificates between the members, and \
                             use another endpoint meanwhile"
                        .to_owned(),
                }
            }
        }
    }
}

/// What this host knows of the members that a waiting one misses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Others {
    Unknown,
    /// A majority of the voters answers this host.
    AreRunning,
    HaveQuorum,
}

/// `None` if the endpoint does not say that it waits. The other checks report why it is unreachable.
pub async fn ask(settings: &Settings, address: &str, timeout: Duration) -> Option<Waiting> {
    parse(readiness(settings, address, timeout).await?.body())
}

/// Why a member that waits for nobody is not ready, such as a full disk. That needs no login.
pub async fn lack_of_readiness(
    settings: &Settings,
    address: &str,
    timeout: Duration,
) -> Option<String> {
    let response = readiness(settings, address, timeout).await?;
    Some(response.body().lines().find_map(|line| line.strip_prefix(FAILED))?.to_owned())
}

/// Whether the member serves a linearizable read in time.
pub async fn is_ready(settings: &Settings, address: &str, timeout: Duration) -> bool {
    let response = readiness(settings, address, timeout).await;
    response.is_some_and(|response| response.status().is_success())
}

async fn readiness(
    settings: &Settings,
    address: &str,
    timeout: Duration,
) -> Option<Response<String>> {
    let request = http_client::get(settings, address, PATH);
    tokio::time::timeout(timeout, request).await.ok()?.ok()
}

fn parse(body: &str) -> Option<Waiting> {
    let text = body.lines().find_map(|line| line.strip_prefix(FAILED))?;
    if !matches!(Cause::of_text(text), Cause::NoQuorum | Cause::WaitsForMembers) {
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
        let parsed = |text: &str| parse(&format!("{FAILED}{text}\n"));
        let reason = "no quorum: waiting for m2 (refused)".to_owned();
        let expected = Waiting { reason, advice: "Start it. Or not".to_owned() };
        assert_eq!(parsed("no quorum: waiting for m2 (refused). Start it. Or not"), Some(expected));
        assert_eq!(parsed("etcdserver: request timed out"), None);
    }
}
