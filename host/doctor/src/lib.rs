//! The checks of a cluster that `instarctl doctor` and the web console share. They turn responses
//! into findings with advice, and do no I/O.

mod archive;
mod backup;
mod components;
mod disks;
mod finding;
mod load;
mod members;
mod network;
pub mod production;
mod settings;
mod tenants;
mod zones;

pub use archive::archive;
pub use backup::backup;
pub use components::components;
pub use disks::disks;
pub use finding::{CheckError, Finding, failed, not_checked, ranked};
pub use load::{LOAD_REQUESTS, NO_LOAD_SERVICE, load, member_name, module_bytes, space};
pub use members::{
    disagreements, even_voters, expected_to_keep_up, lacks_space, members,
    serves_linearizable_reads, serving,
};
pub use network::{Absence, CHECK_NETWORK, has_lost_quorum, has_running_majority};
pub use tenants::{
    modules_of_tenant, tenants, tenants_exceed_quota, tenants_overlap, tenants_unreported,
};
pub use zones::{has_zones, zones};
