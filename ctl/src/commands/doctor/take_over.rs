//! Checks whether Instar can take over an etcd cluster in place, and estimates the write pause.
//!
//! The checks also apply halfway, when some members already run Instar and forward to etcd. Such a
//! member relays an etcd member's status, so only a response header tells it apart.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use instar_config::limits::{TAKEOVER_DISK_PERCENT, TAKEOVER_DISK_RESERVE_BYTES};
use instar_doctor::Finding;
use proto::etcdserverpb as pb;
use tonic::{Code, Response};

use crate::client::{Client, Retry};
use crate::command_line::Invocation;
use crate::commands::cluster::endpoint;
use crate::commands::rpc;
use crate::failure::Failure;
use crate::go;
use crate::settings::Settings;

/// The header that a member adds to the responses that it forwards from etcd.
const FORWARDING_HEADER: &str = "instar-forwarding";
/// The major and minor versions of etcd whose files the server reads.
const RELEASES: RangeInclusive<(u64, u64)> = (3, 5)..=(3, 7);
/// The write pause for an empty store, and for each gigabyte in use. Measured with three
/// members on one host with two cores: 1.8 s for 37 MB, and 32 s for 1 GB.
const PAUSE_FIXED: Duration = Duration::from_secs(1);
const PAUSE_PER_GB: Duration = Duration::from_secs(30);
const GB: u64 = 1_000_000_000;

/// What serves an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    Etcd,
    /// Instar on etcd's files, before the take-over.
    Forwarding,
    Instar,
}

/// The response of one endpoint.
#[derive(Clone, Debug)]
pub struct Observed {
    pub server: Server,
    pub status: pb::StatusResponse,
}

impl Observed {
    pub async fn at(client: &Client) -> Result<Self, Failure> {
        let status = client.call(Retry::Read, |connection| {
            let mut service = client.maintenance(connection);
            async move {
                let response = service.status(pb::StatusRequest {}).await?;
                let forwards = response.metadata().contains_key(FORWARDING_HEADER);
                Ok(response.map(|status| (status, forwards)))
            }
        });
        let (status, forwards) = status.await?;
        let server = match forwards {
            true => Server::Forwarding,
            false if lacks_instar_services(client).await => Server::Etcd,
            false => Server::Instar,
        };
        Ok(Self { server, status })
    }

    /// Whether the status is that of `member`. For a forwarding member, this cannot be known.
    fn describes(&self, member: &pb::Member) -> bool {
        self.server != Server::Forwarding
            && self.status.header.as_ref().is_some_and(|header| header.member_id == member.id)
    }
}

/// Instar reports an etcd version, so the version does not tell the two apart.
async fn lacks_instar_services(client: &Client) -> bool {
    let lacks = client.call(Retry::Never, |connection| {
        let mut service = client.machine(connection);
        async move {
            let listed = service.list(proto::instar::v1::ListRequest {}).await;
            Ok(Response::new(listed.is_err_and(|status| status.code() == Code::Unimplemented)))
        }
    });
    // etcd rejects an unknown service at once. Only Instar can wait, for a leader.
    lacks.await.is_ok_and(|lacks| lacks)
}

/// A member, and its response or why there is none.
type Surveyed<'m> = (&'m pb::Member, Result<Observed, String>);

