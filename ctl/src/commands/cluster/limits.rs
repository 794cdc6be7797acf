//! `limits`: shows and changes the quota and the retention of the whole cluster.

use instar_config::size;
use proto::instar::v1 as pb;
use serde_json::json;

use crate::command_line::Invocation;
use crate::commands::{connect, no_arguments, rpc};
use crate::failure::Failure;
use crate::go;
use crate::output::{Format, Output, line};

pub async fn show(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    print(&output, rpc!(client, Read, instar_cluster.limits(pb::LimitsRequest {})))
}

pub async fn set(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let given = |flag| invocation.is_given(flag).then(|| invocation.text(flag));
    let [quota, retention] = ["quota", "retention"].map(given);
    if quota.is_none() && retention.is_none() {
        return Err(Failure::arguments("give --quota, --retention or both"));
    }
    let [resets_quota, resets_retention] =
        [&quota, &retention].map(|it| it.as_deref() == Some("flags"));
    let changes = Some(pb::ClusterLimits {
        quota_bytes: quota.filter(|_| !resets_quota).as_deref().map(parse_quota).transpose()?,
        retention: retention
            .filter(|_| !resets_retention)
            .as_deref()
            .map(parse_retention)
            .transpose()?,
    });
    let request = pb::SetLimitsRequest { changes, resets_quota, resets_retention };
    let (client, output) = connect(&mut invocation).await?;
    print(&output, rpc!(client, Idempotent, instar_cluster.set_limits(request)))
}

fn parse_quota(text: &str) -> Result<i64, Failure> {
    if text == "none" {
        return Ok(-1);
    }
    let invalid = |why: &dyn std::fmt::Display| Failure::arguments(format!("--quota: {why}"));
    size::parse(text).map_err(|why| invalid(&why))?.try_into().map_err(|why| invalid(&why))
}

/// A bare number is refused, because the server's flag would read it as hours or as revisions.
fn parse_retention(text: &str) -> Result<pb::Retention, Failure> {
    let revisions = text.strip_suffix("revisions").and_then(|number| number.trim().parse().ok());
    let period = go::parse_duration(text).ok().and_then(|it| u64::try_from(it.as_nanos()).ok());
    match (revisions, period) {
        _ if text == "off" => Ok(pb::Retention::default()),
        (Some(revisions @ 1..), _) => Ok(pb::Retention { period_ns: 0, revisions }),
        (_, Some(period_ns @ 1..)) => Ok(pb::Retention { period_ns, revisions: 0 }),
        _ => Err(Failure::arguments(
            "--retention must be a duration such as 90m or 168h, a number such as 10000revisions, off, or flags",
        )),
    }
}

fn print(output: &Output, response: Result<pb::LimitsResponse, Failure>) -> Result<(), Failure> {
    let response = response.map_err(|failure| match failure {
        failure if failure.is_unimplemented() => {
            failure.with_hint("this server takes its limits only from its flags")
        }
        failure => failure,
    })?;
    let as_json = |limits: Option<pb::ClusterLimits>| {
        let pb::ClusterLimits { quota_bytes, retention } = limits.unwrap_or_default();
        let retention =
            retention.map(|it| json!({ "period_ns": it.period_ns, "revisions": it.revisions }));
        json!({ "quota_bytes": quota_bytes, "retention": retention })
    };
    match output.format {
        Format::Simple => line(instar_doctor::production::limits(&response).join("\n")),
        Format::Json => line(
            json!({ "cluster": as_json(response.cluster), "flags": as_json(response.flags) })
                .to_string(),
        ),
        other => Err(other.unsupported()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_needs_a_unit() {
        let parsed = |text| parse_retention(text).ok().map(|it| (it.period_ns, it.revisions));
        assert_eq!(
            ["2s", "5 revisions", "off"].map(parsed),
            [(2_000_000_000, 0), (0, 5), (0, 0)].map(Some)
        );
        assert_eq!(["5", "0", "-1h", "0revisions", ""].map(parsed), [None; 5]);
    }
}
