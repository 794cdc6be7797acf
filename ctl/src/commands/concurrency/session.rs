//! The session shared by `lock` and `elect`: a lease that is kept alive, and its key in a queue.
//!
//! Invariant: a holder learns that it may lose its turn before the lease can expire. The times are
//! shares of the TTL, counted from when the last confirmed renewal was sent. They leave room for an
//! outage of half the TTL that begins just before a renewal is due.

use std::fmt;
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use tokio::sync::watch;

use super::queue::Entry;
use crate::client::Client;
use crate::commands::lease::renewal;
use crate::commands::rpc;
use crate::failure::Failure;

const RENEW_PERCENT: u32 = 10;
const TERMINATE_PERCENT: u32 = 75;
const KILL_PERCENT: u32 = 90;
const _: () = assert!(RENEW_PERCENT + 50 < TERMINATE_PERCENT && TERMINATE_PERCENT < KILL_PERCENT);
const RENEW_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Why a session has lost its turn.
#[derive(Debug, PartialEq, Eq)]
pub enum Loss {
    /// The end of a lease deletes the key too, and a watch reports that before the next renewal.
    KeyDeleted,
    LeaseEnded,
    Unconfirmed {
        last_error: Option<String>,
    },
}

impl fmt::Display for Loss {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::KeyDeleted => {
                write!(out, "its key was deleted, or its lease was revoked or has expired")
            }
            Self::LeaseEnded => write!(out, "its lease was revoked or has expired"),
            Self::Unconfirmed { last_error } => {
                write!(out, "its lease may expire, as no renewal was confirmed in time")?;
                last_error.iter().try_for_each(|error| write!(out, " ({error})"))
            }
        }
    }
}

/// When the holder's processes get SIGTERM and SIGKILL, unless the lease is renewed before.
#[derive(Clone, Copy, Debug)]
pub struct Deadlines {
    pub terminate: Instant,
    pub kill: Instant,
}

/// What a client asks for.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    pub name: &'a str,
    pub value: &'a str,
    pub ttl: i64,
    /// How long to wait for other clients. `None` has no limit.
    pub wait: Option<Duration>,
    /// If false, the session relies on its lease for the whole TTL.
    pub stops_on_loss: bool,
    /// The error if the lease is revoked during the wait.
    pub expired: &'static str,
}

#[derive(Debug)]
pub struct Session<'a> {
    client: &'a Client,
    lease: i64,
    ttl: Duration,
    /// The share of the TTL after which a missing renewal counts as a loss.
    loss_percent: u32,
    /// When the last confirmed renewal was sent. The lease lasts for at least its TTL from then.
    renewed_at: watch::Sender<Instant>,
    pub entry: Entry,
}

impl<'a> Session<'a> {
    /// Waits for the candidate's turn. Leaves the queue if it fails, or if `interrupt` completes.
    pub async fn acquire(
        client: &'a Client,
        candidate: Candidate<'_>,
        interrupt: impl Future<Output = ()>,
    ) -> Result<Self, Failure> {
        let mut queued = None;
        let failure = tokio::select! {
            turn = Self::wait(client, candidate, &mut queued) => match turn {
                Ok(()) => return Ok(queued.expect("a turn is that of a session")),
                Err(failure) => failure,
            },
            () = interrupt => Failure::error("context canceled"),
        };
        if let Some(session) = queued {
            // If this fails too, the key expires with its lease.
            drop(session.leave().await);
        }
        Err(failure)
    }

