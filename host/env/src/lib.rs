//! The environment of a member: threads and their panics, blocking, memory, signals, sockets and data files.
//!
//! In production each function calls the operating system. With the feature `simulation`, a [`Simulator`] can
//! take the operating system's place, and then runs all threads of several members on one real thread.
//! Without the feature there is never a simulator, and the compiler removes those branches.
//!
//! This crate has no functions for time or randomness. Instar gets them from `std`, `tokio` and `rand`, as
//! its dependencies do, and the simulator intercepts the underlying libc calls.
//!
//! Rules for the code that uses this crate:
//! - Start threads and runtimes only through this crate, and block only through this crate or with `.await`.
//! - While blocking or writing to a data file, hold no lock that another thread may wait for. In a
//!   simulation, the waiting thread would block the one real thread, and so deadlock all members.

mod bugs;
pub mod file;
pub mod memory;
mod monitor;
pub mod mpsc;
pub mod panics;
mod rare_paths;
mod runtime;
mod signals;
pub mod simulator;
pub mod thread;
pub mod tick;

pub use bugs::Bug;
pub use monitor::Monitor;
pub use rare_paths::RarePath;
pub use runtime::{Runtime, RuntimeHandle, preemption_point};
pub use signals::StopSignals;
pub use simulator::Simulator;

/// A limit that a simulation may lower, so that a short run reaches it. It must not affect the
/// result of applying an entry.
#[macro_export]
macro_rules! tunable {
    (limits::$name:ident) => {
        $crate::simulator::limit(stringify!($name), limits::$name)
    };
}

/// Defines an enum with the list of its variants.
macro_rules! listed_enum {
    ($(#[$about:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident,)* }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $($(#[$doc])* $variant,)*
        }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant),*];
        }
    };
}
use listed_enum;
