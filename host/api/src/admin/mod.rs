//! Serves the requests that manage state machines, modules and upgrades, as their protobuf messages.
//!
//! Invariant: the service that calls a function here has already authorised its caller.

mod finalise;
pub(crate) mod live_limits;
pub(crate) mod machine;
pub(crate) mod machine_list;
pub(crate) mod module;
pub(crate) mod module_usage;
pub(crate) mod shadow;
pub(crate) mod shared;
pub(crate) mod standby;
pub(crate) mod support;
pub(crate) mod upgrade;

use instar_apply::Handle;

use self::shared::Shared;

/// The member that serves an admin request.
#[derive(Clone, Copy)]
pub struct Admin<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) handle: &'a Handle,
}
