//! Checks whether Instar can take over an etcd cluster in place, and estimates the write pause.
//!
//! The checks also apply halfway, when some members already run Instar and forward to etcd, and
//! afterwards, when some still run etcd. All members are asked, not only the given endpoints.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use instar_config::limits::{TAKEOVER_DISK_PERCENT, TAKEOVER_DISK_RESERVE_BYTES};
use instar_doctor::{Finding, not_checked};
use instar_etcd::majority::{self, Contradiction, Count, EtcdReport};
use instar_etcd::member::{EtcdMember, Flags};
use instar_storage::takeover::TakeoverDir;
use proto::etcdserverpb as pb;

use super::servers::{Server, Servers, voter_ids};
use crate::client::Client;
use crate::commands::{local_etcd, rpc};
use crate::failure::{Cause, Failure};
use crate::go;

/// The major and minor versions of etcd whose files the server reads.
const RELEASES: RangeInclusive<(u64, u64)> = (3, 5)..=(3, 7);
/// The write pause for an empty store, and for each gigabyte in use. Measured with three
/// members on one host with two cores: 1.8 s for 37 MB, and 32 s for 1 GB.
const PAUSE_FIXED: Duration = Duration::from_secs(1);
const PAUSE_PER_GB: Duration = Duration::from_secs(30);
const GB: u64 = 1_000_000_000;

const STOP_ETCD: &str = "stop etcd on that member now, and start Instar there: etcd can no longer \
    serve its clients";
const FIX_FORWARDING: &str = "that member's log says why. If etcd has lost its quorum, replace the \
    remaining etcd members with Instar. Otherwise check their client URLs and the forwarding \
    member's certificates";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    Doctor,
    /// It runs the server's checks itself, and estimates the pause in its summary.
    Rehearsal {
        /// Whether clients may log in by certificate, and the user has not said that they can do
        /// without a forwarding member.
        has_certificate_users: bool,
    },
}

/// An endpoint that has responded. A member that forwards returns the status of another.
pub type Endpoint<'a> = (&'a str, pb::StatusResponse);

/// A member, and the URL at which it has responded and with what; or why it has not.
type Surveyed<'m> = (&'m pb::Member, Result<(&'m str, Server), String>);

/// Says why an endpoint fails ordinary requests, if a take-over may be the reason.
pub async fn explain_failure(servers: Servers<'_>, address: &str) -> Option<Finding> {
    match servers.identify(address).await.ok()? {
        Server::Forwarding { has_upstream: false, .. } => Some(cannot_forward(address)),
        Server::Etcd if !servers.has_quorum(address).await => Some(Finding::Problem(
            format!("{address} runs etcd, and serves no linearizable read"),
            "start the other members; if they run Instar, stop this one now and start Instar there",
        )),
        _ => None,
    }
}

/// Returns nothing if every member that responds is served by Instar itself. `client` is connected
/// to a voter that has a leader. The pair is a member's data directory and `--wal-dir`.
pub async fn check(
    servers: Servers<'_>,
    client: Option<&Client>,
    endpoints: &[Endpoint<'_>],
    members: &[pb::Member],
    (directory, wal): (&Path, Option<&Path>),
    caller: Caller,
) -> Vec<Finding> {
    let surveyed = join_all(members.iter().map(|member| survey(servers, endpoints, member))).await;
    if responses(&surveyed).all(|(.., server)| *server == Server::Instar) {
        return Vec::new();
    }
    let on_etcd = responses(&surveyed).filter(|(.., server)| **server == Server::Etcd);
    let mut reports = join_all(on_etcd.map(|(_, url, _)| servers.report(url))).await;
    let on_instar = responses(&surveyed).filter(|(.., server)| **server != Server::Etcd);
    let count = Count::new(voter_ids(members), on_instar.map(|(member, ..)| member.id).collect());
    if responses(&surveyed).any(|(.., server)| *server == Server::Instar) {
        // The advice discards writes, so only a quorum of this very cluster may lead to it.
        reports.retain(|it| it.has_quorum && !it.voters.is_disjoint(&count.voters));
        return match (Count { takes_over: true, ..count }).contradiction(&reports) {
            Some(found) => vec![two_clusters(&found)],
            None => surveyed.iter().filter_map(left_behind).collect(),
        };
    }
    let mut found = Vec::new();
    let mut statuses = Vec::from_iter(endpoints.iter().map(|it| it.1.clone()));
    for surveyed in &surveyed {
        found.push(check_member(servers, surveyed, &mut statuses).await);
        found.extend(count_of_forwarding(surveyed, &count, &reports));
    }
    let statuses: Vec<&pb::StatusResponse> = statuses.iter().collect();
    let cluster_id = statuses.iter().find_map(|status| Some(status.header.as_ref()?.cluster_id));
    found.extend(count_of_files(directory, wal, cluster_id, &count, &reports));
    found.extend(obstacles(&statuses));
    // Otherwise the next step would stop etcd for a take-over that is then refused.
    if !statuses.iter().all(|status| is_supported(&status.version)) {
        return found;
    }
    found.extend(majority(&count, members));
    if let Some(client) = client {
        let mut urls = members.iter().flat_map(|member| &member.client_ur_ls);
        let uses_tls = urls.any(|url| servers.settings.is_secure(url));
        client.restart_timeout(servers.invocation.duration("command-timeout"));
        let is_enabled = has_authentication(client).await;
        if is_enabled == Ok(true) && caller == (Caller::Rehearsal { has_certificate_users: true }) {
            found.push(Finding::Problem(
                "take-over: clients that log in only by certificate fail at a member that forwards to etcd".to_owned(),
                "give such clients the endpoints of all members, or a password, or replace the members \
                 in quick succession; then pass --allow-certificate-users",
            ));
        }
        found.extend(authentication(is_enabled, uses_tls && caller == Caller::Doctor));
    }
    let in_use = statuses.iter().map(|status| status.db_size_in_use).max().unwrap_or(0);
    let in_use = u64::try_from(in_use).unwrap_or(0);
    // The disk check has already reported a directory that cannot be used.
    let free = instar_storage::free_bytes(directory).ok().flatten();
    found.push(disk_space(in_use, &directory.to_string_lossy(), free));
    if caller == Caller::Doctor {
        if TakeoverDir::is_needed(directory, wal) {
            found.push(local_etcd::check(directory).await);
        }
        found.push(pause(in_use));
    }
    found
}

fn responses<'a>(
    surveyed: &'a [Surveyed<'a>],
) -> impl Iterator<Item = (&'a pb::Member, &'a str, &'a Server)> {
    surveyed.iter().filter_map(|(member, found)| {
        found.as_ref().ok().map(|(url, server)| (*member, *url, server))
    })
}

