//! The services whose data is in the state machine: KV, Browse, Lease and Auth.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use instar_apply::command::RESOURCE_EXHAUSTED;
use instar_apply::{MachineDigest, TokenKey};
use instar_metrics::metrics;
use instar_node::kv_requests;
use instar_node::scheduler::{Client, Interrupted, Slot, Work, hold_until_sent, with_claim};
use instar_runtime::{Admission, Claim, PinnedView, QueryError, QueryResponse};
use instar_storage::View;
use proto::instar::log as log_pb;
use proto::instar::log::host_command::Kind;

use crate::admin::support;
use crate::backend::{
    AuthBackend, BrowseBackend, KvBackend, LeaseBackend, Priority, Query, RangeOutcome,
    ReadResponse, RequestError, WriteResponse,
};
use crate::node_backend::paced_view;
use crate::node_backend::proposed::Proposed;
use crate::node_backend::worker::NodeBackend;

const FREED_POLL_INTERVAL: Duration = Duration::from_millis(5);

impl KvBackend for NodeBackend {
    fn admit(&self, request: &[u8]) -> Result<Admission, RequestError> {
        self.with_reader(|reader| reader.admit(request, self.shared.max_txn_ops))
            .map_err(|error| self.shared.query_error(error))
    }

    async fn propose(
        &self,
        request: Bytes,
        slot: Option<Slot>,
    ) -> Result<WriteResponse, RequestError> {
        self.check_service()?;
        let guard = FailedProposalGuard;
        let proposed = Proposed { handle: &self.handle, slot };
        let mut outcome = match proposed.slot.as_ref().and_then(Slot::queue_time) {
            None => self.handle.propose(request).await?,
            // Boxed, like the reads below, because it is rare and would enlarge every put's future.
            Some(waited) => Box::pin(self.handle.propose_after(request, waited)).await?,
        };
        std::mem::forget(guard);
        let revision = outcome.revision;
        let deferred = outcome.view.take().map(|view| {
            (view, proposed.slot.as_ref().map_or_else(Client::member, |slot| slot.client().clone()))
        });
        // Its reads may wait for their connection, and other writes must not wait with them.
        proposed.applied(&self.shared.scheduler, &outcome);
        let body = outcome.response.map_err(RequestError::Rejected)?;
        let Some((view, client)) = deferred else { return Ok(WriteResponse { revision, body }) };
        match Box::pin(self.complete_response(body, view, client)).await {
            Ok(body) => Ok(WriteResponse { revision, body }),
            Err(error) => Err(applied_without_response(revision, error)),
        }
    }

    async fn query(&self, request: Bytes) -> Result<ReadResponse, RequestError> {
        self.check_service()?;
        let claim = self.shared.scheduler.response_memory().claim();
        loop {
            let view = self.shared.views.latest();
            let reply =
                self.with_reader(|reader| reader.query_through(&view, &view, &request, &claim));
            let Some(shortage) = claim.end_attempt() else {
                return self.respond(&view, &request, reply, claim);
            };
            drop(view);
            Box::pin(self.shared.scheduler.wait_for_memory(&claim, shortage)).await?;
        }
    }

    async fn query_range(
        &self,
        request: Bytes,
        mut slot: Slot,
    ) -> Result<RangeOutcome, RequestError> {
        self.check_service()?;
        let scheduler = &self.shared.scheduler;
        let (client, claim) = (slot.client().clone(), scheduler.response_memory().claim());
        loop {
            let view = self.shared.views.latest();
            // The read stops after its current slice if this future is dropped.
            let (read, _waiting) = scheduler.read(slot);
            let (own_view, own_request, own_claim) = (view.clone(), request.clone(), claim.clone());
            let ended = self.query_pool.run(move |reader| {
                let size = |reply: &QueryResponse| reply.body.len();
                paced_view::run(&own_view, read, size, |paced| {
                    reader.query_through(&own_view, paced, &own_request, &own_claim)
                })
            });
            let (reply, unsent) = match ended.await? {
                Ok(ended) => ended,
                Err(interrupted) => return Ok(RangeOutcome::Deferred(next_work(interrupted)?)),
            };
            let Some(shortage) = claim.end_attempt() else {
                return Ok(RangeOutcome::Served(
                    self.respond(&view, &request, reply, claim)?,
                    unsent,
                ));
            };
            drop((view, unsent));
            scheduler.wait_for_memory(&claim, shortage).await?;
            slot = scheduler.resume(client.clone(), Work::HugeRead).await?;
        }
    }