/// Returns nothing if all `endpoints` are served by Instar itself. `client` is connected to a voter
/// that has a leader.
pub async fn check(
    (invocation, settings): (&Invocation, &Settings),
    client: Option<&Client>,
    endpoints: &[Observed],
    members: &[pb::Member],
) -> Vec<Finding> {
    if endpoints.iter().all(|endpoint| endpoint.server == Server::Instar) {
        return Vec::new();
    }
    let uses_tls = members.iter().flat_map(|it| &it.client_ur_ls).any(|it| settings.is_secure(it));
    let authentication = match client {
        Some(client) => authentication(has_authentication(client).await, uses_tls),
        None => Vec::new(),
    };
    let mut surveyed = Vec::new();
    for member in members {
        let observed = match endpoints.iter().find(|endpoint| endpoint.describes(member)) {
            Some(known) => Ok(known.clone()),
            None => observe(invocation, settings, member).await,
        };
        surveyed.push((member, observed));
    }
    if servers(&surveyed).any(|server| server == Server::Instar) {
        return surveyed.iter().filter_map(left_behind).collect();
    }
    let mut found: Vec<Finding> = surveyed.iter().map(member).collect();
    let statuses = surveyed.iter().flat_map(|(_, observed)| observed).chain(endpoints);
    let statuses: Vec<&pb::StatusResponse> = statuses.map(|observed| &observed.status).collect();
    found.extend(obstacles(&statuses));
    found.push(majority(&surveyed));
    found.extend(authentication);
    let in_use = statuses.iter().map(|status| status.db_size_in_use).max().unwrap_or(0);
    let in_use = u64::try_from(in_use).unwrap_or(0);
    let directory = invocation.text("data-dir");
    // The disk check has already reported a directory that cannot be used.
    let free = instar_storage::free_bytes(Path::new(&directory)).ok();
    found.extend([disk_space(in_use, &directory, free), pause(in_use)]);
    found
}

fn servers(surveyed: &[Surveyed<'_>]) -> impl Iterator<Item = Server> {
    surveyed.iter().flat_map(|(_, observed)| observed).map(|observed| observed.server)
}

/// Queries a member at its advertised client URLs, until one responds.
async fn observe(
    invocation: &Invocation,
    settings: &Settings,
    member: &pb::Member,
) -> Result<Observed, String> {
    let mut why = "it was never started".to_owned();
    for url in &member.client_ur_ls {
        let observed =
            async { Observed::at(&endpoint::connect(invocation, settings, url).await?).await };
        why = match observed.await {
            Ok(it) if it.server == Server::Forwarding || it.describes(member) => return Ok(it),
            Ok(_) => format!("another member responds at {url}"),
            Err(failure) => format!("{url}: {failure}"),
        };
    }
    Err(why)
}

async fn has_authentication(client: &Client) -> Result<bool, Failure> {
    match rpc!(client, Read, auth.auth_status(pb::AuthStatusRequest {})) {
        // With authentication on, etcd may require the root role for this request.
        Err(failure) if failure.message == "etcdserver: permission denied" => Ok(true),
        response => response.map(|status| status.enabled),
    }
}

fn label(member: &pb::Member) -> String {
    match member.name.as_str() {
        "" => format!("member {:x}", member.id),
        name => name.to_owned(),
    }
}

/// Parses the major and minor version.
fn release(version: &str) -> Option<(u64, u64)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

/// Reports a member that still has to follow the majority.
fn left_behind((member, observed): &Surveyed<'_>) -> Option<Finding> {
    let runs_etcd = observed.as_ref().is_ok_and(|observed| observed.server == Server::Etcd);
    runs_etcd.then(|| {
        Finding::Problem(
            format!("take-over: {} still runs etcd, and the cluster runs Instar", label(member)),
            "replace its binary with instar: it then rejoins the cluster",
        )
    })
}

fn member((member, observed): &Surveyed<'_>) -> Finding {
    let name = label(member);
    let role = if member.is_learner { "; as a learner it is not part of a majority" } else { "" };
    match observed {
        Err(why) => Finding::Problem(
            format!("take-over: {name} cannot be checked ({why})"),
            "start or remove it, or add it to --endpoints; if it forwards and authentication is \
             on, pass --user",
        ),
        Ok(Observed { server: Server::Forwarding, .. }) => Finding::Ok(format!(
            "take-over: {name} runs Instar, forwards to etcd and does not vote yet{role}"
        )),
        Ok(Observed { status, .. }) => {
            let summary = format!("take-over: {name} runs etcd {}{role}", status.version);
            match release(&status.version).is_some_and(|release| RELEASES.contains(&release)) {
                true => Finding::Ok(summary),
                false => Finding::Problem(
                    summary,
                    "Instar reads the files of etcd 3.5 to 3.7: change to one of them first, or \
                     use `instarctl migrate`",
                ),
            }
        }
    }
}

/// Finds cluster-wide states that must end before a take-over.
fn obstacles(statuses: &[&pb::StatusResponse]) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut downgrades = statuses.iter().filter_map(|status| status.downgrade_info.as_ref());
    let releases: BTreeSet<_> = statuses.iter().map(|status| release(&status.version)).collect();
    if let Some(downgrade) = downgrades.find(|downgrade| downgrade.enabled) {
        found.push(Finding::Problem(
            format!("take-over: a downgrade to {} is in progress", downgrade.target_version),
            "finish it, or run `downgrade cancel`",
        ));
    } else if releases.len() > 1 {
        found.push(Finding::Problem(
            "take-over: the members run different minor versions of etcd".to_owned(),
            "finish the upgrade of etcd first",
        ));
    }
    let has_alarm = |alarm: pb::AlarmType| {
        let mut errors = statuses.iter().flat_map(|status| &status.errors);
        errors.any(|error| error.contains(alarm.as_str_name()))
    };
    if has_alarm(pb::AlarmType::Corrupt) {
        found.push(Finding::Problem(
            "take-over: the CORRUPT alarm is raised, so the members' data may differ".to_owned(),
            "repair the member in `alarm list` first: one member's data is copied to all",
        ));
    }
    if has_alarm(pb::AlarmType::Nospace) {
        found.push(Finding::Problem(
            "take-over: the NOSPACE alarm is raised, and would still reject writes".to_owned(),
            "compact and defragment, then run `alarm disarm`",
        ));
    }
    found
}

