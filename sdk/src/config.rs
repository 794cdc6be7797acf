//! [`Config`], which holds what `init` computes from the operator's configuration.

use std::any::Any;
use std::cell::RefCell;
use std::marker::PhantomData;
use std::sync::atomic::AtomicBool;

/// The reason why a configuration is invalid. Its text is shown to the operator. `?` converts any
/// error to it, and `into` any string.
pub type ConfigError = Box<dyn std::error::Error>;

/// The values that have been set, each with the address of its `Config`.
pub(crate) type Values = Vec<(usize, &'static dyn Any)>;

thread_local! {
    // A module has one thread. Tests have several, and each may use another configuration.
    static VALUES: RefCell<Values> = const { RefCell::new(Vec::new()) };
}

/// A value that [`init`](crate::Module::init) sets and every later call reads, such as a compiled
/// schema. `T` need not be `Send` or `Sync`. In tests, each configuration has its own value.
///
/// ```
/// use instar_sdk::{Config, ConfigError, parse_json};
///
/// static MAXIMUM: Config<u64> = Config::new();
///
/// fn init(config: &[u8]) -> Result<(), ConfigError> {
///     MAXIMUM.set(parse_json::<Option<u64>>(config)?.unwrap_or(10));
///     Ok(())
/// }
///
/// init(b"5").unwrap();
/// assert_eq!(*MAXIMUM.get(), 5);
/// ```
pub struct Config<T> {
    /// Gives each `static` its own address. As an atomic, it also makes `set` and `get` a compile
    /// error on a `const`, which has no fixed address.
    _identity: AtomicBool,
    value: PhantomData<fn() -> T>,
}

impl<T: 'static> Config<T> {
    pub const fn new() -> Self {
        Config { _identity: AtomicBool::new(false), value: PhantomData }
    }

    /// Sets the value. Outside `init`, it lasts only until the call ends.
    pub fn set(&'static self, value: T) {
        let value: &'static T = Box::leak(Box::new(value));
        VALUES.with_borrow_mut(|values| {
            values.retain(|(address, _)| *address != self.address());
            values.push((self.address(), value));
        });
    }

    /// # Panics
    ///
    /// `init` did not set the value.
    #[track_caller]
    pub fn get(&'static self) -> &'static T {
        self.try_get().expect("this `Config` has no value: call `set` on it in `Module::init`")
    }

    /// Returns the value, or `None` if `init` did not set it.
    pub fn try_get(&'static self) -> Option<&'static T> {
        VALUES.with_borrow(|values| {
            let (_, value) = *values.iter().find(|(address, _)| *address == self.address())?;
            value.downcast_ref()
        })
    }

    fn address(&'static self) -> usize {
        std::ptr::from_ref(self).addr()
    }
}

impl<T: 'static> Default for Config<T> {
    fn default() -> Self {
        Self::new()
    }
}

/// Replaces all values on this thread, and returns the previous ones.
#[cfg(not(target_arch = "wasm32"))]
pub(crate) fn replace(values: Values) -> Values {
    VALUES.replace(values)
}
