//! The checks that look for the cause of overload, lagging watchers, fast growth or a lack of space.

use instar_config::logging::printable;
use proto::instar::v1 as pb;
use proto::instar::v1::top_request::{By, Sort};

use crate::{CheckError, Finding, failed};

pub const NO_LOAD_SERVICE: &str = "the server does not report its load: it runs etcd";
/// The most requests that [`load`] makes.
pub const LOAD_REQUESTS: u32 = 8;
/// A cluster is overloaded if requests wait this long on average, and at least one is always waiting.
const QUEUE_SECONDS: f64 = 0.01;
/// Two sums of the same rates differ by less.
const ROUNDING: f64 = 1e-6;
/// The revisions by which a watcher may lag.
const LAG: u64 = 1_000;
/// Growth is fast if, at its rate over the first number of seconds, it fills the quota within the
/// third. There must be samples for at least the second.
const GROWTH: [(u32, u32, f64); 2] = [(60, 15, 1_800.0), (3_600, 1_200, 86_400.0)];
/// A client is named as the cause of growth only if the data grows at most this many times as fast as it writes.
const GROWTH_PER_WRITE: f64 = 20.0;

/// A member gets its name when it first starts.
pub fn member_name(member: &pb::LoadMember) -> String {
    if member.name.is_empty() { format!("member {:x}", member.id) } else { member.name.clone() }
}

/// Checks for overload, lagging watchers and fast growth. `top` calls Load.Top.
pub async fn load<E: CheckError, F: Future<Output = Result<pb::TopResponse, E>>>(
    top: impl Fn(pb::TopRequest) -> F,
    history: &pb::HistoryResponse,
    quota_bytes: i64,
) -> Vec<Finding> {
    let checked =
        async {
            let clients = top(first(By::Client, Sort::Work)).await?;
            let total = clients.total.unwrap_or_default();
            let missing = clients.members.iter().filter(|member| !member.error.is_empty());
            let unreported = |it: &pb::LoadMember| {
                failed(&format!("the load of {}", member_name(it)), it.error.as_str())
            };
            let mut found = Vec::from_iter(missing.map(unreported));
            let heaviest = culprit(&top, Sort::Work, clients).await?;
            let mut finding = overload(&total, &heaviest);
            if matches!(finding, Finding::Problem(..)) {
                let sort = if total.refused > 0.0 { Sort::Refused } else { Sort::QueueTime };
                let clients = top(first(By::Client, sort)).await?;
                // Rates can be compared only within one response: each covers its own period.
                let total = clients.total.unwrap_or_default();
                let held_back = culprit(&top, sort, clients).await?;
                finding = own_limit(&total, &heaviest.0, &held_back).unwrap_or(finding);
            }
            found.push(finding);
            if total.lag >= LAG {
                let clients = top(first(By::Client, Sort::Lag)).await?;
                let (_, names) = culprit(&top, Sort::Lag, clients).await?;
                found.push(Finding::Problem(
                format!("watchers lag by up to {} revisions; the slowest belong to \
                    {names}", total.lag),
                "see `top --sort lag`; that client reads its events too slowly, or has stopped: \
                 restart it, or let it watch fewer keys",
            ));
            }
            if let Some((rate, seconds)) =
                history.members.iter().find_map(|it| growth(it, quota_bytes))
            {
                let clients = top(first(By::Client, Sort::BytesIn)).await?;
                let (usage, names) = culprit(&top, Sort::BytesIn, clients).await?;
                found.push(fast_growth(rate, seconds, usage.bytes_in, &names));
            }
            Ok(found)
        };
    checked.await.unwrap_or_else(|why: E| vec![failed("the load", why)])
}

/// `writes` is the current rate of the client that writes most, in bytes per second.
fn fast_growth(rate: f64, seconds: f64, writes: f64, names: &str) -> Finding {
    let minutes = (seconds / 60.0).ceil();
    // The rate covers minutes, so the client that caused it may have finished.
    let writer = if writes * GROWTH_PER_WRITE >= rate {
        format!("the largest share of the writes, {}/s, comes from {names}", size(writes))
    } else {
        "no single client writes much now".to_owned()
    };
    Finding::Problem(
        format!(
            "the data grows by {}/s, and fills the quota in {minutes} min; {writer}",
            size(rate)
        ),
        "see `top --by size`; if history grows, compact more often (--auto-compaction-retention); \
         otherwise stop the clients that write most, or delete keys",
    )
}