    /// A waiter holds nothing, so it outlasts any outage. If its lease has expired meanwhile, the
    /// waiter joins the queue again.
    async fn wait(
        client: &'a Client,
        candidate: Candidate<'_>,
        queued: &mut Option<Self>,
    ) -> Result<(), Failure> {
        let deadline = candidate.wait.and_then(|wait| Instant::now().checked_add(wait));
        'join: loop {
            let session = queued.insert(Self::join(client, candidate).await?);
            loop {
                let mut entry = session.entry.clone();
                let loss = tokio::select! {
                    biased;
                    loss = session.keep_alive() => Some(loss),
                    turn = entry.wait_for_turn(client, candidate.name, deadline) => {
                        turn.map(|()| None)?
                    }
                };
                session.entry = entry;
                match loss {
                    // A command must not start with most of the TTL gone.
                    None if Instant::now() < session.after(2 * RENEW_PERCENT) => return Ok(()),
                    None | Some(Loss::Unconfirmed { .. }) => {}
                    Some(_) => return Err(Failure::error(candidate.expired)),
                }
                match session.renew_after_outage(deadline).await {
                    Ok(()) if loss.is_none() => return Ok(()),
                    Ok(()) => {}
                    Err(Loss::LeaseEnded) => continue 'join,
                    Err(loss) => return Err(Failure::error(format!("cannot wait longer: {loss}"))),
                }
            }
        }
    }

    async fn join(client: &'a Client, candidate: Candidate<'_>) -> Result<Self, Failure> {
        let renewed_at = watch::Sender::new(Instant::now());
        let request = pb::LeaseGrantRequest { ttl: candidate.ttl, id: 0 };
        // A lease whose response is lost expires unused.
        let granted = rpc!(client, Idempotent, lease.lease_grant(request))?;
        Ok(Self {
            client,
            lease: granted.id,
            ttl: renewal::duration(granted.ttl),
            loss_percent: if candidate.stops_on_loss { TERMINATE_PERCENT } else { 100 },
            renewed_at,
            entry: Entry::enqueue(client, candidate.name, candidate.value, granted.id).await?,
        })
    }

    fn after(&self, percent: u32) -> Instant {
        *self.renewed_at.borrow() + self.ttl * percent / 100
    }

    pub fn deadlines(&self) -> Deadlines {
        Deadlines { terminate: self.after(TERMINATE_PERCENT), kill: self.after(KILL_PERCENT) }
    }

    /// Changes at each confirmed renewal.
    pub fn renewals(&self) -> watch::Receiver<Instant> {
        self.renewed_at.subscribe()
    }

    /// Renews the lease. Returns when the lease is gone, or may soon be.
    pub async fn keep_alive(&self) -> Loss {
        loop {
            tokio::time::sleep_until(self.after(RENEW_PERCENT).into()).await;
            if let Err(loss) = self.renew_before(self.after(self.loss_percent)).await {
                return loss;
            }
        }
    }

    async fn renew_before(&self, deadline: Instant) -> Result<(), Loss> {
        let mut last_error = None;
        while let sent_at = Instant::now()
            && sent_at < deadline
        {
            match renewal::renew_before(self.client, self.lease, deadline).await {
                Ok(Some(response)) if response.ttl > 0 => {
                    self.renewed_at.send_replace(sent_at);
                    return Ok(());
                }
                Ok(Some(_)) => return Err(Loss::LeaseEnded),
                Ok(None) => break,
                Err(failure) => {
                    last_error = Some(failure.message);
                    tokio::time::sleep_until(deadline.min(sent_at + RENEW_RETRY_DELAY).into())
                        .await;
                }
            }
        }
        Err(Loss::Unconfirmed { last_error })
    }

    /// Renews until the cluster answers promptly, or until `deadline` has passed.
    async fn renew_after_outage(&self, deadline: Option<Instant>) -> Result<(), Loss> {
        loop {
            match self.renew_before(Instant::now() + self.ttl / 2).await {
                Err(Loss::Unconfirmed { .. }) if deadline.is_none_or(|it| Instant::now() < it) => {}
                renewed => return renewed,
            }
        }
    }

    /// Renews the lease, and returns when the session has lost its turn.
    pub async fn lost(&self) -> Loss {
        tokio::select! {
            loss = self.keep_alive() => loss,
            () = self.entry.deleted(self.client) => Loss::KeyDeleted,
        }
    }

    pub async fn read(&self) -> Result<pb::RangeResponse, Failure> {
        self.entry.read(self.client).await
    }

    /// Deletes the key. Returns a loss if the key was already gone.
    pub async fn leave(&self) -> Result<Option<Loss>, Failure> {
        // After a TTL without renewals, the cluster deletes the key itself.
        let left = tokio::time::timeout(self.ttl, self.entry.leave(self.client)).await;
        Ok((!left.unwrap_or(Ok(true))?).then_some(Loss::KeyDeleted))
    }

    /// Like `leave`, but the cluster deletes the key, at `end` or a little later.
    pub async fn leave_at(&self, end: Instant) -> Result<Option<Loss>, Failure> {
        let rest = end.saturating_duration_since(Instant::now());
        if rest.is_zero() {
            return self.leave().await;
        }
        let request = pb::LeaseGrantRequest { ttl: rest.as_secs().cast_signed() + 1, id: 0 };
        let moved = async {
            let granted = rpc!(self.client, Idempotent, lease.lease_grant(request))?;
            self.entry.move_to(self.client, granted.id).await
        };
        let moved = tokio::time::timeout(self.ttl, moved).await.unwrap_or(Err(Failure::deadline()));
        let explain = |failure: Failure| failure.map(|why| format!("cannot keep the lock: {why}"));
        Ok((!moved.map_err(explain)?).then_some(Loss::KeyDeleted))
    }
}
