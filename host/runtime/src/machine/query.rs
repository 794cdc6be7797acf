//! Runs queries in an instance that is reused between calls.
//!
//! Reuse saves the 10 to 20 µs of instantiation. Responses must not depend on instance memory. The
//! instance is replaced after any failure, and periodically without one, which exposes a state
//! machine that does keep state.

use std::sync::Arc;

use bytes::Bytes;
use instar_metrics::MachineGauge;
use instar_storage::{Tables, View};
use wasmtime::component::TypedFunc;

use super::host_state::{Instance, Source};
use super::{Machine, abi};
use crate::limits::{
    CONTINUATION_BYTES, MACHINE_METRIC_HELP_BYTES, MACHINE_METRICS, MACHINE_NAME_BYTES,
    QUERIES_PER_INSTANCE, QUERY_INSTANCE_BYTES, QUERY_RESPONSE_BYTES,
};
use crate::{
    Admission, Budget, CallError, Claim, Fault, QueryError, QueryResponse, Rejection, Route,
};

type Replied<T> = Result<T, abi::Rejection>;

/// Queries a state machine. Use one per thread. It holds no storage view between calls.
pub struct Querier {
    machine: Machine,
    warm: Option<Warm>,
}

struct Warm {
    instance: Instance,
    admit: TypedFunc<(Vec<u8>, abi::RequestLimits), (Replied<abi::Admission>,)>,
    query: TypedFunc<(Vec<u8>,), (Replied<abi::Answered>,)>,
    figures: Option<TypedFunc<(), (Vec<abi::Figure>,)>>,
    next_task: TypedFunc<(), (Option<Vec<u8>>,)>,
    calls: u32,
}

/// What one query may use.
struct Limits {
    budget: Budget,
    answer_bytes: usize,
    has_past_counts: bool,
    claim: Option<Arc<Claim>>,
}

impl Querier {
    pub(crate) fn new(machine: Machine) -> Self {
        Querier { machine, warm: None }
    }

    /// Asks how a request is to be served. `max_txn_ops` is the configured limit on operations per
    /// transaction.
    ///
    /// # Errors
    ///
    /// [`QueryError::Rejected`] if the request is invalid regardless of state.
    pub fn admit(&mut self, request: &[u8], max_txn_ops: u32) -> Result<Admission, QueryError> {
        let budget = self.machine.budgets().brief;
        let limits = abi::RequestLimits { operations: max_txn_ops };
        let reply = self.call(Source::Nothing, budget, |warm| {
            let (reply,) = warm.instance.call(&warm.admit, (request.to_vec(), limits))?;
            Ok(reply)
        })?;
        let abi::Admission { route, heavy } = accepted(reply)?;
        let route = match route {
            abi::Route::Write => Route::Write,
            abi::Route::Read => Route::Read,
            abi::Route::LocalRead => Route::LocalRead,
        };
        Ok(Admission { route, heavy })
    }

    /// Runs a query on `view`, which is released when the call returns.
    ///
    /// # Errors
    ///
    /// [`QueryError::Rejected`] if the state machine rejects it. Any partial response is discarded.
    pub fn query(&mut self, view: &Arc<View>, request: &[u8]) -> Result<QueryResponse, QueryError> {
        Ok(self.query_within(view, request, u64::MAX)?.0)
    }

    /// Like [`Self::query`], with at most `fuel`. Also returns the fuel used.
    pub fn query_within(
        &mut self,
        view: &Arc<impl Tables + Send + Sync + 'static>,
        request: &[u8],
        fuel: u64,
    ) -> Result<(QueryResponse, u64), QueryError> {
        self.query_claimed(view, request, fuel, None)
    }

    /// Like [`Self::query_within`]. A claim replaces the fixed limit on the response. If the claim cannot grow,
    /// the query fails as interrupted.
    pub(crate) fn query_claimed(
        &mut self,
        view: &Arc<impl Tables + Send + Sync + 'static>,
        request: &[u8],
        fuel: u64,
        claim: Option<&Arc<Claim>>,
    ) -> Result<(QueryResponse, u64), QueryError> {
        let mut limits =
            Limits { has_past_counts: true, claim: claim.cloned(), ..self.limits(fuel) };
        if claim.is_some() {
            limits.answer_bytes = usize::MAX;
        }
        let used_before = claim.map_or(0, |claim| claim.used_bytes());
        let response = self.run_query(Source::View(view.clone()), request, limits);
        if let Some(claim) = claim {
            claim.keep(used_before + response.as_ref().map_or(0, |(reply, _)| reply.body.len()));
        }
        self.warm.take_if(|warm| warm.instance.state().call.memory_bytes() > QUERY_INSTANCE_BYTES);
        response
    }

    /// Like [`Self::query_within`], on any tables, and with a response of at most `answer_bytes`. A
    /// module may be charged the fuel, so the query gets no counts at past revisions: it then costs
    /// the same on every member.
    pub fn query_for_module(
        &mut self,
        tables: &Arc<impl Tables + Send + Sync + 'static>,
        request: &[u8],
        fuel: u64,
        answer_bytes: usize,
    ) -> Result<(QueryResponse, u64), QueryError> {
        let answer_bytes = answer_bytes.min(QUERY_RESPONSE_BYTES);
        let limits = Limits { answer_bytes, ..self.limits(fuel) };
        self.run_query(Source::View(tables.clone()), request, limits)
    }