fn describes(status: &pb::StatusResponse, member: &pb::Member) -> bool {
    status.header.as_ref().is_some_and(|header| header.member_id == member.id)
}

/// Tries the endpoints that returned the member's status, and then its advertised client URLs.
async fn survey<'m>(
    servers: Servers<'_>,
    endpoints: &'m [Endpoint<'m>],
    member: &'m pb::Member,
) -> Surveyed<'m> {
    for (url, _) in endpoints.iter().filter(|(_, status)| describes(status, member)) {
        if let Ok(server @ (Server::Etcd | Server::Instar)) = servers.identify(url).await {
            return (member, Ok((*url, server)));
        }
    }
    let mut why = "it was never started".to_owned();
    for url in &member.client_ur_ls {
        match servers.identify(url).await {
            Ok(server) => return (member, Ok((url.as_str(), server))),
            Err(failure) => why = format!("{url}: {failure}"),
        }
    }
    (member, Err(why))
}

/// Adds the status of a member that runs etcd to `statuses`.
async fn check_member(
    servers: Servers<'_>,
    (member, found): &Surveyed<'_>,
    statuses: &mut Vec<pb::StatusResponse>,
) -> Finding {
    let name = label(member);
    let why = match found {
        Err(why) => why.clone(),
        Ok((url, Server::Etcd)) => match servers.status(url).await {
            Ok(status) if describes(&status, member) => {
                let finding = runs_etcd(member, &status.version);
                statuses.push(status);
                return finding;
            }
            Ok(_) => format!("another member responds at {url}"),
            Err(failure) => format!("{url}: {failure}"),
        },
        Ok((_, Server::Forwarding { has_upstream: false, .. })) => return cannot_forward(&name),
        Ok(_) => {
            let role = role(member);
            return Finding::Ok(format!(
                "take-over: {name} runs Instar, forwards to etcd and does not vote yet{role}"
            ));
        }
    };
    Finding::Problem(
        format!("take-over: {name} cannot be checked ({why})"),
        "start that member, remove it from the cluster, or add it to --endpoints",
    )
}

fn cannot_forward(name: &str) -> Finding {
    let summary = format!("take-over: {name} runs Instar, and can forward to no etcd member");
    Finding::Problem(summary, FIX_FORWARDING)
}

fn two_clusters(found: &Contradiction) -> Finding {
    Finding::Problem(
        format!("take-over: two clusters may be accepting writes: {found}"),
        "stop the members that run Instar now, and go back to etcd on them (docs/takeover.md)",
    )
}

