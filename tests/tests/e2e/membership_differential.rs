//! Compares membership changes with etcd: the rejections, and the output of etcdctl and instarctl.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, Program, instarctl};
use tests::ctl::Ctl;
use tests::needs_etcd;
use tests::wait::Wait;
use tonic::{Code, Status};

use super::maintenance::alarm;

const FORMATS: [&str; 4] = ["simple", "json", "table", "fields"];
/// A member ID that does not exist.
const UNKNOWN_ID: u64 = 0x1234;

type Outcome = Result<String, (Code, String)>;

fn outcome(response: Result<String, Status>) -> Outcome {
    response.map_err(|status| (status.code(), status.message().to_owned()))
}

/// Summarises members by whether they have a name, their URL counts and their learner flag. IDs,
/// URLs and therefore the order differ between clusters.
fn summarize(members: &[pb::Member]) -> String {
    let mut rows: Vec<String> = members
        .iter()
        .map(|member| {
            let (urls, clients) = (member.peer_ur_ls.len(), member.client_ur_ls.len());
            format!("{} {urls} {clients} {}", member.name.is_empty(), member.is_learner)
        })
        .collect();
    rows.sort();
    rows.join("; ")
}

async fn add(client: &Client, urls: &[&str], is_learner: bool) -> (Outcome, u64) {
    let peer_ur_ls = urls.iter().map(|url| (*url).to_owned()).collect();
    let request = pb::MemberAddRequest { peer_ur_ls, is_learner };
    let response =
        client.cluster.clone().member_add(request).await.map(tonic::Response::into_inner);
    let member =
        response.as_ref().ok().and_then(|response| response.member.clone()).unwrap_or_default();
    let has_revision = |header: &Option<pb::ResponseHeader>| {
        header.as_ref().map(|header| (header.revision, header.raft_term > 0))
    };
    let response = response.map(|response| {
        let (urls, header) = (&member.peer_ur_ls, has_revision(&response.header));
        format!("{urls:?} {} {header:?}: {}", member.is_learner, summarize(&response.members))
    });
    (outcome(response), member.id)
}

async fn remove(client: &Client, id: u64) -> Outcome {
    outcome(client.member_remove(id).await.map(|members| summarize(&members)))
}

async fn promote(client: &Client, id: u64) -> Outcome {
    outcome(client.member_promote(id).await.map(|members| summarize(&members)))
}

async fn update(client: &Client, id: u64, url: &str) -> Outcome {
    let updated = client.member_update(id, vec![url.to_owned()]).await;
    outcome(updated.map(|members| summarize(&members)))
}

async fn move_leader(client: &Client, id: u64) -> Outcome {
    outcome(client.move_leader(id).await.map(|()| String::new()))
}

