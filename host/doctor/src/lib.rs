//! The checks of a cluster that `instarctl doctor` and the web console share. They turn responses
//! into findings with advice, and do no I/O.
//!
//! The thresholds of the main findings, with those of `instarctl doctor`:
//!
//! - `is unreachable`: Neither `doctor` nor the endpoint can connect to the member.
//! - `is frozen`: The member accepts connections, but answers nothing for 2 s.
//! - `is running, but … cannot reach it`: The member responds to `doctor`, but not to the endpoint.
//! - `is cut off`: The endpoint reaches no quorum, but the other members have one.
//! - `the network is slow`: A round trip takes over 250 ms, unless it is between zones.
//! - `lags`: A member takes over 2 s to apply what is committed.
//! - `its disk is slow`: The p99 of fsync was over 100 ms in two 5 s samples. `doctor` writes no key, so it finds a
//!   slow disk only while clients write.
//! - `quotas differ`, `auto-compaction differs`: The members have different quotas or compaction flags. etcd does not
//!   report its compaction flags, and etcd before 3.6 reports no quota.
//! - `the certificate … expires`: A file of a TLS flag has expired, or expires within 14 days.
//! - `different servers with one member ID`: Two endpoints were each first started alone with the same flags, or from
//!   copies of one directory.
//! - `address has changed`: There is no quorum, and the cluster expects the member at other peer URLs than its flags
//!   name.
//! - Overload: Requests are rejected, or constantly queue and wait 10 ms on average.
//! - Lagging watchers: A watcher is 1,000 revisions behind.
//! - Lack of space: 80 % of the quota is used. Or the quota will be reached within 30 minutes at the last minute's rate
//!   of growth, or within a day at the last hour's.
//! - Tenants: A tenant's requests were rejected, or it has used 80 % of a limit, has no user, or can reach another
//!   tenant's keys. Or the tenants' limits together exceed the quota.
//! - The archive: Uploads fail, the archive lags by 12 times `--archive-interval`, or it has had a gap in the last
//!   hour.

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