/// Makes the check that a member makes before the fence, for the voters that it counts.
fn contradiction(
    subject: &str,
    voters: BTreeSet<u64>,
    count: &Count,
    reports: &[EtcdReport],
) -> Option<Finding> {
    let found = Count::new(voters, count.on_instar.clone()).contradiction(reports)?;
    Some(Finding::Problem(
        format!("take-over: etcd contradicts {subject}: {found}"),
        "run etcd on that member until it has caught up; if the problem persists, use `instarctl \
         migrate`",
    ))
}

fn count_of_forwarding(
    (member, found): &Surveyed<'_>,
    count: &Count,
    reports: &[EtcdReport],
) -> Option<Finding> {
    let Ok((_, Server::Forwarding { voters: Some(voters), .. })) = found else { return None };
    contradiction(&label(member), voters.clone(), count, reports)
}

/// Counts the voters as the server would, if `directory` is the data directory of an etcd member.
fn count_of_files(
    directory: &Path,
    wal: Option<&Path>,
    cluster_id: Option<u64>,
    count: &Count,
    reports: &[EtcdReport],
) -> Option<Finding> {
    if !TakeoverDir::is_needed(directory, wal) {
        return None;
    }
    let subject = format!("the files in {}", directory.display());
    let unchecked = |why: &str| not_checked(&format!("take-over: {subject}"), why);
    let snap = directory.join("member/snap");
    let wal = wal.map_or_else(|| directory.join("member/wal"), Path::to_owned);
    // The limit on learners is not known here, and decides nothing about voters.
    let flags = Flags { max_learners: u32::MAX, force_new_cluster: false };
    Some(match EtcdMember::read_unlocked(&snap, &snap, &wal, flags) {
        Err(error) => unchecked(&error.to_string()),
        Ok(etcd) if Some(etcd.cluster_id) != cluster_id => unchecked("they are another cluster's"),
        Ok(etcd) => {
            let voters = etcd.members.voter_ids();
            let summary = format!("take-over: {subject} name {} voters", voters.len());
            contradiction(&subject, voters, count, reports).unwrap_or(Finding::Ok(summary))
        }
    })
}

async fn has_authentication(client: &Client) -> Result<bool, Failure> {
    match rpc!(client, Read, auth.auth_status(pb::AuthStatusRequest {})) {
        // With authentication on, etcd may require the root role for this request.
        Err(failure) if failure.cause == Cause::PermissionDenied => Ok(true),
        response => response.map(|status| status.enabled),
    }
}

fn label(member: &pb::Member) -> String {
    majority::label(member.id, &member.name)
}

fn role(member: &pb::Member) -> &'static str {
    if member.is_learner { "; as a learner it is not part of a majority" } else { "" }
}

/// Parses the major and minor version.
fn release(version: &str) -> Option<(u64, u64)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

fn is_supported(version: &str) -> bool {
    release(version).is_some_and(|release| RELEASES.contains(&release))
}

/// Reports a member that still has to follow the majority.
fn left_behind((member, found): &Surveyed<'_>) -> Option<Finding> {
    let name = label(member);
    match found {
        Ok((_, Server::Etcd)) => Some(Finding::Problem(
            format!("take-over: {name} still runs etcd, and the cluster runs Instar"),
            STOP_ETCD,
        )),
        Ok((_, Server::Forwarding { .. })) => Some(Finding::Problem(
            format!("take-over: {name} has not joined the members that took over yet"),
            "that member must first copy the state from the others; if the problem persists, see \
             its log",
        )),
        _ => None,
    }
}

