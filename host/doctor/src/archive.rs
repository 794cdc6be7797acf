//! The check of the continuous archive. A cluster without one gets no finding.

use instar_config::limits;
use proto::instar::v1 as pb;

use crate::Finding;
use crate::load::member_name;

/// With a short interval, a busy member may still lag this much.
const LAG_MS_MIN: u64 = 10_000;

pub fn archive(history: &pb::HistoryResponse) -> Vec<Finding> {
    let mut with = Vec::new();
    let mut without = Vec::new();
    for pb::MemberHistory { member, archive, .. } in &history.members {
        let Some(member) = member.as_ref().filter(|it| it.error.is_empty()) else { continue };
        match archive {
            Some(status) => with.push((member_name(member), status)),
            None => without.push(member_name(member)),
        }
    }
    // Members that do not upload learn of progress late.
    let Some((_, latest)) = with.iter().max_by_key(|(_, it)| (it.revision, !it.lag_ms)) else {
        return Vec::new();
    };
    let mut found = Vec::from_iter(with.iter().flat_map(|(name, it)| problems(name, it)));
    without.extend(with.iter().filter(|(_, it)| it.url != latest.url).map(|it| it.0.clone()));
    if !without.is_empty() {
        let summary = format!("the archive at {} is not set on {}", latest.url, without.join(", "));
        found.push(Finding::Problem(summary, "give all members the same --archive-url"));
    }
    let mut recipients = with.iter().map(|(_, it)| &it.recipients).filter(|it| !it.is_empty());
    if recipients.next().is_some_and(|first| recipients.any(|other| other != first)) {
        let summary = "the members encrypt the archive to different recipients".to_owned();
        found.insert(0, Finding::Problem(summary, "give all members the same --archive-recipient"));
    }
    if found.is_empty() {
        let pb::ArchiveStatus { url, revision, lag_ms, .. } = latest;
        let lag_s = lag_ms / 1_000;
        found.push(if *revision == 0 {
            let advice = "its first base snapshot is being uploaded: run this again in a moment";
            Finding::Problem(format!("the archive at {url} restores nothing yet"), advice)
        } else {
            let point = format!("has revision {revision} ready to restore");
            Finding::Ok(format!("the archive at {url} {point}, and lags by {lag_s} s"))
        });
    }
    found
}

fn problems(name: &str, status: &pb::ArchiveStatus) -> Vec<Finding> {
    let pb::ArchiveStatus { url, revision, lag_ms, interval_ms, error, gap, .. } = status;
    let is_late =
        *lag_ms > interval_ms.saturating_mul(limits::ARCHIVE_LAG_INTERVALS).max(LAG_MS_MIN);
    let point = match revision {
        0 => "no point that is known to be restorable".to_owned(),
        _ => format!("revision {revision} as its last restorable point"),
    };
    let lag = format!("{name}: the archive at {url} has {point}, and lags by {} s", lag_ms / 1_000);
    let mut found = Vec::new();
    if !error.is_empty() {
        let advice = "check the archive's space, credentials and network; writes are not affected, \
                      and the member keeps retrying";
        found.push(Finding::Problem(format!("{lag}: {error}"), advice));
    } else if is_late {
        let advice = "a base snapshot may still be uploading; otherwise check the leader's \
            connection to the archive, and that all members reach the same archive";
        found.push(Finding::Problem(lag, advice));
    }
    if !gap.is_empty() {
        let advice = "points in the gap cannot be restored; `archive status` shows those that can";
        found.push(Finding::Problem(format!("{name}: the archive has a gap: {gap}"), advice));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summaries(statuses: &[Option<pb::ArchiveStatus>]) -> Vec<String> {
        let member = |(id, archive): (u64, &Option<_>)| pb::MemberHistory {
            member: Some(pb::LoadMember { id, ..Default::default() }),
            archive: archive.clone(),
            ..Default::default()
        };
        let members = (1..).zip(statuses).map(member).collect();
        let summary = |finding| match finding {
            Finding::Ok(summary) => summary,
            Finding::Problem(summary, _) => format!("! {summary}"),
            other => other.line(),
        };
        archive(&pb::HistoryResponse { header: None, members }).into_iter().map(summary).collect()
    }

    #[test]
    fn lag_errors_gaps_and_members_without_the_archive_are_problems() {
        let status = |revision, lag_ms, error: &str, gap: &str| {
            let (url, error, gap) = ("s3://a/".into(), error.into(), gap.into());
            let rest = pb::ArchiveStatus { interval_ms: 5_000, ..Default::default() };
            Some(pb::ArchiveStatus { url, revision, lag_ms, error, gap, ..rest })
        };
        assert!(summaries(&[None, None]).is_empty());
        let healthy = [status(7, 14_000, "", ""), status(9, 3_000, "", "")];
        let ok = "the archive at s3://a/ has revision 9 ready to restore, and lags by 3 s";
        assert_eq!(summaries(&healthy), [ok]);
        let empty = summaries(&[status(0, 0, "", "")]);
        assert_eq!(empty, ["! the archive at s3://a/ restores nothing yet"]);
        let with_keys = |keys: &str| {
            status(7, 0, "", "").map(|it| pb::ArchiveStatus { recipients: keys.into(), ..it })
        };
        assert!(summaries(&["a", "", "b"].map(with_keys))[0].ends_with("different recipients"));
        assert!(summaries(&["a", "", "a"].map(with_keys))[0].starts_with("the archive"));
        let expected = [
            "! member 1: the archive at s3://a/ has revision 7 as its last restorable point, and lags by 61 s",
            "! member 2: the archive at s3://a/ has revision 7 as its last restorable point, and lags by 1 s: denied",
            "! member 2: the archive has a gap: here",
            "! the archive at s3://a/ is not set on member 3",
        ];
        assert_eq!(
            summaries(&[status(7, 61_000, "", ""), status(7, 1_000, "denied", "here"), None]),
            expected
        );
    }
}