    /// Runs a query in an instance of its own, which exceeds `budget` on every member or on none.
    pub fn query_alone(
        &mut self,
        tables: &Arc<impl Tables + Send + Sync + 'static>,
        request: &[u8],
        budget: Budget,
    ) -> Result<QueryResponse, QueryError> {
        let mut limits = self.limits(budget.fuel);
        limits.budget.memory_bytes = limits.budget.memory_bytes.min(budget.memory_bytes);
        Ok(self.machine.reader().run_query(Source::View(tables.clone()), request, limits)?.0)
    }

    fn limits(&self, fuel: u64) -> Limits {
        let full = self.machine.budgets().query;
        let budget = Budget { fuel: fuel.min(full.fuel), ..full };
        Limits { budget, answer_bytes: QUERY_RESPONSE_BYTES, has_past_counts: false, claim: None }
    }

    fn run_query(
        &mut self,
        source: Source,
        request: &[u8],
        Limits { budget, answer_bytes, has_past_counts, claim }: Limits,
    ) -> Result<(QueryResponse, u64), QueryError> {
        let before = self.warm.as_mut().map_or(0, |warm| warm.instance.fuel_used());
        let (reply, body) = self.call(source, budget, |warm| {
            let state = warm.instance.state();
            state.answer = Some(Vec::new());
            state.answer_bytes = answer_bytes;
            state.has_past_counts = has_past_counts;
            state.call.claim = claim;
            let (reply,) = warm.instance.call(&warm.query, (request.to_vec(),))?;
            let state = warm.instance.state();
            state.has_past_counts = false;
            state.call.claim = None;
            Ok((reply, state.answer.take().unwrap_or_default()))
        })?;
        let abi::Answered { revision, next } = accepted(reply)?;
        let next = next.map(continuation).transpose().map_err(CallError::Fault)?;
        let after = self.warm.as_mut().map_or(before, |warm| warm.instance.fuel_used());
        Ok((QueryResponse { revision, body: Bytes::from(body), next }, after - before))
    }

    /// Returns the metrics that the state machine exports. Empty for version 1 of the WIT
    /// interface.
    pub fn figures(&mut self, view: &Arc<View>) -> Result<Vec<MachineGauge>, QueryError> {
        let budget = self.machine.budgets().query;
        let figures = self.call(Source::View(view.clone()), budget, |warm| {
            let Some(figures) = &warm.figures else { return Ok(Vec::new()) };
            let (figures,) = warm.instance.call(figures, ())?;
            Ok(figures)
        })?;
        if figures.len() > MACHINE_METRICS {
            let message = format!("it told more than {MACHINE_METRICS} figures");
            return Err(CallError::Fault(Fault::new(message)).into());
        }
        Ok(figures.into_iter().map(checked).collect::<Result<_, _>>().map_err(CallError::Fault)?)
    }

    /// Returns the next maintenance command for the leader to propose, if any.
    pub fn next_task(&mut self, view: &Arc<View>) -> Result<Option<Bytes>, QueryError> {
        let budget = self.machine.budgets().brief;
        let task = self.call(Source::View(view.clone()), budget, |warm| {
            let (task,) = warm.instance.call(&warm.next_task, ())?;
            Ok(task)
        })?;
        Ok(task.map(continuation).transpose().map_err(CallError::Fault)?)
    }

    fn call<R>(
        &mut self,
        source: Source,
        budget: Budget,
        call: impl FnOnce(&mut Warm) -> Result<R, CallError>,
    ) -> Result<R, CallError> {
        let mut warm = match self.warm.take() {
            Some(warm) => warm,
            None => self.warm_up(budget)?,
        };
        let state = warm.instance.state();
        state.source = source;
        state.call.set_budget(budget);
        // On an error, the instance and its host state are dropped.
        let result = call(&mut warm)?;
        warm.instance.state().source = Source::Nothing;
        warm.calls += 1;
        if warm.calls < QUERIES_PER_INSTANCE {
            self.warm = Some(warm);
        }
        Ok(result)
    }

    fn warm_up(&self, budget: Budget) -> Result<Warm, CallError> {
        let state = self.machine.state(Source::Nothing, budget);
        let mut instance = self.machine.instance(state)?;
        let exports = self.machine.exports()?;
        Ok(Warm {
            admit: instance.export(&exports.admit)?,
            query: instance.export(&exports.query)?,
            figures: exports.figures.as_ref().map(|it| instance.export(it)).transpose()?,
            next_task: instance.export(&exports.next_task)?,
            instance,
            calls: 0,
        })
    }
}

fn accepted<T>(reply: Replied<T>) -> Result<T, QueryError> {
    reply.map_err(|rejection| {
        let rejection = Rejection::from(rejection);
        match rejection.check() {
            Ok(()) => QueryError::Rejected(rejection),
            Err(fault) => CallError::Fault(fault).into(),
        }
    })
}

fn checked(figure: abi::Figure) -> Result<MachineGauge, Fault> {
    let abi::Figure { name, help, value } = figure;
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let is_name = name.bytes().all(is_word) && name.starts_with(|it: char| !it.is_ascii_digit());
    if !is_name || name.len() > MACHINE_NAME_BYTES {
        return Err(Fault::new("it told a figure under a name that no metric can have"));
    }
    if help.len() > MACHINE_METRIC_HELP_BYTES || help.contains(char::is_control) {
        return Err(Fault::new("it told a figure whose help is no short line"));
    }
    Ok(MachineGauge { name, help, value })
}

/// Checks the size of bytes that will be passed back to the guest or proposed to the log.
pub(crate) fn continuation(bytes: Vec<u8>) -> Result<Bytes, Fault> {
    if bytes.len() > CONTINUATION_BYTES {
        let limit = CONTINUATION_BYTES;
        return Err(Fault::new(format!("it returned more than {limit} bytes to go on with")));
    }
    Ok(bytes.into())
}