/// Says how many voters must be replaced, and whether etcd keeps its quorum until then.
fn majority(surveyed: &[Surveyed<'_>]) -> Finding {
    let voters: Vec<_> = surveyed.iter().filter(|(it, _)| !it.is_learner).cloned().collect();
    let replaced = servers(&voters).filter(|server| *server == Server::Forwarding).count();
    let (count, majority) = (voters.len(), voters.len() / 2 + 1);
    let summary = format!(
        "take-over: it starts when {majority} of {count} voters run Instar ({replaced} do)"
    );
    match count % 2 {
        1 => Finding::Ok(summary),
        _ => Finding::Problem(
            format!("{summary}, but etcd loses its quorum at {}", count / 2),
            "add or remove a voter first, or replace those two together: nothing is served between \
             them",
        ),
    }
}

fn authentication(is_enabled: Result<bool, Failure>, uses_tls: bool) -> Vec<Finding> {
    let notes = match is_enabled {
        Err(why) => return vec![Finding::Ok(format!("take-over: auth not checked ({why})"))],
        Ok(false) => return Vec::new(),
        Ok(true) => [
            Some("simple tokens become invalid, and clients authenticate again"),
            uses_tls.then_some(
                "a forwarding member returns Unavailable to callers known only by certificate, so \
                 they need other endpoints until the take-over",
            ),
        ],
    };
    let note = |note| Finding::Ok(format!("take-over: authentication is on: {note}"));
    notes.into_iter().flatten().map(note).collect()
}

/// etcd does not report its free space, so only the local `directory` can be compared.
fn disk_space(in_use: u64, directory: &str, free: Option<u64>) -> Finding {
    let needed = in_use.saturating_mul(TAKEOVER_DISK_PERCENT) / 100 + TAKEOVER_DISK_RESERVE_BYTES;
    let summary =
        format!("take-over: each member needs about {} of free disk space", go::size(needed));
    match free {
        Some(free) if free < needed => Finding::Problem(
            format!("{summary}, and {directory} has {}", go::size(free)),
            "free up space, or compact first; --data-dir selects the disk to check",
        ),
        _ => Finding::Ok(summary),
    }
}

fn pause(in_use: u64) -> Finding {
    let copying = PAUSE_PER_GB.as_secs().saturating_mul(in_use).saturating_add(GB / 2) / GB;
    let pause = go::duration(PAUSE_FIXED + Duration::from_secs(copying));
    Finding::Ok(format!("take-over: writes pause for about {pause} ({} in use)", go::size(in_use)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(finding: &Finding) -> String {
        match finding {
            Finding::Ok(summary) => format!("ok {summary}"),
            Finding::Problem(summary, _) => format!("MEND {summary}"),
        }
    }

    fn status(version: &str) -> pb::StatusResponse {
        pb::StatusResponse { version: version.to_owned(), ..Default::default() }
    }

    fn observed(server: Server, version: &str) -> Result<Observed, String> {
        Ok(Observed { server, status: status(version) })
    }

    #[test]
    fn only_etcd_3_5_to_3_7_is_supported() {
        let voter = pb::Member { name: "a".to_owned(), ..Default::default() };
        let verdict = |version| text(&member(&(&voter, observed(Server::Etcd, version))));
        for version in ["3.5.0", "3.6.18", "3.7.0-rc.1"] {
            assert_eq!(verdict(version), format!("ok take-over: a runs etcd {version}"));
        }
        for version in ["3.4.37", "3.8.0", "3.50.0", "4.5.0", "3", ""] {
            assert!(verdict(version).starts_with("MEND"), "{version}");
        }
    }

    #[test]
    fn majority_counts_only_voters() {
        let voter = pb::Member::default();
        let learner = pb::Member { is_learner: true, ..Default::default() };
        let mut surveyed = vec![
            (&voter, observed(Server::Forwarding, "3.6.0")),
            (&learner, observed(Server::Forwarding, "3.6.0")),
            (&voter, observed(Server::Etcd, "3.6.0")),
            (&voter, Err("timed out".to_owned())),
        ];
        let odd = text(&majority(&surveyed));
        assert_eq!(odd, "ok take-over: it starts when 2 of 3 voters run Instar (1 do)");
        surveyed.push((&voter, observed(Server::Etcd, "3.6.0")));
        let even = text(&majority(&surveyed));
        assert!(even.starts_with("MEND") && even.ends_with("loses its quorum at 2"), "{even}");
    }

    #[test]
    fn downgrades_mixed_releases_and_alarms_are_obstacles() {
        let found = |other: pb::StatusResponse| {
            obstacles(&[&status("3.6.1"), &other]).iter().map(text).collect::<String>()
        };
        assert_eq!(found(status("3.6.2")), "");
        assert!(found(status("3.7.0")).contains("different minor versions"));
        let downgrade = pb::DowngradeInfo { enabled: true, target_version: "3.5.0".to_owned() };
        let downgrading = pb::StatusResponse { downgrade_info: Some(downgrade), ..status("3.5.9") };
        assert_eq!(found(downgrading), "MEND take-over: a downgrade to 3.5.0 is in progress");
        for alarm in ["CORRUPT", "NOSPACE"] {
            let errors = vec![format!("memberID:7 alarm:{alarm} ")];
            assert!(found(pb::StatusResponse { errors, ..status("3.6.1") }).contains(alarm));
        }
    }

    #[test]
    fn estimates_grow_with_the_data() {
        let space = |free| text(&disk_space(2 * GB, "/data", Some(free)));
        assert_eq!(
            space(6 * GB),
            "ok take-over: each member needs about 5.0 GB of free disk space"
        );
        assert!(space(4 * GB).starts_with("MEND") && space(4 * GB).ends_with("/data has 4.0 GB"));
        let expected = go::duration(PAUSE_FIXED + 2 * PAUSE_PER_GB);
        assert!(text(&pause(2 * GB)).contains(&format!("about {expected} (2.0 GB")));
        assert!(text(&pause(u64::MAX)).starts_with("ok"));
    }
}