fn runs_etcd(member: &pb::Member, version: &str) -> Finding {
    let summary = format!("take-over: {} runs etcd {version}{}", label(member), role(member));
    if is_supported(version) {
        Finding::Ok(summary)
    } else if release(version).is_some_and(|release| release < *RELEASES.start()) {
        Finding::Problem(
            summary,
            "Instar reads the files of etcd 3.5 to 3.7: upgrade to 3.5 first, or use \
             `instarctl migrate`",
        )
    } else {
        Finding::Problem(
            summary,
            "Instar reads the files of etcd 3.5 to 3.7: change to one of them first, or use \
             `instarctl migrate`",
        )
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
            "repair the member in `alarm list` first, because the take-over copies one member's \
             data to all members",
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

/// Says how many voters must be replaced, and which members next.
fn majority(count: &Count, members: &[pb::Member]) -> Vec<Finding> {
    let voters = count.voters.len();
    let replaced = count.replaced();
    let majority = voters / 2 + 1;
    let summary = format!(
        "take-over: it starts when {majority} of {voters} voters run Instar ({replaced} do)"
    );
    let on_etcd = members.iter().filter(|member| !count.on_instar.contains(&member.id));
    let names: Vec<String> = on_etcd.map(label).collect();
    let mut found = vec![if replaced > count.replaceable() && !count.takes_over {
        Finding::Problem(
            format!("{summary}, and etcd has lost its quorum"),
            "replace the remaining members now: nothing is served until then",
        )
    } else {
        Finding::Ok(summary)
    }];
    if !names.is_empty() {
        found.push(Finding::Ok(format!("take-over: next, {}", count.next_step(&names))));
    }
    found
}

fn authentication(is_enabled: Result<bool, Failure>, uses_tls: bool) -> Vec<Finding> {
    let notes = match is_enabled {
        Err(why) => return vec![not_checked("take-over: authentication", why)],
        Ok(false) => return Vec::new(),
        Ok(true) => [
            Some("simple tokens become invalid, and clients authenticate again"),
            uses_tls.then_some(
                "a forwarding member returns Unavailable to clients that authenticate only by \
                 certificate, so those clients need other endpoints until the take-over",
            ),
        ],
    };
    let note = |note| Finding::Ok(format!("take-over: authentication is on: {note}"));
    notes.into_iter().flatten().map(note).collect()
}

pub fn needed_disk_bytes(in_use: u64) -> u64 {
    in_use.saturating_mul(TAKEOVER_DISK_PERCENT) / 100 + TAKEOVER_DISK_RESERVE_BYTES
}

/// etcd does not report its free space, so only the local `directory` can be compared.
fn disk_space(in_use: u64, directory: &str, free: Option<u64>) -> Finding {
    let needed = needed_disk_bytes(in_use);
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

pub fn expected_pause(in_use: u64) -> Duration {
    let copying = PAUSE_PER_GB.as_secs().saturating_mul(in_use).saturating_add(GB / 2) / GB;
    PAUSE_FIXED + Duration::from_secs(copying)
}

fn pause(in_use: u64) -> Finding {
    let pause = go::duration(expected_pause(in_use));
    Finding::Ok(format!("take-over: writes pause for about {pause} ({} in use)", go::size(in_use)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(finding: &Finding) -> String {
        match finding {
            Finding::Ok(summary) => format!("ok {summary}"),
            Finding::Problem(summary, _) => format!("MEND {summary}"),
            other => format!("{other:?}"),
        }
    }

    fn status(version: &str) -> pb::StatusResponse {
        pb::StatusResponse { version: version.to_owned(), ..Default::default() }
    }

    #[test]
    fn only_etcd_3_5_to_3_7_is_supported() {
        let voter = pb::Member { name: "a".to_owned(), ..Default::default() };
        let verdict = |version| text(&runs_etcd(&voter, version));
        for version in ["3.5.0", "3.6.18", "3.7.0-rc.1"] {
            assert_eq!(verdict(version), format!("ok take-over: a runs etcd {version}"));
        }
        for version in ["3.4.37", "3.8.0", "3.50.0", "4.5.0", "3", ""] {
            assert!(verdict(version).starts_with("MEND"), "{version}");
        }
    }

    #[test]
    fn next_step_counts_only_voters_and_names_the_members_to_stop() {
        let member = |id| pb::Member {
            id,
            name: format!("m{id}"),
            is_learner: id == 0,
            ..Default::default()
        };
        let advice = |voters: u64, on_instar: &[u64]| {
            let members: Vec<_> = (0..=voters).map(member).collect();
            let count = Count::new(voter_ids(&members), on_instar.iter().copied().collect());
            majority(&count, &members).iter().map(text).collect::<Vec<_>>()
        };
        assert_eq!(
            advice(3, &[0])[0],
            "ok take-over: it starts when 2 of 3 voters run Instar (0 do)"
        );
        assert!(advice(3, &[0])[1].contains("next, replace one voter"));
        assert!(advice(3, &[1])[1].contains("stop all remaining etcd members (m0, m2, m3)"));
        assert!(advice(4, &[0, 1])[1].contains("stop all remaining etcd members (m2, m3, m4)"));
        assert!(advice(4, &[1, 2])[0].starts_with("MEND"));
    }

    #[test]
    fn forwarding_member_is_checked_with_its_own_count() {
        let (member, url) = (pb::Member { id: 1, ..Default::default() }, "u".to_owned());
        let reports = [EtcdReport { url, voters: [1, 2, 3].into(), has_quorum: true }];
        let check = |voters: &[u64]| {
            let voters = Some(voters.iter().copied().collect());
            let surveyed = (&member, Ok(("", Server::Forwarding { has_upstream: true, voters })));
            count_of_forwarding(&surveyed, &Count::new([1, 2, 3].into(), [1].into()), &reports)
        };
        assert_eq!(check(&[1, 2, 3]), None);
        assert!(text(&check(&[1]).unwrap()).contains("has a leader with a quorum"));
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
