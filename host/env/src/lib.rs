//! The environment of a member: threads and their panics, blocking, memory, signals, sockets and data files.
//!
//! In production each function calls the operating system. With the feature `simulation`, a
//! [`Simulator`] can take its place, and then runs all threads of several members on one. Without
//! the feature there never is a simulator, and the compiler removes those branches.
//!
//! Time and randomness have no functions here. They come from `std`, `tokio` and `rand`, as in the
//! dependencies, and the simulator replaces them below all of these, in libc.
//!
//! Invariants of the code that uses this crate:
//! - It starts threads and runtimes only here, and waits only here or with `.await`.
//! - It holds no lock that another thread waits for while it waits, or writes to a data file. In a
//!   simulation, that other thread would block all of them.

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