    async fn wait_for_removals(&self, bytes: u64) -> Result<bool, RequestError> {
        let (node, timeout) = (&self.shared.node, self.shared.request_timeout);
        let size = node.status.budget.quota_bytes().unwrap_or(u64::MAX).saturating_sub(bytes);
        let has_room = || self.shared.views.latest().size().in_use_bytes() < size;
        if !node.limits.compacts_early() {
            tokio::time::timeout(timeout, self.freed(size)).await.unwrap_or(Ok(()))?;
            return Ok(has_room());
        }
        let made_room = async {
            while !has_room() {
                if !node.limits.make_room(bytes).await {
                    return false;
                }
            }
            true
        };
        // The compaction goes on, so the client should retry. An alarm would stop all writes.
        tokio::time::timeout(timeout, made_room).await.map_err(|_| RequestError::NotProposed)
    }

    /// Compaction proceeds in steps through the log, so check again after each applied entry.
    async fn compacted(&self, revision: i64) -> Result<(), RequestError> {
        loop {
            let applied_index = self.shared.node.status.indices.applied();
            if self.finished_compaction()? >= revision {
                return self.freed(0).await;
            }
            self.check_service()?;
            let next = self.shared.node.status.indices.wait_applied(applied_index + 1);
            tokio::time::timeout(self.shared.request_timeout, next)
                .await
                .map_err(|_| RequestError::Timeout)?;
        }
    }
}

impl BrowseBackend for NodeBackend {
    async fn query_many<T: Send + 'static>(
        &self,
        priority: Priority,
        slot: Slot,
        work: impl FnOnce(&mut Query<'_>) -> Result<T, RequestError> + Send + 'static,
    ) -> Result<T, RequestError> {
        self.check_service()?;
        let pool = if priority == Priority::Low { &self.scan_pool } else { &self.query_pool };
        let shared = self.shared.clone();
        let done = pool.run_charged(slot, move |reader| {
            let view = shared.views.latest();
            work(&mut |request| {
                let reply = reader.query(&view, request);
                reply.map(read_response).map_err(|error| shared.query_error(error))
            })
        });
        done.await?
    }
}

impl LeaseBackend for NodeBackend {
    async fn renew_lease(&self, id: i64) -> Result<Option<i64>, RequestError> {
        self.check_service()?;
        Ok(self.leases.renew(id).await?)
    }

    async fn lease_remaining(&self, id: i64) -> Result<Option<i64>, RequestError> {
        self.check_service()?;
        Ok(self.leases.remaining(id).await?)
    }
}

impl AuthBackend for NodeBackend {
    async fn make_token_key(&self) -> Result<(), RequestError> {
        let key = Bytes::copy_from_slice(&rand::random::<TokenKey>());
        let command = log_pb::PutTokenKey { key };
        support::propose(&self.handle, Kind::PutTokenKey(command)).await
    }

    async fn sign_out(&self, command: log_pb::SignOut) -> Result<(), RequestError> {
        if !self.shared.is_upgrade_finalised()? {
            let message = "a token cannot be ended until the upgrade is finalised: run `instarctl \
                           upgrade finalise`, or change the user's password";
            return Err(support::reject(support::FAILED_PRECONDITION, message));
        }
        support::propose(&self.handle, Kind::SignOut(command)).await
    }

    fn check_auth_survives_rollback(&self) -> Result<(), RequestError> {
        let view = self.shared.views.latest();
        let slots =
            instar_apply::slots(&*view).map_err(|error| self.shared.storage_error(&error))?;
        let Ok(previous) = MachineDigest::try_from(&slots.previous[..]) else { return Ok(()) };
        let is_known = instar_apply::is_authentication_known(&*view, &previous);
        if is_known.map_err(|error| self.shared.storage_error(&error))? {
            return Ok(());
        }
        let message = "cannot enable authentication while the cluster can roll back to a machine that does not \
         support it and would serve every client: finalise the active machine first (`instarctl \
         machine finalise`)";
        Err(support::reject(support::FAILED_PRECONDITION, message))
    }
}

