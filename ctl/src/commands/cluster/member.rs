//! `member add`, `remove`, `update`, `list` and `promote`.

use instar_config::logging::shell_word;
use proto::etcdserverpb as pb;
use proto::instar::v1::AddReplicaRequest;

use crate::command_line::Invocation;
use crate::commands::kv::get::is_serializable;
use crate::commands::{connect, rpc};
use crate::failure::Failure;
use crate::go;
use crate::output::{Format, Reply, write_out};

pub async fn add(mut invocation: Invocation) -> Result<(), Failure> {
    let name = match invocation.arguments.as_slice() {
        [] => return Err(Failure::arguments("member name not provided")),
        [name] => name.clone(),
        args => {
            let urls = args.iter().filter(|arg| arg.to_lowercase().starts_with("http"));
            let suggestion: String =
                urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
            return Err(Failure::arguments(format!("too many arguments{suggestion}")));
        }
    };
    let urls = peer_urls(&invocation)?;
    let is_learner = invocation.flag("learner");
    let is_replica = invocation.flag("replica");
    if is_learner && is_replica {
        return Err(Failure::arguments("--learner and --replica cannot be combined"));
    }
    let (client, output) = connect(&mut invocation).await?;
    let peer_urls = split(&urls)?;
    let response = if is_replica {
        let request = AddReplicaRequest { peer_urls };
        rpc!(client, Never, instar_cluster.add_replica(request))?
    } else {
        let request = pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner };
        rpc!(client, Never, cluster.member_add(request))?
    };
    let environment = environment(&name, &urls, &response);
    output.print(&Reply::MemberAdd { response, is_replica })?;
    match output.format {
        Format::Simple => write_out(environment.as_bytes()),
        _ => Ok(()),
    }
}

/// Formats the environment variables to start the new member with.
fn environment(name: &str, urls: &str, response: &pb::MemberAddResponse) -> String {
    let new = response.member.as_ref().map_or(0, |member| member.id);
    let cluster: Vec<String> = response
        .members
        .iter()
        .flat_map(|member| {
            let name = if member.id == new { name } else { &member.name };
            member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
        })
        .collect();
    // Scripts expect etcdctl's double quotes, but a shell expands some characters inside them.
    let quote = |text: &str| match go::quote(text.as_bytes()) {
        quoted if quoted.contains(['$', '`', '!', '\\']) => shell_word(text),
        quoted => quoted,
    };
    format!(
        "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        quote(name),
        quote(&cluster.join(",")),
        quote(urls)
    )
}

pub async fn remove(mut invocation: Invocation) -> Result<(), Failure> {
    let id = id(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let response = rpc!(client, Never, cluster.member_remove(pb::MemberRemoveRequest { id }))?;
    output.print(&changed(id, "removed from", response.header, response.members))
}

pub async fn update(mut invocation: Invocation) -> Result<(), Failure> {
    let id = id(&invocation)?;
    let urls = peer_urls(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let request = pb::MemberUpdateRequest { id, peer_ur_ls: split(&urls)? };
    let response = rpc!(client, Never, cluster.member_update(request))?;
    output.print(&changed(id, "updated in", response.header, response.members))
}

pub async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    let linearizable = !is_serializable(&invocation.text("consistency"))?;
    let (client, output) = connect(&mut invocation).await?;
    let request = pb::MemberListRequest { linearizable };
    let response = rpc!(client, Read, cluster.member_list(request))?;
    output.print(&Reply::MemberList(response))
}

pub async fn promote(mut invocation: Invocation) -> Result<(), Failure> {
    let id = id(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let response = rpc!(client, Never, cluster.member_promote(pb::MemberPromoteRequest { id }))?;
    output.print(&changed(id, "promoted in", response.header, response.members))
}

fn changed(
    id: u64,
    how: &str,
    header: Option<pb::ResponseHeader>,
    members: Vec<pb::Member>,
) -> Reply {
    let cluster = header.map_or(0, |header| header.cluster_id);
    let text = format!("Member {id:16x} {how} cluster {cluster:16x}");
    Reply::MembersChanged { text, response: pb::MemberListResponse { header, members } }
}

/// Splits and validates peer URLs. Each must have a scheme, host and port, and no path.
fn split(urls: &str) -> Result<Vec<String>, Failure> {
    urls.split(',').map(|url| checked(url.trim())).collect()
}

fn checked(url: &str) -> Result<String, Failure> {
    let invalid = |why: &str| Err(Failure::error(format!("{why}: {url}")));
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    if !["http", "https", "unix", "unixs"].contains(&scheme) {
        return invalid("URL scheme must be http, https, unix, or unixs");
    }
    if scheme.starts_with("unix") {
        return Ok(url.to_owned());
    }
    let (host, path) = rest.split_once('/').map_or((rest, ""), |(host, path)| (host, path));
    let port = host.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
    match port {
        Some(Ok(_)) if path.is_empty() && !rest.ends_with('/') => Ok(url.to_owned()),
        Some(Ok(_)) => invalid("URL must not contain a path"),
        _ => invalid("URL address does not have the form \"host:port\""),
    }
}

fn peer_urls(invocation: &Invocation) -> Result<String, Failure> {
    match invocation.text("peer-urls") {
        urls if urls.is_empty() => Err(Failure::arguments("member peer urls not provided")),
        urls => Ok(urls),
    }
}

fn id(invocation: &Invocation) -> Result<u64, Failure> {
    let [id] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("member ID is not provided"));
    };
    go::parse_unsigned(id, 16).map_err(|why| {
        Failure::arguments(format!("bad member ID arg ({why}), expecting ID in Hex"))
    })
}
