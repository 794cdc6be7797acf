//! Repeats a call whose procedure has answered "not yet", until it succeeds or times out.
//!
//! ```text
//! attempt -> queue of equal calls -> subscribe -> attempt -> sleep until a change -> attempt -> …
//! ```
//!
//! - Among identical calls only the first is woken, because the others would get the same result.
//!   When it ends, the next takes its place.
//! - Calls that wait for the same prefixes make their attempts one at a time, so each sees the
//!   writes of the previous one.
//! - An attempt is first a dry run on this member's state, and is proposed only if the dry run does
//!   not wait. A dry run checks no permission, so it is used only after the same user's call has
//!   passed the permission check in a log entry.
//! - A timeout never cancels an attempt, whose outcome would then be unknown.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use instar_apply::{Fingerprint, Target, Wait, fingerprint};
use instar_node::load::Stage;
use instar_node::scheduler::Work;
use proto::instar::v1::CallModuleRequest;
use tokio::time::{Instant, sleep_until, timeout};

use super::interruption::interrupted;
use crate::admission::{self, Rate};
use crate::backend::{ProcedureBackend, RequestError};
use crate::context::Service;
use crate::grpc::status::Status;
use crate::identity::{self, Caller, Principal};
use crate::limits::MODULE_TIMER_INTERVAL_MS;
use crate::users;

/// The shortest time after which a call is repeated although nothing has changed.
const MIN_PAUSE: Duration = Duration::from_millis(MODULE_TIMER_INTERVAL_MS);

pub(super) enum Ended<T> {
    Applied(T),
    /// With the result that the procedure has chosen for this case.
    TimedOut(Bytes),
}

/// The permission that applying a call checks.
#[derive(Clone, Copy)]
pub(super) enum Needs {
    Role,
    WriteKey,
    ReadAndWriteKey,
}

/// A call, and how to put it into the log.
pub(super) struct Call<'a, C, P> {
    pub(super) service: &'a Service<C>,
    pub(super) caller: Caller<'a>,
    pub(super) request: &'a CallModuleRequest,
    pub(super) needs: Needs,
    pub(super) propose: P,
}