/// Returns the responses of a single-member cluster to each kind of change.
async fn single_member(cluster: &Cluster) -> Result<Vec<(&'static str, Outcome)>> {
    let client = cluster.client(0);
    let own = client.members().await?[0].clone();
    let own_url = own.peer_ur_ls[0].as_str();
    let mut responses = Vec::new();
    for (what, urls) in [
        ("add: no URLs", &[][..]),
        ("add: invalid URL", &["nonsense"][..]),
        ("add: another scheme", &["ftp://127.0.0.1:1"][..]),
        ("add: no port", &["http://127.0.0.1"][..]),
        ("add: a path", &["http://127.0.0.1:1/path"][..]),
        ("add: one of two URLs is invalid", &["http://127.0.0.1:1", "x"][..]),
        ("add: own URL", &[own_url][..]),
        ("add: own URL and another", &["http://127.0.0.1:1", own_url][..]),
    ] {
        responses.push((what, add(&client, urls, false).await.0));
    }
    responses.push(("remove: unknown member", remove(&client, UNKNOWN_ID).await));
    responses.push(("remove: the last one", remove(&client, own.id).await));
    responses.push(("promote: unknown member", promote(&client, UNKNOWN_ID).await));
    responses.push(("promote: a voter", promote(&client, own.id).await));
    responses
        .push(("update: unknown member", update(&client, UNKNOWN_ID, "http://127.0.0.1:1").await));
    responses.push(("update: unchanged URL", update(&client, own.id, own_url).await));
    responses.push(("move: to an unknown member", move_leader(&client, UNKNOWN_ID).await));
    responses.push(("move: to itself", move_leader(&client, own.id).await));

    let (added, learner) = add(&client, &["http://127.0.0.1:4", " http://127.0.0.1:3"], true).await;
    responses.push(("add: a learner", added));
    responses.push(("add: a second learner", add(&client, &["http://127.0.0.1:5"], true).await.0));
    responses
        .push(("add: the learner's URL", add(&client, &["http://127.0.0.1:3"], false).await.0));
    responses.push(("promote: a learner that is not running", promote(&client, learner).await));
    responses.push(("update: the URL of another", update(&client, learner, own_url).await));
    responses.push(("update: a learner", update(&client, learner, "http://127.0.0.1:6").await));
    responses.push(("move: to a learner", move_leader(&client, learner).await));
    responses.push(("remove: a learner", remove(&client, learner).await));
    responses.push(("remove: again", remove(&client, learner).await));
    responses.push(("promote: a removed one", promote(&client, learner).await));
    responses.push(("update: a removed one", update(&client, learner, "http://127.0.0.1:7").await));
    responses.push(("put", outcome(client.put("k", "v").await.map(|_| String::new()))));
    Ok(responses)
}

/// Retries a request until the response is not the error `not_yet`.
async fn until_settled(mut send: impl AsyncFnMut() -> Outcome, not_yet: &str) -> Result<Outcome> {
    let wait = Wait::new("the response changes");
    loop {
        let response = send().await;
        if response.as_ref().err().is_none_or(|(_, text)| text != not_yet) {
            return Ok(response);
        }
        wait.pause(not_yet).await?;
    }
}

/// Returns the responses of a three-member cluster before and after one member goes down.
async fn one_down(cluster: &mut Cluster) -> Result<Vec<(&'static str, Outcome)>> {
    const UNHEALTHY: &str = "etcdserver: unhealthy cluster";
    let leader = cluster.leader().await?;
    let (follower, down) = ((leader + 1) % 3, (leader + 2) % 3);
    let client = cluster.client(leader);
    let [follower_id, down_id] =
        [cluster.id(leader, follower).await?, cluster.id(leader, down).await?];
    // etcd accepts the change only after its members have been connected for a while.
    let learner = async || add(&client, &["http://127.0.0.1:1"], true).await.0;
    let mut responses = vec![("add: all members are up", until_settled(learner, UNHEALTHY).await?)];
    let members = client.members().await?;
    let id = members.iter().find(|member| member.is_learner).context("a learner")?.id;
    responses.push(("remove: the learner", remove(&client, id).await));
    let via_follower = move_leader(&cluster.client(follower), follower_id).await;
    responses.push(("move: sent to a follower", via_follower));

    cluster.members[down].kill();
    let unhealthy = async || {
        let (response, id) = add(&client, &["http://127.0.0.1:2"], true).await;
        if response.is_ok() {
            // The leader has not detected the failure yet.
            drop(remove(&client, id).await);
            tokio::time::sleep(Duration::from_millis(1_100)).await;
            return Err((Code::Ok, "not yet".to_owned()));
        }
        response
    };
    responses.push(("add: a learner, one is down", until_settled(unhealthy, "not yet").await?));
    responses.push(("add: one is down", add(&client, &["http://127.0.0.1:8"], false).await.0));
    responses.push(("remove: one that is up", remove(&client, follower_id).await));
    responses.push(("remove: the one that is down", remove(&client, down_id).await));
    responses.push(("put", outcome(client.put("k", "v").await.map(|_| String::new()))));
    Ok(responses)
}