fn first(by: By, sort: Sort) -> pb::TopRequest {
    pb::TopRequest { by: by.into(), sort: sort.into(), limit: 1, ..Default::default() }
}

/// The usage of the first of `clients`, and its name with that of its first prefix.
async fn culprit<E, F: Future<Output = Result<pb::TopResponse, E>>>(
    top: &impl Fn(pb::TopRequest) -> F,
    sort: Sort,
    clients: pb::TopResponse,
) -> Result<(pb::Usage, String), E> {
    let pb::TopRow { client, user_agent, usage, .. } =
        clients.rows.into_iter().next().unwrap_or_default();
    let mut names = match (client.as_str(), user_agent.as_str()) {
        ("", _) => "many small clients".to_owned(),
        (_, "") => client.clone(),
        _ => format!("{client} ({user_agent})"),
    };
    let client = Some(client);
    let user_agent = Some(user_agent);
    let prefixes = top(pb::TopRequest { client, user_agent, ..first(By::Prefix, sort) }).await?;
    if let Some(row) = prefixes.rows.first().filter(|row| !row.key.is_empty()) {
        names += &format!(" on {}", printable(&row.key));
    }
    Ok((usage.unwrap_or_default(), names))
}

fn overload(total: &pb::Usage, (usage, names): &(pb::Usage, String)) -> Finding {
    let wait = total.queue_time / total.requests.max(1.0);
    let refused = total.refused;
    if refused == 0.0 && (wait < QUEUE_SECONDS || total.queue_time < 1.0) {
        return Finding::Ok("the cluster is not overloaded".to_owned());
    }
    let wait_ms = wait * 1e3;
    let percent = 100.0 * usage.work / total.work;
    Finding::Problem(
        format!(
            "overload: requests wait {wait_ms:.0} ms on average, and {refused:.1} per second are \
             refused; {percent:.0} % of the load is from {names}"
        ),
        "see `top` and `top --follow --client NAME`; fix that client, or limit it with \
         --client-limits",
    )
}

/// An overloaded member holds back its heaviest client. If only a lighter one waits, its own limit is why.
fn own_limit(
    total: &pb::Usage,
    heaviest: &pb::Usage,
    (usage, names): &(pb::Usage, String),
) -> Option<Finding> {
    let is_alone =
        total.refused - usage.refused < ROUNDING && total.queue_time - usage.queue_time < 1.0;
    let is_held_back = |usage: &pb::Usage| usage.refused > 0.0 || usage.queue_time >= 1.0;
    (is_alone && !is_held_back(heaviest)).then(|| {
        Finding::Problem(
            format!("requests of {names} wait or are refused, and those of other clients do not"),
            "that client has reached a limit: see `instarctl tenant list NAME` and --client-limits",
        )
    })
}

/// If a member's data grows fast, returns the bytes per second and the seconds until the quota.
fn growth(history: &pb::MemberHistory, quota_bytes: i64) -> Option<(f64, f64)> {
    let free = quota_bytes as f64 - history.samples.last()?.size_bytes as f64;
    GROWTH.into_iter().find_map(|(window, least, horizon)| {
        let start = history.samples.partition_point(|sample| sample.age_ms / 1_000 > window);
        let samples = &history.samples[start..];
        let (older, newer) = samples.split_at(samples.len() / 2);
        // Compactions make the size rise and fall, so compare its lowest points.
        let lowest = |half: &[pb::Sample]| half.iter().map(|sample| sample.size_bytes).min();
        let grown = lowest(newer)?.saturating_sub(lowest(older)?);
        let apart_ms = older.first()?.age_ms.saturating_sub(newer.first()?.age_ms);
        let rate = grown as f64 * 1e3 / f64::from(apart_ms.max(1));
        let [.., before, last] = samples else { return None };
        let is_known = older.first()?.age_ms / 1_000 >= least && last.revision > before.revision;
        (is_known && free > 0.0 && rate * horizon > free).then(|| (rate, free / rate))
    })
}

