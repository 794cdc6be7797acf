//! The runs of the module workloads. Each checks afterwards that the module did the measured work.

use super::{Run, SETTLE_TIME, Sample, UNWATCHED, block_on_call, sample};
use crate::client::Role;
use crate::error::BenchError;
use crate::grpc::CallError;
use crate::message::KEY_PREFIX;
use crate::module_client::count_in;
use crate::module_workload::{
    self, COUNTER_KEY, COUNTER_PREFIX, HEALTHY, Incrementer, ModuleLoad, UNHEALTHY,
    UNHEALTHY_VALUES,
};
use crate::operator::Operator;
use crate::workload::{Action, ClientGroup, EndCondition};

const CLIENTS: ClientGroup = ClientGroup { connections: 20, streams: 10 };

impl Run<'_> {
    /// Measures a module workload. Without `has_module`, it measures what that is compared with.
    pub(super) fn module(&self, load: ModuleLoad, has_module: bool) -> Result<Sample, BenchError> {
        let documents = Action::PutValue(module_workload::document());
        match (load, has_module) {
            (ModuleLoad::Admit | ModuleLoad::React, false) => self.timed_calls(Action::Put),
            (ModuleLoad::Admit, true) => self.empty_hook("empty-admit", modules::EMPTY_ADMIT),
            (ModuleLoad::React, true) => self.empty_hook("empty-react", modules::EMPTY_REACT),
            (ModuleLoad::Policy, false) => self.timed_calls(documents),
            (ModuleLoad::Policy, true) => {
                self.install("policy", KEY_PREFIX, &module_workload::policy_rules())?;
                self.check_schema_is_enforced()?;
                self.calls_through("policy", documents)
            }
            (ModuleLoad::Search, _) => self.search(has_module),
            (ModuleLoad::Counter | ModuleLoad::Call(_), false) => self.count(Role::CompareAndSwap),
            (ModuleLoad::Counter, true) => {
                self.install(Incrementer::Counter.name(), COUNTER_PREFIX.as_bytes(), "")?;
                self.count(Role::Call(Action::Increment(Incrementer::Counter)))
            }
            (ModuleLoad::Call(language), true) => {
                let module = Incrementer::Written(language);
                let component = language.build(&self.config.instarctl)?;
                let grant = COUNTER_PREFIX.as_bytes();
                self.operate(async |it| it.add_module(module.name(), &component, grant).await)?;
                self.count(Role::Call(Action::Increment(module)))
            }
        }
    }

    fn timed_calls(&self, action: Action) -> Result<Sample, BenchError> {
        self.calls(action, CLIENTS, EndCondition::Time)
    }

    fn empty_hook(&self, name: &str, component: &[u8]) -> Result<Sample, BenchError> {
        self.operate(async |operator| operator.add_module(name, component, KEY_PREFIX).await)?;
        self.calls_through(name, Action::Put)
    }

    /// Measures requests, each of which must run the module.
    fn calls_through(&self, name: &str, action: Action) -> Result<Sample, BenchError> {
        let sample = self.timed_calls(action)?;
        let runs = self.operate(async |operator| operator.module_runs(name).await)?;
        if runs >= sample.requests {
            return Ok(sample);
        }
        Err(BenchError::Load(format!("{name} ran {runs} times for {} requests", sample.requests)))
    }

    fn check_schema_is_enforced(&self) -> Result<(), BenchError> {
        match self.operate(async |operator| Ok(operator.put(b"{}").await))? {
            Err(CallError::Status { message, .. }) if message.contains("shape") => Ok(()),
            other => Err(BenchError::Load(format!("policy must reject `{{}}`, but: {other:?}"))),
        }
    }

    /// One client puts, so that the host has a free CPU for the filter. A write that waited for the
    /// filter would then show in the mean latency.
    fn search(&self, has_module: bool) -> Result<Sample, BenchError> {
        let values = self.config.values;
        self.set_up(Action::PutValue(HEALTHY), values)?;
        self.set_up(Action::PutValue(UNHEALTHY), UNHEALTHY_VALUES)?;
        let mut parts = vec![self.leader_part(Role::Call(UNWATCHED))];
        if has_module {
            self.install("search", KEY_PREFIX, "")?;
            parts.push(self.leader_part(Role::Filter { values }));
        }
        std::thread::sleep(SETTLE_TIME);
        let outcome = self.load(parts, self.timed())?;
        let filter_ms = has_module.then(|| outcome.deliveries.mean_ns() / 1e6);
        Ok(Sample { filter_ms, ..sample(&outcome, &outcome.calls)? })
    }

    /// Measures increments. The counter must have grown by 1 with each write, and cover them all.
    fn count(&self, role: Role) -> Result<Sample, BenchError> {
        let outcome = self.load(vec![self.part(role, CLIENTS)], self.timed())?;
        let sample = sample(&outcome, &outcome.calls)?;
        let counter = self.operate(async |operator| operator.get(COUNTER_KEY).await)?;
        let counter = counter.unwrap_or_default();
        let (count, writes, measured) = (count_in(&counter)?, counter.version, sample.requests);
        if count == writes && count >= measured as i64 {
            return Ok(sample);
        }
        Err(BenchError::Load(format!(
            "the counter is {count} after {writes} writes and {measured} measured increments"
        )))
    }

    fn install(&self, name: &str, grant: &[u8], config: &str) -> Result<(), BenchError> {
        let (leader, grant) = (self.cluster.leader(), String::from_utf8_lossy(grant));
        module_workload::install(&self.config.instarctl, leader, (name, &grant), config)
    }

    fn operate<T>(
        &self,
        request: impl AsyncFnOnce(&mut Operator) -> Result<T, CallError>,
    ) -> Result<T, BenchError> {
        block_on_call(async { request(&mut Operator::connect(self.cluster.leader()).await?).await })
    }
}
