//! An in-memory host for module tests, with the same rules as the real host.
//!
//! The current call is thread-local: the SDK's functions use the host that is running a call on
//! their thread.
//!
//! Calls run in the test process, so a debugger works. But there a `static` keeps its value between
//! calls, and there is no fuel limit. `instarctl module test` therefore also runs each call on the
//! real engine, as a cluster would, and requires the same result (see `engine`). Random bytes,
//! the IDs of new leases and the fuel left are different there, so a call that uses one of them
//! only has to finish without failing.

mod clock;
mod engine;
pub(crate) mod imports;
mod requests;
mod run;
mod state;
mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use self::clock::Fired;
use self::state::State;
pub use self::state::Timer;
use crate::context::Caller;
use crate::kv::KeyValue;
use crate::module::Module;

/// The wall time at which a test starts: 2030-01-01 00:00:00 UTC.
const START_WALL_TIME_MS: u64 = 1_893_456_000_000;

/// A single-member cluster, as a module sees it.
#[derive(Debug, Clone)]
pub struct Host {
    /// Shared with the running call, so that a call does not copy it.
    state: Arc<State>,
    index: u64,
    time_ms: u64,
    wall_time_ms: u64,
    caller: Caller,
    /// By module name.
    configs: BTreeMap<&'static str, Vec<u8>>,
    fuel: Option<u64>,
    memory_bytes: Option<u64>,
    log: Vec<String>,
    warnings: Vec<String>,
}

impl Host {
    /// Creates a host that grants these prefixes to the module.
    pub fn granting<const N: usize>(prefixes: [&str; N]) -> Self {
        let grants = prefixes.iter().map(|prefix| prefix.as_bytes().to_vec()).collect();
        Host {
            state: Arc::new(State::new(grants)),
            index: 0,
            time_ms: 1_000_000,
            wall_time_ms: START_WALL_TIME_MS,
            caller: Caller::Anonymous,
            configs: BTreeMap::new(),
            fuel: None,
            memory_bytes: None,
            log: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Sets the module's configuration, as `instarctl module configure --config` does. Until then
    /// it is empty.
    ///
    /// # Errors
    ///
    /// The module's `init` rejected it. The previous configuration stays in effect.
    pub fn configure<M: Module>(&mut self, config: &str) -> Result<(), String> {
        self.check_config::<M>(config.as_bytes())?;
        self.configs.insert(M::NAME, config.as_bytes().to_vec());
        Ok(())
    }

    /// Sets who makes the following requests. At first it is [`Caller::Anonymous`]. Permissions are
    /// not checked.
    pub fn set_caller(&mut self, caller: Caller) {
        self.caller = caller;
    }

    /// Sets the fuel for each call and each page of a query, as `--fuel` and `--query-fuel` do.
    /// Only the engine enforces it. Native code uses no fuel, so there
    /// [`fuel_left`](crate::context::fuel_left) always returns this number.
    pub fn set_fuel(&mut self, fuel: u64) {
        self.fuel = Some(fuel);
    }

    /// Sets the module's memory, as `--memory` does. Only the engine enforces it.
    pub fn set_memory_bytes(&mut self, bytes: u64) {
        self.memory_bytes = Some(bytes);
    }

    pub fn revision(&self) -> u64 {
        self.state.revision
    }

    pub fn value(&self, key: &str) -> Option<&[u8]> {
        self.key_value(key).map(|kv| kv.value.as_slice())
    }

    /// A key with its revisions and its lease.
    pub fn key_value(&self, key: &str) -> Option<&KeyValue> {
        self.state.keys.get(key.as_bytes())
    }

    /// All keys with their values, in order.
    pub fn contents(&self) -> Vec<(String, String)> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        self.state.keys.values().map(|kv| (text(&kv.key), text(&kv.value))).collect()
    }

    /// The module's private rows.
    pub fn rows(&self) -> &BTreeMap<Vec<u8>, Vec<u8>> {
        &self.state.rows
    }

    /// The module's pending timers, by name.
    pub fn timers(&self) -> &BTreeMap<Vec<u8>, Timer> {
        &self.state.timers
    }

    /// The IDs of all leases, in order.
    pub fn leases(&self) -> Vec<i64> {
        self.state.leases.keys().copied().collect()
    }

    /// The lines that the module has logged.
    pub fn log(&self) -> &[String] {
        &self.log
    }

    /// The warnings with which `admit` has let requests pass.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    fn state_mut(&mut self) -> &mut State {
        Arc::make_mut(&mut self.state)
    }
}
