//! Clients that renew a lease for a while and then watch it expire. `check::leases` verifies their
//! recordings.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use proto::etcdserverpb as pb;
use proto::mvccpb::event::EventType;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::check::leases::{Health, LeaseObservation, LeaseRecording, LeaseState, check_lease};
use tests::client::{Client, prefix, within};
use tests::cluster::Cluster;
use tests::watching::{WatchStream, WatchUpdate};
use tokio::task::JoinSet;

const LEASES: i64 = 6;
const KEYS_PER_LEASE: usize = 2;
const REQUEST_TIMEOUT: Duration = Duration::from_millis(700);
const REQUEST_INTERVAL: Duration = Duration::from_millis(150);
/// How long past its TTL a lease may live after the faults. The bound is generous because the host
/// may be busy, and a renewal whose response was lost still extends the lease.
const EXTENSION: Duration = Duration::from_secs(15);
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Holders(JoinSet<LeaseRecording>);

fn directory(id: i64) -> String {
    format!("lease/{id}/")
}

impl Holders {
    /// Grants the leases on a healthy cluster. Each is then renewed for a random part of `length`.
    pub async fn start(
        cluster: &Cluster,
        epoch: Instant,
        length: Duration,
        random: &mut StdRng,
    ) -> Result<Self> {
        let mut holders = JoinSet::new();
        let member = cluster.members.last().context("no member")?;
        let client = member.client();
        for id in 1..=LEASES {
            let ttl = Duration::from_secs(random.random_range(2..4));
            let mut holder = Holder {
                recording: LeaseRecording { id, ttl, ..LeaseRecording::default() },
                members: (0..cluster.members.len()).map(|at| cluster.client(at)).collect(),
                random: StdRng::from_rng(random),
                epoch,
            };
            member.retry_until_ok(async || holder.grant(&client).await).await?;
            holders.spawn(holder.run(length.mul_f64(random.random())));
        }
        Ok(Self(holders))
    }

    /// Waits until all leases have expired, and checks their recordings. The cluster has been
    /// healthy since `healed`.
    pub async fn finish(self, client: &Client, healed: Duration) -> Result<()> {
        let recordings = tokio::time::timeout(EXPIRY_TIMEOUT, self.0.join_all()).await;
        for mut recording in recordings.context("a lease did not expire")? {
            recording.keys = keys_by_revision(client, recording.id).await?;
            let health = Health { since: healed, extension: EXTENSION };
            check_lease(&recording, health).map_err(anyhow::Error::msg)?;
        }
        Ok(())
    }
}

/// Returns the lease's key count after each revision that changed one of its keys, until none is
/// left.
async fn keys_by_revision(client: &Client, id: i64) -> Result<Vec<(i64, usize)>> {
    let pb::RangeRequest { key, range_end, .. } = prefix(&directory(id));
    let request =
        pb::WatchCreateRequest { key, range_end, start_revision: 1, ..Default::default() };
    let watching = WatchStream::open(client, request).await?;
    watching
        .wait("the deletion of a lease's keys", |log| log.events(0) >= 2 * KEYS_PER_LEASE)
        .await?;
    let (mut keys, mut count) = (Vec::new(), 0_usize);
    for update in watching.log(|log| log.updates.remove(&0)).unwrap_or_default() {
        let WatchUpdate::Event { event, .. } = update else { continue };
        count = if event.r#type() == EventType::Put { count + 1 } else { count.saturating_sub(1) };
        let revision = event.kv.unwrap_or_default().mod_revision;
        keys.pop_if(|(last, _)| *last == revision);
        keys.push((revision, count));
    }
    Ok(keys)
}

struct Holder {
    recording: LeaseRecording,
    members: Vec<Client>,
    random: StdRng,
    epoch: Instant,
}

impl Holder {
    /// Grants the lease and attaches its keys. Each attempt uses a new ID, because the lease of an
    /// earlier one may exist, or may have expired already.
    async fn grant(&mut self, client: &Client) -> Result<(), tonic::Status> {
        self.recording.id += LEASES;
        self.recording.seen.clear();
        let (id, sent) = (self.recording.id, self.epoch.elapsed());
        client.grant(id, self.recording.ttl.as_secs() as i64).await?;
        self.note(sent, LeaseState::Renewed);
        let put = |number| {
            let key = format!("{}{number}", directory(id)).into();
            let put = pb::PutRequest { key, lease: id, ..Default::default() };
            pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
        };
        let success = (0..KEYS_PER_LEASE).map(put).collect();
        client.txn_of(success).await?;
        Ok(())
    }

    fn note(&mut self, sent: Duration, what: LeaseState) {
        self.recording.seen.push(LeaseObservation { sent, received: self.epoch.elapsed(), what });
    }

    /// Renews the lease or reads its keys through a random member. Returns true if the response
    /// shows that the lease is gone.
    async fn is_gone(&mut self, renews: bool) -> bool {
        let client = &self.members[self.random.random_range(0..self.members.len())];
        let (id, sent) = (self.recording.id, self.epoch.elapsed());
        let request = async {
            Ok(match renews {
                true if client.keep_alive(id).await?.ttl > 0 => LeaseState::Renewed,
                false if client.range(prefix(&directory(id))).await?.count > 0 => {
                    LeaseState::Present
                }
                _ => LeaseState::Gone,
            })
        };
        // A request without a response proves nothing.
        let Ok(what) = within(REQUEST_TIMEOUT, request).await else { return false };
        self.note(sent, what);
        what == LeaseState::Gone
    }

    async fn run(mut self, renewed_for: Duration) -> LeaseRecording {
        let until = Instant::now() + renewed_for;
        while !self.is_gone(Instant::now() < until).await {
            tokio::time::sleep(REQUEST_INTERVAL).await;
        }
        // An expired lease must not reappear.
        for renews in [false, true, false] {
            self.is_gone(renews).await;
        }
        self.recording
    }
}