impl NodeBackend {
    /// Runs the reads that the state machine has left out of the response to a write, as one large
    /// read of the client.
    async fn complete_response(
        &self,
        body: Bytes,
        PinnedView(view): PinnedView,
        client: Client,
    ) -> Result<Bytes, RequestError> {
        let mut work = Work::LargeRead;
        let mut claim = self.shared.scheduler.response_memory().claim();
        loop {
            let slot = self.shared.scheduler.resume(client.clone(), work).await?;
            let (read, _waiting) = self.shared.scheduler.read(slot);
            let body = body.clone();
            let (view, own_claim) = (view.clone(), claim.clone());
            let ended = self.query_pool.run(move |reader| {
                paced_view::run(&view, read, Bytes::len, |paced| {
                    let mut run = |query: &[u8]| {
                        Ok(reader.query_through(&view, paced, query, &own_claim)?.body)
                    };
                    instar_apply::complete_response(&body, &own_claim, &mut run)
                })
            });
            match (ended.await?, claim.end_attempt()) {
                (Ok((body, unsent)), None) => {
                    let body = body.map_err(|error| self.shared.query_error(error))?;
                    return Ok(hold_until_sent(with_claim(body, claim), unsent));
                }
                (Ok(ended), Some(shortage)) => {
                    drop(ended);
                    self.shared.scheduler.wait_for_memory(&claim, shortage).await?;
                    work = Work::HugeRead;
                }
                (Err(interrupted), _) => {
                    claim = self.shared.scheduler.response_memory().claim();
                    work = next_work(interrupted)?;
                }
            }
        }
    }

    /// Counts a client's query, and shows it to a shadow run.
    fn respond(
        &self,
        view: &Arc<View>,
        request: &Bytes,
        reply: Result<QueryResponse, QueryError>,
        claim: Arc<Claim>,
    ) -> Result<ReadResponse, RequestError> {
        self.shared.node.shadows.observe_query(view, request, &reply);
        let reply = reply.map_err(|error| self.shared.query_error(error))?;
        instar_apply::count_query(request, &reply.body);
        Ok(read_response(QueryResponse { body: with_claim(reply.body, claim), ..reply }))
    }

    /// Waits until the rows that are deleted now no longer count in this member's size.
    /// Returns early once less than `bytes` are in use.
    async fn freed(&self, bytes: u64) -> Result<(), RequestError> {
        let index = self.shared.views.latest().applied_state().applied_index();
        let is_done = || {
            let view = self.shared.views.latest();
            view.has_freed(index) || view.size().in_use_bytes() < bytes
        };
        while !is_done() {
            self.check_service()?;
            tokio::time::sleep(FREED_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The revision of the last compaction that has removed all its rows.
    fn finished_compaction(&self) -> Result<i64, RequestError> {
        let view = self.shared.views.latest();
        let query = kv_requests::compaction_progress();
        let reply = self.with_reader(|reader| reader.query(&view, &query));
        let body = reply.map_err(|error| self.shared.query_error(error))?.body;
        kv_requests::finished_compaction(&body).ok_or_else(|| {
            RequestError::Internal("the state machine does not support compaction".to_owned())
        })
    }
}

/// The work as which an interrupted read is repeated.
fn next_work(interrupted: Interrupted) -> Result<Work, RequestError> {
    match interrupted {
        Interrupted::TooLarge(work) => Ok(work),
        // Only once its caller has gone, who then does not ask.
        Interrupted::Abandoned => Err(RequestError::Timeout),
    }
}

/// The code is one that etcd's clients do not retry, because that would repeat the write.
fn applied_without_response(revision: u64, error: RequestError) -> RequestError {
    let cause = match error {
        RequestError::Rejected(rejection) => rejection.message,
        other => other.to_string(),
    };
    let cause = cause.strip_prefix("instar: ").unwrap_or(&cause);
    let message =
        format!("the request was applied at revision {revision}, but its reads failed: {cause}");
    support::reject(RESOURCE_EXHAUSTED, message)
}

/// Counts a proposal as failed when dropped. As in etcd, that includes a client that stops waiting.
struct FailedProposalGuard;

impl Drop for FailedProposalGuard {
    fn drop(&mut self) {
        metrics().proposals_failed.inc();
    }
}

fn read_response(reply: QueryResponse) -> ReadResponse {
    ReadResponse { revision: reply.revision, body: reply.body, next: reply.next }
}