/// Names the prefix or the module that takes the most space. `has_retention` says whether
/// auto-compaction is on.
pub fn space(
    sizes: &pb::SizesResponse,
    modules: &[pb::ModuleStatus],
    has_retention: bool,
) -> Finding {
    let in_keys = sizes.total.as_ref().map_or(0, |it| it.live_bytes + it.history_bytes);
    let in_modules = modules.iter().map(module_bytes).sum::<u64>();
    let in_prefix = sizes.prefixes.first().map_or(0, |it| it.live_bytes + it.history_bytes);
    if let Some(module) = modules.iter().max_by_key(|it| module_bytes(it))
        && module_bytes(module) > in_prefix
    {
        let bytes = module_bytes(module) as f64;
        let percent = 100.0 * bytes / (in_keys + in_modules) as f64;
        let contents = module.usage.as_ref().and_then(|usage| usage.contents.as_ref());
        return Finding::Problem(
            format!("{percent:.0} % of the data is in the module {}: {}", module.name, size(bytes)),
            if contents.is_some_and(|it| it.request_id_bytes > it.private_bytes) {
                "most of the module's data is stored results of calls with a request ID: wait ten \
                 minutes for them to expire, and omit the ID from calls with large results"
            } else {
                "a compaction does not free a module's data: use the module's own procedures, such \
                 as `purge` of `queue`, or raise --quota-backend-bytes; `top --by size` has the \
                 details"
            },
        );
    }
    let (Some(largest), Some(total)) = (sizes.prefixes.first(), &sizes.total) else {
        return Finding::Ok("no key takes any space".to_owned());
    };
    let name = match &largest.prefix[..] {
        b"" => "the keys without a prefix".to_owned(),
        prefix => printable(prefix),
    };
    let keys =
        if largest.keys == 1 { "1 key".to_owned() } else { format!("{} keys", largest.keys) };
    let live = largest.live_bytes;
    let history = largest.history_bytes;
    let percent = 100.0 * (live + history) as f64 / (in_keys + in_modules) as f64;
    let live = size(live as f64);
    let history = size(history as f64);
    Finding::Problem(
        format!(
            "{percent:.0} % of the data is in {name}: {keys} with {live}, and {history} of \
             history"
        ),
        if total.history_bytes > total.live_bytes && has_retention {
            "most of the data is history that auto-compaction still keeps: run `compaction` with the \
             current revision, and shorten the retention or raise the quota with `limits set`"
        } else if total.history_bytes > total.live_bytes {
            "most of the data is history: run `compaction` with the current revision, and set \
             --auto-compaction-retention; `top --by size` has the details"
        } else {
            "see `top --by size --prefix PREFIX`; delete keys and run `compaction`, or raise \
             --quota-backend-bytes"
        },
    )
}

/// A module's private data, and the results for its request IDs.
pub fn module_bytes(module: &pb::ModuleStatus) -> u64 {
    let contents = module.usage.as_ref().and_then(|usage| usage.contents.as_ref());
    contents.map_or(0, |it| it.private_bytes + it.request_id_bytes)
}

