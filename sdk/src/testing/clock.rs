//! The test host's two clocks, and the timers and leases that become due as they advance.

use super::Host;
use super::run::Export;
use crate::context::Caller;
use crate::error::Rejection;
use crate::module::Module;
use crate::reserved::ACTIVATE_TIMER;

/// More firings than this at one instant are taken to be a timer that sets itself endlessly.
const MAX_FIRINGS_AT_ONCE: usize = 100_000;

/// A timer that has fired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fired {
    pub name: Vec<u8>,
    /// The replicated time at which it fired.
    pub time_ms: u64,
    /// After a rejection, the writes of `on_timer` were discarded.
    pub result: Result<(), Rejection>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Lease(i64),
    Timer(Vec<u8>),
}

impl Host {
    /// Replicated time, as in [`Moment::time_ms`](crate::Moment::time_ms).
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Milliseconds since 1970. A test starts on 2030-01-01 at 00:00 UTC.
    pub fn wall_time_ms(&self) -> u64 {
        self.wall_time_ms
    }

    /// Sets the wall clock. Replicated time, and therefore timers and leases, are not affected.
    pub fn set_wall_time_ms(&mut self, wall_time_ms: u64) {
        self.wall_time_ms = wall_time_ms;
    }

    /// Advances replicated time and the wall clock, but fires no timer and expires no lease. Timers
    /// and leases that become due are handled late, at the next [`Self::advance`].
    pub fn pass_ms(&mut self, time_ms: u64) {
        self.time_ms += time_ms;
        self.wall_time_ms = self.wall_time_ms.saturating_add(time_ms);
    }

    /// Advances both clocks, fires each timer and expires each lease at the time when it is due,
    /// and returns the timers that fired.
    pub fn advance<M: Module>(&mut self, time_ms: u64) -> Vec<Fired> {
        let until_ms = self.time_ms + time_ms;
        let mut fired: Vec<Fired> = Vec::new();
        while let Some((due_ms, due)) = self.next_due().filter(|(due_ms, _)| *due_ms <= until_ms) {
            self.pass_ms(due_ms.saturating_sub(self.time_ms));
            match due {
                Due::Lease(lease) => self.expire::<M>(lease),
                Due::Timer(name) => fired.push(self.fire::<M>(name)),
            }
            let earlier = fired.iter().nth_back(MAX_FIRINGS_AT_ONCE);
            assert!(
                earlier.is_none_or(|earlier| earlier.time_ms < self.time_ms),
                "time does not advance: `on_timer` keeps setting a timer without a delay"
            );
        }
        self.pass_ms(until_ms - self.time_ms);
        fired
    }

    /// Runs all steps of [`Module::ON_ACTIVATE`], as after the activation of a new version, and
    /// returns them. Other timers that are due fire too.
    pub fn activate<M: Module>(&mut self) -> Vec<Fired> {
        assert!(M::ON_ACTIVATE.is_some(), "the module has no `ON_ACTIVATE`");
        let mut steps = vec![self.run_timer::<M>(ACTIVATE_TIMER.into(), &[])];
        steps.extend(self.advance::<M>(0));
        steps
    }

    fn next_due(&self) -> Option<(u64, Due)> {
        let leases = self.state.leases.iter();
        let leases = leases.filter_map(|(id, expiry)| Some(((*expiry)?.due_ms, Due::Lease(*id))));
        let timer = self.state.timers.iter().min_by_key(|(_, timer)| timer.due_ms);
        leases.chain(timer.map(|(name, timer)| (timer.due_ms, Due::Timer(name.clone())))).min()
    }

    fn fire<M: Module>(&mut self, name: Vec<u8>) -> Fired {
        let time_ms = self.time_ms;
        let timers = &mut self.state_mut().timers;
        let mut timer = timers.remove(&name).expect("a timer that is due exists");
        let payload = timer.payload.clone();
        if let Some(missed) = (time_ms - timer.due_ms).checked_div(timer.every_ms) {
            timer.due_ms = timer.due_ms.saturating_add((missed + 1).saturating_mul(timer.every_ms));
            timers.insert(name.clone(), timer);
        }
        self.run_timer::<M>(name, &payload)
    }

    fn run_timer<M: Module>(&mut self, name: Vec<u8>, payload: &[u8]) -> Fired {
        let (time_ms, caller) = (self.time_ms, Caller::Timer(M::NAME.to_owned()));
        let result = self.transact::<M>(Export::Timer(&name, payload), &caller).map(drop);
        Fired { name, time_ms, result }
    }
}
