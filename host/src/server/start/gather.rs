//! Keeps the facts of a waiting member up to date: it queries its peers and the archive, listens
//! for requests from other members, and watches the data directory.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, LocalBoxStream, StreamExt};
use instar_archive::StoreError;
use instar_config::{ClusterState, Config, Url};
use instar_env::thread;
use instar_raft::joining::record::Record;
use instar_raft::joining::survey::{Answer, Survey};
use instar_storage::Fingerprint;
use tokio::time::{Instant, sleep};

use super::added;
use super::facts::{Archive, Disk, Facts, Peer};
use crate::takeover::EtcdPeers;

/// The pause between two requests to one member, and between two looks at the directory.
pub const INTERVAL: Duration = Duration::from_millis(100);
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(2);
/// For how long changed files must stay as they are. An operator may still be copying them.
const SETTLING: Duration = Duration::from_secs(1);

pub enum Update {
    Peer(usize, Answer),
    OwnAddress(Answer),
    Archive(Archive),
    /// Time has passed.
    Tick,
    DiskChanging,
    DiskChanged,
}

pub type Updates<'a> = LocalBoxStream<'a, Update>;

/// The members to ask. Those of a forced member are only those of its files, which alone it removes.
pub fn peers(config: &Config, disk: &Disk) -> Vec<Peer> {
    let peer = |name: &str, urls, is_voter| Peer {
        name: name.to_owned(),
        urls,
        is_voter,
        answer: Answer::Pending,
    };
    let mut peers = Vec::new();
    if let Disk::Usable(record) | Disk::Unusable(_, record) = disk {
        let own_id = record.identity.map(|identity| identity.member_id);
        let is_own = |id, name: &str| own_id.map_or(name == config.name, |own| own == id);
        for member in record.members.iter().filter(|it| !is_own(it.id, &it.name)) {
            let name = if member.name.is_empty() {
                format!("{:x}", member.id)
            } else {
                member.name.clone()
            };
            peers.push(peer(
                &name,
                Url::parse_valid(&member.peer_urls),
                record.voters.contains(&member.id),
            ));
        }
    }
    if !matches!(disk, Disk::Usable(_)) {
        for member in config.initial_cluster.members.iter().filter(|it| it.name != config.name) {
            if peers.iter().all(|known| known.urls != member.peer_urls) {
                peers.push(peer(&member.name, member.peer_urls.clone(), false));
            }
        }
    }
    peers
}

/// Where the cluster expects this member. `None` if nothing depends on who answers there.
fn own_urls(config: &Config, disk: &Disk) -> Option<Vec<Url>> {
    let recorded = |record: &Record| record.own().map(|own| Url::parse_valid(&own.peer_urls));
    match disk {
        Disk::Usable(record) => {
            recorded(record).or_else(|| Some(config.advertise_peer_urls.clone()))
        }
        Disk::Unusable(..) => Some(config.advertise_peer_urls.clone()),
        Disk::Empty | Disk::LogDiskMissing => None,
    }
}

/// Asks all peers and this member's own address, each at its own pace.
pub fn answers<'a>(config: &Config, facts: &Facts, survey: &'a Survey) -> Updates<'a> {
    let keep_asking = |urls: Vec<Url>| {
        let urls = Arc::<[Url]>::from(urls);
        repeat(INTERVAL, move || ask(survey, urls.clone()))
    };
    let mut streams = Vec::new();
    for (index, peer) in facts.peers.iter().enumerate() {
        streams.push(
            keep_asking(peer.urls.clone()).map(move |it| Update::Peer(index, it)).boxed_local(),
        );
    }
    if let Some(urls) = own_urls(config, &facts.disk) {
        streams.push(keep_asking(urls).map(Update::OwnAddress).boxed_local());
    }
    stream::select_all(streams).boxed_local()
}

async fn ask(survey: &Survey, urls: Arc<[Url]>) -> Answer {
    let answer = survey.ask(&urls).await;
    // Without TLS, etcd's peer port does not speak HTTP/2.
    let etcd = EtcdPeers { connector: survey.connector.clone(), cluster_id: 0 };
    match (&answer, urls.first()) {
        (Answer::Garbled(_), Some(url)) if etcd.is_etcd(url.as_str()).await => Answer::Incompatible,
        _ => answer,
    }
}

/// Lists the archive again and again, because an operator may move it away.
pub fn archive<F>(has_cluster: F) -> Updates<'static>
where
    F: Fn() -> Result<bool, StoreError> + Clone + Send + 'static,
{
    let list = async |has_cluster: F| match thread::spawn_blocking(has_cluster).await {
        Ok(Ok(true)) => Archive::HasCluster,
        Ok(Ok(false)) => Archive::Nothing,
        Ok(Err(error)) => Archive::Unknown(error.to_string()),
        Err(error) => Archive::Unknown(error.to_string()),
    };
    repeat(ARCHIVE_INTERVAL, move || list(has_cluster.clone())).map(Update::Archive).boxed_local()
}

/// Ticks, and reports when the directory has differed from `seen` for a while without changing further.
pub fn disk(config: &Config, seen: Fingerprint) -> Updates<'_> {
    let mut changed: Option<(Fingerprint, Instant)> = None;
    let look = move |()| {
        let now = Fingerprint::of(&config.data_dir);
        match &changed {
            Some((last, since)) if *last == now && since.elapsed() >= SETTLING => {
                return Update::DiskChanged;
            }
            Some((last, _)) if *last == now => {}
            None if now == seen => {}
            _ => changed = Some((now, Instant::now())),
        }
        if changed.is_some() { Update::DiskChanging } else { Update::Tick }
    };
    repeat(INTERVAL, || async {}).map(look).boxed_local()
}

fn repeat<'a, T: 'a, Step: Future<Output = T> + 'a>(
    interval: Duration,
    step: impl Fn() -> Step + 'a,
) -> LocalBoxStream<'a, T> {
    let next = move |pause| {
        let step = step();
        async move {
            sleep(pause).await;
            Some((step.await, interval))
        }
    };
    stream::unfold(Duration::ZERO, next).boxed_local()
}

impl Facts {
    pub fn record_answer(&mut self, config: &Config, index: usize, mut answer: Answer) {
        // With stale names, one empty member could answer for another that has data.
        if let Answer::Empty { cluster_id, member_id } = answer
            && cluster_id == self.flags.cluster_id
            && let Some(other) = config.initial_cluster.members.iter().find(|it| it.id == member_id)
            && other.name != self.peers[index].name
        {
            answer = Answer::Garbled(format!("{} answers at its address", other.name));
        }
        if let Answer::Running(running) = &answer
            && config.auto_join.is_none()
            && config.initial_cluster_state == ClusterState::Existing
        {
            let Config { initial_cluster, name, max_learners, .. } = config;
            self.added = Some(added::find(initial_cluster, name, *max_learners, &running.cluster));
        }
        self.peers[index].answer = answer;
    }
}
