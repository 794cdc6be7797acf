//! At a member's first start on this release, checks that no running peer is too old for it.
//!
//! Invariant: the check writes nothing, so the member's previous binary still finds its files as it left them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use instar_config::release::TooOld;
use instar_config::{Config, Environment, Url};
use instar_env::Runtime;
use instar_raft::PeerConnector;
use instar_raft::joining::record::Record;
use instar_raft::joining::survey::is_too_old;
use instar_storage::{DataDir, Remains};
use proto::instar::log::Member;
use proto::instar::peer::Identity;

use crate::server::error::ServerError;
use crate::server::refusals::Refused;

/// A peer that is down passes. If it returns with an old release, the running member rejects it.
pub fn check(
    config: &Config,
    data: &DataDir,
    connector: &Arc<PeerConnector>,
) -> Result<(), ServerError> {
    // The start reports or repairs a state that cannot be read.
    let Ok(remains) = Remains::of_state(data) else { return Ok(()) };
    let record = Record::read(&remains)?;
    let is_first_start =
        record.own().is_some_and(|own| own.environments != Environment::supported_names());
    if !is_first_start || config.force_new_cluster {
        return Ok(());
    }
    let own = data.identity();
    let ask = async |peer: &Member| {
        let identity = Identity {
            cluster_id: own.cluster_id,
            from_member_id: own.member_id,
            to_member_id: peer.id,
            data_incarnation: own.incarnation.to_vec().into(),
            history: record.history,
            ..Identity::default()
        };
        let urls = Url::parse_valid(&peer.peer_urls);
        is_too_old(connector, &urls, identity).await.then(|| TooOld { member: peer.name.clone() })
    };
    let peers = record.members.iter().filter(|member| member.id != own.member_id);
    let runtime = Runtime::new()?;
    let answers = runtime.block_on(join_all(peers.map(ask)));
    // Do not wait for a pending DNS lookup.
    runtime.shutdown_last(Duration::ZERO);
    answers.into_iter().flatten().next().map_or(Ok(()), |old| Err(Refused::TooOld(old).into()))
}