fn compare(etcd: &[(&'static str, Outcome)], subject: &[(&'static str, Outcome)]) -> Result<()> {
    let differ: Vec<String> = etcd
        .iter()
        .zip(subject)
        .filter(|(etcd, subject)| etcd != subject)
        .map(|(etcd, here)| format!("{}\n  etcd: {:?}\n  here: {:?}", etcd.0, etcd.1, here.1))
        .collect();
    ensure!(differ.is_empty() && etcd.len() == subject.len(), "{}", differ.join("\n"));
    Ok(())
}

/// Invalid membership changes, and some valid ones, get the same responses as from etcd.
pub async fn rejections_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let responses = async |program, name: &'static str| {
        let directory = ctx.directory.join(name);
        let single = ClusterSpec::new(program, 1, &directory.join("one")).start().await?;
        let mut all = single_member(&single).await.context(name)?;
        drop(single);
        let mut three = ClusterSpec::new(program, 3, &directory.join("three")).start().await?;
        all.extend(one_down(&mut three).await.context(name)?);
        anyhow::Ok(all)
    };
    let (etcd, subject) =
        tokio::try_join!(responses(Program::Etcd, "etcd"), responses(ctx.subject, "subject"))?;
    compare(&etcd, &subject)?;
    ctx.note(format!("{} changes", etcd.len()));
    Ok(Verdict::Passed)
}

/// Runs etcdctl commands against one cluster and records their normalised output.
struct Transcript<'a> {
    etcdctl: &'a Path,
    cluster: Cluster,
    /// Member IDs, newest first.
    ids: Vec<u64>,
    lines: Vec<(String, String)>,
}

impl Transcript<'_> {
    async fn run(&mut self, command: &str) -> Result<()> {
        let latest = self.ids.first().copied().unwrap_or_default();
        let first = self.ids.last().copied().unwrap_or_default();
        let own_url = self.cluster.members[0].peer_url();
        let filled = command
            .replace("LATEST", &format!("{latest:x}"))
            .replace("FIRST", &format!("{first:x}"))
            .replace("OWN", &own_url);
        let output = Ctl::new(self.etcdctl).at(&self.addresses(command)).run(&filled).await?;
        // Skip etcdctl's log lines and instarctl's hints.
        let is_message = |line: &&str| !line.starts_with('{') && !line.starts_with("Hint: ");
        let error = output.stderr.lines().rfind(is_message).unwrap_or_default();

        // Record the ID of any member that this command added.
        let known = self.cluster.client(0).cluster.clone();
        let list = known.clone().member_list(pb::MemberListRequest { linearizable: false }).await?;
        let list = list.into_inner();
        for member in &list.members {
            if !self.ids.contains(&member.id) {
                self.ids.insert(0, member.id);
            }
        }
        let header = list.header.unwrap_or_default();
        let text = format!("{:?}\n{}\n{error}", output.code, output.stdout);
        self.lines.push((command.to_owned(), self.normalize(&text, &header)));
        Ok(())
    }

    /// The endpoints for a command: all members for `move-leader`, otherwise the first member.
    fn addresses(&self, command: &str) -> String {
        let count = if command.starts_with("move-leader") { usize::MAX } else { 1 };
        let members = self.cluster.members.iter().take(count);
        let addresses = members.map(|member| member.address.clone());
        addresses.collect::<Vec<_>>().join(",")
    }

    /// Masks the values that differ between clusters, and sorts the output, whose order depends on
    /// member IDs.
    fn normalize(&self, text: &str, header: &pb::ResponseHeader) -> String {
        let mut text = text.to_owned();
        for (number, id) in self.ids.iter().rev().enumerate() {
            text = text.replace(&format!("{id:x}"), &format!("ID{number}"));
            text = text.replace(&id.to_string(), &format!("ID{number}"));
        }
        text = text
            .replace(&format!("{:x}", header.cluster_id), "CLUSTER")
            .replace(&header.cluster_id.to_string(), "CLUSTER")
            .replace(&format!("\"raft_term\":{}", header.raft_term), "\"raft_term\":TERM")
            .replace(&format!("\"RaftTerm\" : {}", header.raft_term), "\"RaftTerm\" : TERM");
        for member in &self.cluster.members {
            text = text.replace(&member.address, "ADDRESS").replace(&member.peer_url(), "PEER");
        }
        let is_end = |character: char| "\n,;[]{}".contains(character);
        let mut parts: Vec<String> = text
            .split(is_end)
            .map(|part| {
                part.split([' ', '-', '"', '+', '─', '┌', '├']).filter(|word| !word.is_empty())
            })
            .map(|words| words.collect::<Vec<_>>().join(" ").replace("ETCD_INITIAL_CLUSTER=", ""))
            .map(|part| part.trim().to_owned())
            .collect();
        parts.sort();
        parts.retain(|part| !part.is_empty());
        parts.join("\n")
    }
}