impl<C, P, F, T> Call<'_, C, P>
where
    C: ProcedureBackend,
    P: Fn() -> F,
    F: Future<Output = Result<T, Status>>,
{
    pub(super) async fn run(&self) -> Result<Ended<T>, Status> {
        let started = Instant::now();
        let wait = match self.attempt().await? {
            Ok(response) => return Ok(Ended::Applied(response)),
            Err(wait) => wait,
        };
        let deadline = wait.timeout.and_then(|timeout| started.checked_add(timeout));
        let rivals = self.rivals(&wait);
        // Boxed, to keep the future small for calls that do not wait.
        if let Some(response) = Box::pin(self.park(wait, deadline)).await? {
            return Ok(Ended::Applied(response));
        }
        // This member may lag, and the result of a timeout is linearizable like any other.
        self.service.backend.read_index().await?;
        // Many calls may time out together, just as there is something for one of them.
        let _turn = self.before(None, self.service.backend.waiters().queue(rivals)).await?;
        Ok(match Box::pin(self.attempt()).await? {
            Ok(response) => Ended::Applied(response),
            Err(wait) => Ended::TimedOut(wait.result),
        })
    }

    /// Returns `None` at the deadline.
    async fn park(&self, mut wait: Wait, deadline: Option<Instant>) -> Result<Option<T>, Status> {
        let waiters = self.service.backend.waiters();
        let arrival = waiters.arrive(&self.request.name);
        let principal = identity::principal(self.service, self.caller).await?;
        let equal = self.fingerprint(&principal, self.auth_revision()?)?;
        let Some(_first) = self.before(deadline, waiters.queue(equal)).await? else {
            return Ok(None);
        };
        loop {
            let subscription = waiters.subscribe(&arrival, &wait);
            let Some(turn) = self.before(deadline, waiters.queue(self.rivals(&wait))).await? else {
                return Ok(None);
            };
            let next = match self.attempt().await? {
                Ok(response) => return Ok(Some(response)),
                Err(next) => next,
            };
            drop(turn);
            // The subscription does not cover new prefixes, so they must be checked again.
            let pause = if next.has_same_prefixes(&wait) { next.after } else { Some(MIN_PAUSE) };
            let pause = pause.map_or(Duration::MAX, |pause| pause.max(MIN_PAUSE));
            if self.before(deadline, timeout(pause, subscription.changed())).await?.is_none() {
                return Ok(None);
            }
            wait = next;
        }
    }

    /// Waits for `event`, or returns `None` at the deadline. Fails if this member cannot go on.
    async fn before<O>(
        &self,
        deadline: Option<Instant>,
        event: impl Future<Output = O>,
    ) -> Result<Option<O>, Status> {
        let mut stopping = self.service.stopping.clone();
        let expired = async {
            match deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => pending().await,
            }
        };
        let first = async {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => Err(RequestError::Stopped.into()),
                () = expired => Ok(None),
                output = event => Ok(Some(output)),
                status = interrupted(self.service, true, self.caller.headers) => Err(status),
            }
        };
        self.caller.account.time(Stage::Wait, pin!(first)).await
    }

    async fn attempt(&self) -> Result<Result<T, Wait>, Status> {
        // Read first, so that a permission that is revoked meanwhile is not remembered.
        let waiters = self.service.backend.waiters();
        let auth_revision = self.auth_revision()?;
        if waiters.knows_any()
            && let Some(wait) = Box::pin(self.dry_run(auth_revision)).await?
        {
            return Ok(Err(wait));
        }
        let status = match (self.propose)().await {
            Ok(response) => return Ok(Ok(response)),
            Err(status) => status,
        };
        let wait = Wait::parse(status.code, &status.message).ok_or(status)?;
        let principal = identity::principal(self.service, self.caller).await?;
        waiters.note(self.fingerprint(&principal, auth_revision)?);
        Ok(Err(wait))
    }

    /// Returns what the call would wait for, or `None` if only the log can tell.
    async fn dry_run(&self, auth_revision: u64) -> Result<Option<Wait>, Status> {
        let Call { service, caller, request, .. } = *self;
        let principal = identity::principal(service, caller).await?;
        if !service.backend.waiters().knows(&self.fingerprint(&principal, auth_revision)?) {
            return Ok(None);
        }
        let work = Work::ModuleQuery;
        let turn = admission::wait_for_turn(service, caller, &principal, work, Rate::Uncounted);
        let slot = match turn.await {
            // Writes have a queue of their own.
            Err(status) if status == RequestError::TooManyRequests.into() => return Ok(None),
            slot => slot?,
        };
        let run = pin!(service.backend.would_wait(request.clone(), principal.identity(), slot));
        Ok(caller.account.time(Stage::Read, run).await?)
    }

    /// The same for calls that wait for the same prefixes.
    fn rivals(&self, wait: &Wait) -> Fingerprint {
        let prefixes = wait.keys.iter().chain(&wait.rows).map(Vec::as_slice);
        fingerprint(&Vec::from_iter(prefixes.chain([self.request.name.as_bytes()])))
    }

    /// Changes whenever users or roles do. 0 while authentication is off.
    fn auth_revision(&self) -> Result<u64, RequestError> {
        if self.service.backend.is_authentication_on()? {
            users::auth_revision(&*self.service.backend)
        } else {
            Ok(0)
        }
    }

    /// The same for calls that differ only in their request IDs.
    fn fingerprint(
        &self,
        principal: &Principal,
        auth_revision: u64,
    ) -> Result<Fingerprint, RequestError> {
        let CallModuleRequest { name, procedure, argument } = self.request;
        let target = Target::parse(procedure.as_bytes()).map_err(RequestError::Rejected)?;
        let (user, token_revision) = principal.user().map_or(("", 0), |(user, at)| (&**user, at));
        Ok(fingerprint(&[
            name.as_bytes(),
            target.procedure.as_bytes(),
            argument,
            user.as_bytes(),
            &token_revision.to_be_bytes(),
            &auth_revision.to_be_bytes(),
            &[self.needs as u8],
        ]))
    }
}