pub(crate) fn size(bytes: f64) -> String {
    match bytes {
        ..1e6 => format!("{:.1} kB", bytes / 1e3),
        _ => format!("{:.1} MB", bytes / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    const QUOTA: i64 = 2_000_000_000;

    /// An hour of samples. `megabytes` gets the seconds since the first.
    fn history(megabytes: impl Fn(u32) -> f64) -> pb::MemberHistory {
        let sample = |seconds: u32| pb::Sample {
            age_ms: (3_595 - seconds) * 1_000,
            size_bytes: (megabytes(seconds) * 1e6) as u64,
            revision: seconds.into(),
            ..Default::default()
        };
        let samples = (0..3_600).step_by(5).map(sample).collect();
        pb::MemberHistory { samples, ..Default::default() }
    }

    /// The problems of a cluster whose only client has this usage.
    fn problems(usage: pb::Usage, history: pb::MemberHistory) -> Vec<String> {
        let (client, user_agent, key) = ("alice".to_owned(), "app/1".to_owned(), "/a/".into());
        let row = pb::TopRow { client, user_agent, key, usage: Some(usage), ..Default::default() };
        let top = pb::TopResponse { rows: vec![row], total: Some(usage), ..Default::default() };
        problems_of(|_| top.clone(), history)
    }

    fn problems_of(
        top: impl Fn(Sort) -> pb::TopResponse,
        history: pb::MemberHistory,
    ) -> Vec<String> {
        let history = pb::HistoryResponse { header: None, members: vec![history] };
        let top = |request: pb::TopRequest| std::future::ready(Ok::<_, &str>(top(request.sort())));
        let check = pin!(load(top, &history, QUOTA));
        let Poll::Ready(found) = check.poll(&mut Context::from_waker(Waker::noop())) else {
            panic!("nothing is to be waited for")
        };
        let summary = |finding| match finding {
            Finding::Problem(summary, _) => Some(summary),
            _ => None,
        };
        found.into_iter().filter_map(summary).collect()
    }

    #[test]
    fn remedy_for_a_large_module_depends_on_what_it_holds() {
        let remedy = |private_bytes, request_id_bytes| {
            let contents =
                pb::ModuleContents { private_bytes, request_id_bytes, ..Default::default() };
            let usage = pb::ModuleUsage { contents: Some(contents), ..Default::default() };
            let module = pb::ModuleStatus { usage: Some(usage), ..Default::default() };
            format!("{:?}", space(&pb::SizesResponse::default(), &[module], false))
        };
        assert!(remedy(3_000_000, 2_000).contains("`purge`"));
        assert!(remedy(2_000, 3_000_000).contains("expire"));
    }

    #[test]
    fn light_client_that_alone_waits_has_reached_its_own_limit() {
        let usage = |queue_time| pb::Usage { queue_time, ..Default::default() };
        let is_own = |total, heaviest| {
            own_limit(&usage(total), &usage(heaviest), &(usage(5.0), "red".to_owned())).is_some()
        };
        assert_eq!([is_own(5.1, 0.1), is_own(5.0, 5.0), is_own(9.0, 0.1)], [true, false, false]);
    }

    #[test]
    fn each_problem_names_its_client_and_prefix() {
        let calm = pb::Usage { requests: 100.0, work: 1.0, bytes_in: 1e5, ..Default::default() };
        assert_eq!(problems(calm, history(|_| 100.0)), [""; 0]);
        let strained = pb::Usage { queue_time: 5.0, lag: 5_000, ..calm };
        let expected = [
            "overload: requests wait 50 ms on average, and 0.0 per second are refused; 100 % of \
             the load is from alice (app/1) on /a/",
            "watchers lag by up to 5000 revisions; the slowest belong to alice (app/1) on /a/",
            "the data grows by 100.0 kB/s, and fills the quota in 274 min; the largest share of \
             the writes, 100.0 kB/s, comes from alice (app/1) on /a/",
        ];
        assert_eq!(problems(strained, history(|seconds| f64::from(seconds) / 10.0)), expected);
    }

    #[test]
    fn light_writer_is_not_named_as_the_cause_of_growth() {
        let light = pb::Usage { requests: 100.0, work: 1.0, bytes_in: 500.0, ..Default::default() };
        let found = problems(light, history(|seconds| f64::from(seconds) / 10.0));
        assert!(found[0].ends_with("274 min; no single client writes much now"), "{found:?}");
    }

    #[test]
    fn growth_is_fast_if_sudden_but_not_if_compactions_undo_it() {
        let sudden = history(|seconds| 100.0 + 5.0 * f64::from(seconds.saturating_sub(3_500)));
        assert_eq!(growth(&sudden, QUOTA).map(|(rate, _)| rate), Some(5e6));
        let sawtooth = history(|seconds| 300.0 + f64::from(seconds % 300) / 2.0);
        assert_eq!(growth(&sawtooth, QUOTA), None);
        assert_eq!(growth(&sudden, -1), None, "there is no quota");
    }

    #[test]
    fn falling_rate_of_one_clients_refusals_is_not_overload() {
        let usage = |refused| Some(pb::Usage { refused, ..Default::default() });
        let top = |sort| {
            let (client, own, total) =
                if sort == Sort::Work { ("root", 0.0, 0.21) } else { ("red", 0.2, 0.2) };
            let row =
                pb::TopRow { client: client.to_owned(), usage: usage(own), ..Default::default() };
            pb::TopResponse { rows: vec![row], total: usage(total), ..Default::default() }
        };
        assert_eq!(
            problems_of(top, history(|_| 100.0)),
            ["requests of red wait or are refused, and those of other clients do not"]
        );
    }
}