async fn run_commands(
    etcdctl: &Path,
    program: Program,
    directory: &Path,
) -> Result<Vec<(String, String)>> {
    let cluster = ClusterSpec::new(program, 1, directory).start().await?;
    let first = cluster.client(0).members().await?[0].id;
    let mut transcript = Transcript { etcdctl, cluster, ids: vec![first], lines: Vec::new() };
    for (at, format) in FORMATS.iter().enumerate() {
        alarm(&transcript.cluster.client(0), 1, first, 1).await?;
        for command in ["alarm list", "alarm disarm", "alarm list"] {
            transcript.run(&format!("{command} -w {format}")).await?;
        }
        for command in [
            format!("member add new --learner --peer-urls=http://127.0.0.1:{}", at + 1),
            "member list".to_owned(),
            "member list --consistency=s".to_owned(),
            "member list --hex".to_owned(),
            format!("member update LATEST --peer-urls=http://127.0.0.1:{}", at + 101),
            "member promote LATEST".to_owned(),
            "member remove LATEST".to_owned(),
            "member remove LATEST".to_owned(),
        ] {
            transcript.run(&format!("{command} -w {format}")).await?;
        }
    }
    for command in [
        "member add new --learner --peer-urls=OWN",
        "member add new --peer-urls=nonsense",
        "member add new",
        "member promote FIRST",
        "member remove FIRST",
        "member remove nonsense",
        "member update FIRST --peer-urls=OWN",
        "move-leader 1234",
    ] {
        transcript.run(command).await?;
    }
    transcript.cluster.grow(0, true).await?;
    transcript.run("member list").await?;
    transcript.run("member list -w json").await?;
    let client = transcript.cluster.client(0);
    let in_sync = async || {
        let put = client.put("k", "v").await;
        put.map(|_| ())
    };
    transcript.cluster.members[0].retry_until_ok(in_sync).await?;
    transcript.run("member promote LATEST").await?;
    transcript.run("member list -w fields").await?;
    transcript.run("move-leader LATEST").await?;
    Ok(transcript.lines)
}

/// The `member`, `alarm` and `move-leader` commands of etcdctl print the same for both servers, and
/// instarctl prints the same as etcdctl.
pub async fn etcdctl_output_matches(ctx: TestContext) -> Result<Verdict> {
    let etcdctl = needs_etcd!().etcdctl.clone();
    let ours = ctx.directory.join("etcdctl");
    symlink(instarctl()?, &ours).context("link instarctl")?;
    let [first, second, third] =
        ["etcd", "subject", "instarctl"].map(|name| ctx.directory.join(name));
    let (etcd, subject, instarctl) = tokio::try_join!(
        run_commands(&etcdctl, Program::Etcd, &first),
        run_commands(&etcdctl, ctx.subject, &second),
        run_commands(&ours, Program::Etcd, &third),
    )?;
    for (name, here) in [("with the subject", subject), ("by instarctl", instarctl)] {
        ensure!(etcd.len() == here.len(), "{} and {} commands", etcd.len(), here.len());
        for (etcd, here) in etcd.iter().zip(&here) {
            ensure!(etcd == here, "{}\n-- etcd:\n{}\n-- {name}:\n{}", etcd.0, etcd.1, here.1);
        }
    }
    ctx.note(format!("{} commands", etcd.len()));
    Ok(Verdict::Passed)
}
