//! A component's native code. Fuel prices and instrumentation are part of it, so there is separate
//! code for each [`Ruleset`], and the environment selects one.

use std::sync::OnceLock;

use parking_lot::Mutex;

pub(crate) use instar_config::Ruleset;

use crate::RuntimeError;

type Compile<T> = Box<dyn Fn(Ruleset) -> Result<T, RuntimeError> + Send + Sync>;

/// The code of one component for each ruleset, compiled when it is first needed.
pub(crate) struct Variants<T> {
    compiled: [OnceLock<T>; Ruleset::ALL.len()],
    compile: Mutex<Compile<T>>,
    first: Ruleset,
}

impl<T> Variants<T> {
    /// Compiles for `preferred`. A component that only the original rules accept gets their code
    /// instead, because a cluster in an earlier environment may be running it.
    pub fn new(
        preferred: Ruleset,
        compile: impl Fn(Ruleset) -> Result<T, RuntimeError> + Send + Sync + 'static,
    ) -> Result<Self, RuntimeError> {
        let (first, code) = match compile(preferred) {
            Err(error) if !error.is_local() && preferred != Ruleset::Original => {
                (Ruleset::Original, compile(Ruleset::Original)?)
            }
            result => (preferred, result?),
        };
        let mut compiled = Ruleset::ALL.map(|_| OnceLock::new());
        compiled[first as usize] = OnceLock::from(code);
        Ok(Self { compiled, compile: Mutex::new(Box::new(compile)), first })
    }

    /// The code that [`Self::new`] compiled.
    pub fn first(&self) -> &T {
        self.compiled(self.first).expect("`new` has set it")
    }

    pub fn compiled(&self, ruleset: Ruleset) -> Option<&T> {
        self.compiled[ruleset as usize].get()
    }

    /// Blocks for seconds if the code is neither in memory nor in the cache.
    pub fn get(&self, ruleset: Ruleset) -> Result<&T, RuntimeError> {
        if let Some(code) = self.compiled(ruleset) {
            return Ok(code);
        }
        let compile = self.compile.lock();
        if let Some(code) = self.compiled(ruleset) {
            return Ok(code);
        }
        let code = compile(ruleset)?;
        Ok(self.compiled[ruleset as usize].get_or_init(|| code))
    }
}
