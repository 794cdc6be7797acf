//! Without `--auto-join`: finds a member that an operator has added, and checks its flags against the
//! cluster.

use instar_config::{InitialCluster, InitialMember, Unresolved, Url};
use proto::instar::log::Member;
use proto::instar::peer as pb;

use super::facts::Joined;
use crate::server::refusals::JoinError;

fn has_data(member: &Member) -> bool {
    !member.data_incarnation.is_empty()
}

/// Matches the members in the flags with those of the cluster by peer URL. Only this member is
/// identified by name.
pub fn find(
    flags: &InitialCluster,
    name: &str,
    max_learners: u32,
    running: &pb::MembersResponse,
) -> Result<Joined, JoinError> {
    let listed = || {
        let each = running.members.iter().map(|member| {
            format!("{:x} {} {}", member.id, member.name, member.peer_urls.join(","))
        });
        format!("[{}]", each.collect::<Vec<_>>().join("; "))
    };
    let mut members = Vec::new();
    for member in &running.members {
        match flag_of(flags, member) {
            // Replicas come and go, so the flags need not list them.
            Ok(None) | Err(_) if member.is_replica => {}
            flag => members.push((member, flag)),
        }
    }
    if members.len() != flags.members.len() {
        return Err(JoinError::Count { running: listed() });
    }
    instar_config::check_support(&running.environment, &running.architecture)?;
    let mut own = None;
    for (member, flag) in members {
        match flag? {
            Some(flag) if flag.name == name => own = Some(member),
            Some(_) => {}
            None => {
                let id = member.id;
                let urls = member.peer_urls.join(",");
                return Err(JoinError::NoMatch { running: listed(), id, urls });
            }
        }
    }
    let learners = running.members.iter().filter(|it| it.is_learner && !it.is_replica).count();
    if learners > max_learners as usize {
        return Err(JoinError::TooManyLearners { learners, max: max_learners });
    }
    match own {
        Some(member) if has_data(member) => Err(JoinError::Bootstrapped(member.id)),
        Some(member) => Ok(Joined {
            cluster_id: running.cluster_id,
            member_id: member.id,
            first_machine: running.first_machine.clone(),
        }),
        None => Err(JoinError::Count { running: listed() }),
    }
}

/// As in etcd, host names are resolved, but only if no URL is equal as text.
fn flag_of<'f>(
    flags: &'f InitialCluster,
    member: &Member,
) -> Result<Option<&'f InitialMember>, Unresolved> {
    let urls = Url::parse_valid(&member.peer_urls);
    if let Some(flag) = flags.members.iter().find(|flag| Url::same_places(&flag.peer_urls, &urls)) {
        return Ok(Some(flag));
    }
    let mut no_match = Ok(None);
    for flag in &flags.members {
        match Url::same_addresses(&flag.peer_urls, &urls) {
            Ok(true) => return Ok(Some(flag)),
            Ok(false) => {}
            Err(error) => no_match = Err(error),
        }
    }
    no_match
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use instar_config::{ARCHITECTURE, Environment};

    use super::*;

    fn member(id: u64, name: &str, url: &str, is_learner: bool, data: &'static [u8]) -> Member {
        Member {
            id,
            name: name.to_owned(),
            peer_urls: vec![url.to_owned()],
            is_learner,
            data_incarnation: data.into(),
            ..Member::default()
        }
    }

    fn running(last: Member) -> pb::MembersResponse {
        let members = vec![member(1, "a", "http://127.0.0.1:1", false, b"data of a"), last];
        let first_machine = Bytes::from_static(b"a component");
        let (environment, architecture) =
            (Environment::NEWEST.to_string(), ARCHITECTURE.to_owned());
        pb::MembersResponse {
            cluster_id: 77,
            members,
            first_machine,
            environment,
            architecture,
            ..pb::MembersResponse::default()
        }
    }

    #[test]
    fn other_replicas_need_not_be_listed_and_are_no_learners() {
        let replica = |id, url| Member { is_replica: true, ..member(id, "", url, true, b"") };
        let mut cluster = running(replica(9, "http://127.0.0.1:2"));
        cluster.members.push(replica(8, "http://127.0.0.1:3"));
        for more in ["", ",c=http://127.0.0.1:3"] {
            let flags = format!("a=http://127.0.0.1:1,b=http://127.0.0.1:2{more}");
            let flags = InitialCluster::parse(&flags, "token").unwrap();
            assert_eq!(find(&flags, "b", 0, &cluster).unwrap().member_id, 9);
        }
    }

    #[test]
    fn member_is_matched_by_peer_urls_and_adopts_the_cluster_ids() {
        let flags =
            InitialCluster::parse("x=http://localhost:1,b=http://127.0.0.1:2", "token").unwrap();
        let added = running(member(9, "", "http://127.0.0.1:2", false, b""));
        let joined = find(&flags, "b", 1, &added).unwrap();
        let first_machine = Bytes::from_static(b"a component");
        assert_eq!(joined, Joined { cluster_id: 77, member_id: 9, first_machine });
    }

    #[test]
    fn mismatches_are_rejected_with_etcd_messages() {
        let flags =
            InitialCluster::parse("a=http://127.0.0.1:1,b=http://127.0.0.1:2", "token").unwrap();
        let rejection = |running: &pb::MembersResponse, max| {
            find(&flags, "b", max, running).unwrap_err().to_string()
        };
        let mut alone = running(member(9, "", "http://127.0.0.1:2", false, b""));
        alone.members.pop();
        let elsewhere = running(member(9, "", "http://127.0.0.1:3", false, b""));
        let learner = running(member(9, "", "http://127.0.0.1:2", true, b""));
        let lost = running(member(9, "b", "http://127.0.0.1:2", false, b"data of b"));
        let mut newer = running(member(9, "", "http://127.0.0.1:2", false, b""));
        newer.environment = "wasmtime-99/1".to_owned();
        let mut foreign = running(member(9, "", "http://127.0.0.1:2", false, b""));
        foreign.architecture = "vax".to_owned();
        for (message, expected) in [
            (rejection(&foreign, 1), "the cluster runs on vax CPUs"),
            (rejection(&alone, 1), "member count is unequal"),
            (
                rejection(&elsewhere, 1),
                "PeerURLs: no match found for existing member (9, http://127.0.0.1:3)",
            ),
            (rejection(&learner, 0), "too many learner members in cluster"),
            (rejection(&lost, 1), "member 9 has already been bootstrapped"),
            (
                rejection(&newer, 1),
                "in the execution environment wasmtime-99/1, and this Instar has only",
            ),
        ] {
            assert!(message.contains(expected), "{message}");
        }
    }
}
