//! Gauges that are sampled at scrape time.

use std::collections::BTreeMap;

use procfs::process::Process;
use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{IntGauge, IntGaugeVec};
use proto::instar::v1::{ModuleUsage, ServingState};

use super::member_label;
use super::registrar::Registrar;

/// The values sampled for one scrape.
#[derive(Debug, Clone, Default)]
pub struct Gauges {
    pub member_id: u64,
    pub etcd_version: &'static str,
    pub cluster_version: &'static str,
    pub product_version: &'static str,
    pub has_leader: bool,
    pub is_leader: bool,
    pub is_learner: bool,
    pub serving: ServingState,
    pub revision: u64,
    /// The revision of users, roles and permissions.
    pub auth_revision: u64,
    pub proposals_committed: u64,
    pub proposals_applied: u64,
    pub proposals_pending: u64,
    pub queued_queries: u64,
    pub db_size_bytes: u64,
    pub db_size_in_use_bytes: u64,
    pub state_file_bytes: u64,
    pub disk: DiskGauges,
    /// The memory limit. This field and `memory_used_bytes` are 0 if unknown.
    pub memory_limit_bytes: u64,
    pub memory_used_bytes: u64,
    pub backup_age_s: u64,
    pub quota_bytes: i64,
    /// The other members.
    pub peers: Vec<u64>,
    /// The kind of each active alarm.
    pub alarms: Vec<&'static str>,
    /// Each file of certificates, and when it expires.
    pub certificate_expiries: Vec<(String, i64)>,
    /// The gauges that the state machine exports.
    pub machine: Vec<MachineGauge>,
    pub machine_status: MachineStatus,
    pub modules: BTreeMap<String, ModuleUsage>,
    pub tenants: Vec<TenantGauge>,
}

/// The disk's budget.
#[derive(Debug, Clone, Default)]
pub struct DiskGauges {
    /// The free disk space. `None` if unknown, and then `reserve_bytes` and `room_bytes` are 0.
    pub free_bytes: Option<u64>,
    pub reserve_bytes: u64,
    pub room_bytes: i64,
    pub refuses_writes: bool,
    /// Whether the file system gives the reserve's files no space.
    pub lacks_reserve: bool,
    /// Whether the log or the state is on Btrfs without copy-on-write.
    pub lacks_checksums: bool,
    pub used_bytes: Vec<(&'static str, u64)>,
}

/// How much a tenant uses of one limit. Of several with the same names, the highest is shown.
#[derive(Debug, Clone)]
pub struct TenantGauge {
    pub tenant: String,
    pub limit: &'static str,
    pub percent: u64,
}

/// The steps of a state machine's life cycle that need an operator.
#[derive(Debug, Clone, Copy, Default)]
pub struct MachineStatus {
    pub is_on_probation: bool,
    pub was_rolled_back: bool,
    pub has_stopped_migration: bool,
}

/// A gauge defined by the state machine. Its name is a valid metric name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineGauge {
    pub name: String,
    pub help: String,
    pub value: i64,
}

impl MachineGauge {
    /// Inserts the gauge into the sorted `metrics`, unless its name is taken.
    pub(super) fn add_to(&self, metrics: &mut Vec<MetricFamily>) {
        let place = metrics.binary_search_by(|it| it.name().cmp(&self.name));
        let (Err(place), Ok(gauge)) = (place, IntGauge::new(&self.name, &self.help)) else {
            return;
        };
        gauge.set(self.value);
        drop(metrics.splice(place..place, gauge.collect()));
    }
}

pub(super) struct SampledGauges {
    id: IntGaugeVec,
    version: IntGaugeVec,
    cluster_version: IntGaugeVec,
    product_version: IntGaugeVec,
    has_leader: IntGauge,
    is_leader: IntGauge,
    is_learner: IntGauge,
    serving: IntGaugeVec,
    revision: IntGauge,
    auth_revision: IntGauge,
    committed: IntGauge,
    applied: IntGauge,
    pending: IntGauge,
    queued_queries: IntGauge,
    size: IntGauge,
    debugging_size: IntGauge,
    size_in_use: IntGauge,
    state_file: IntGauge,
    backup_age: IntGauge,
    memory_limit: IntGauge,
    memory_used: IntGauge,
    disk_free: IntGauge,
    disk_reserve: IntGauge,
    disk_lacks_reserve: IntGauge,
    disk_lacks_checksums: IntGauge,
    disk_room: IntGauge,
    disk_full: IntGauge,
    disk_used: IntGaugeVec,
    quota: IntGauge,
    known_peers: IntGaugeVec,
    alarms: IntGaugeVec,
    certificate_expiry: IntGaugeVec,
    tenant_use: IntGaugeVec,
    probation: IntGauge,
    rolled_back: IntGauge,
    migration_stopped: IntGauge,
    apply_lag: IntGauge,
    open_files: IntGauge,
    file_limit: IntGauge,
}

impl SampledGauges {
    pub(super) fn new(to: &mut Registrar) -> SampledGauges {
        SampledGauges {
            id: to.gauges("etcd_server_id", "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.", &["server_id"]),
            version: to.gauges("etcd_server_version", "Which version is running. 1 for 'server_version' label with current version.", &["server_version"]),
            cluster_version: to.gauges("etcd_cluster_version", "Which version is running. 1 for 'cluster_version' label with current cluster version", &["cluster_version"]),
            product_version: to.gauges("instar_version", "Which version of Instar is running.", &["version"]),
            has_leader: to.gauge("etcd_server_has_leader", "Whether or not a leader exists. 1 is existence, 0 is not."),
            is_leader: to.gauge("etcd_server_is_leader", "Whether or not this member is a leader. 1 if is, 0 otherwise."),
            is_learner: to.gauge("etcd_server_is_learner", "Whether or not this member is a learner. 1 if is, 0 otherwise."),
            serving: to.gauges("instar_serving_state", "1 for the state that this member is in: `serving`, or the reason why it does not serve. 0 for the other states.", &["state"]),
            revision: to.gauge("etcd_debugging_mvcc_current_revision", "The current revision of store."),
            auth_revision: to.gauge("etcd_debugging_auth_revision", "The current revision of auth store."),
            committed: to.gauge("etcd_server_proposals_committed_total", "The total number of consensus proposals committed."),
            applied: to.gauge("etcd_server_proposals_applied_total", "The total number of consensus proposals applied."),
            pending: to.gauge("etcd_server_proposals_pending", "The current number of pending proposals to commit."),
            queued_queries: to.gauge("instar_query_queue_requests", "Range reads waiting for their turn or for a query thread."),
            size: to.gauge("etcd_mvcc_db_total_size_in_bytes", "Total size of the underlying database physically allocated in bytes."),
            debugging_size: to.gauge("etcd_debugging_mvcc_db_total_size_in_bytes", "Total size of the underlying database physically allocated in bytes."),
            size_in_use: to.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Total size of the underlying database logically in use in bytes."),
            state_file: to.gauge("instar_state_file_bytes", "Disk space that the state file occupies."),
            backup_age: to.gauge("instar_backup_age_seconds", "The time since this member last sent a backup, or since the archive last had all of its writes. Without either, the time since its first start."),
            disk_free: to.gauge("instar_disk_free_bytes", "Free bytes on the disk of the data directory, or on the disk of the log if that has fewer; -1 if unknown."),
            disk_reserve: to.gauge("instar_disk_reserve_bytes", "Disk space that is kept for deletes, compactions and restarts; 0 if the size of the disk is unknown."),
            disk_lacks_reserve: to.gauge("instar_disk_lacks_reserve", "1 if the file system gives the reserve's files no space, so that other programs can take the reserve."),
            memory_limit: to.gauge("instar_memory_limit_bytes", "The memory limit that the member assumes: the flag's, its container's, or else the host's memory. 0 if unknown."),
            memory_used: to.gauge("instar_memory_used_bytes", "The member's anonymous memory, which the kernel cannot take back. At rest it must stay below half of the limit."),
            disk_lacks_checksums: to.gauge("instar_disk_lacks_checksums", "1 if the log or the state is on Btrfs without copy-on-write, so that a mirror can return old data."),
            disk_room: to.gauge("instar_disk_room_bytes", "Disk space for new data: what is free or reusable, minus the reserve. Negative while the reserve is in use."),
            disk_full: to.gauge("instar_disk_refuses_writes", "1 while writes that add data are refused, because the leader or a quorum has no disk space."),
            disk_used: to.gauges("instar_disk_used_bytes", "Disk space in use, by what holds it.", &["holder"]),
            quota: to.gauge("etcd_server_quota_backend_bytes", "Current backend storage quota size in bytes."),
            known_peers: to.gauges("etcd_network_known_peers", "The current number of known peers.", &["Local", "Remote"]),
            alarms: to.gauges("instar_alarms", "Number of members for which the alarm is active. An alarm that is not active is left out.", &["alarm"]),
            certificate_expiry: to.gauges("instar_certificate_expiry_timestamp_seconds", "When the file of a TLS flag expires, in seconds since 1970: the first certificate of a chain to do so, or the last of the trusted CAs. 0 if the file is unreadable.", &["file"]),
            tenant_use: to.gauges("instar_tenant_limit_used_percent", "How much a tenant uses of a limit. Without --metrics-tenant-names, `tenant` is empty and the value is the highest of all tenants.", &["tenant", "limit"]),
            probation: to.gauge("instar_machine_on_probation", "1 while the active state machine is not finalised."),
            rolled_back: to.gauge("instar_machine_rolled_back", "1 after an automatic rollback, until the next `machine activate` or `machine finalise`."),
            migration_stopped: to.gauge("instar_machine_migration_stopped", "1 while a schema migration has failed, and waits for another state machine."),
            apply_lag: to.gauge("instar_apply_queue_entries", "Committed entries waiting to be applied."),
            open_files: to.gauge("os_fd_used", "The number of used file descriptors."),
            file_limit: to.gauge("os_fd_limit", "The file descriptor limit."),
        }
    }

    pub(super) fn set(&self, sample: &Gauges) {
        let number = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        let local = member_label(sample.member_id);
        self.id.with_label_values(&[&local]).set(1);
        self.version.with_label_values(&[sample.etcd_version]).set(1);
        // etcd reports it without the patch version.
        let cluster_version = sample.cluster_version.trim_end_matches(".0");
        self.cluster_version.with_label_values(&[cluster_version]).set(1);
        self.product_version.with_label_values(&[sample.product_version]).set(1);
        self.has_leader.set(sample.has_leader.into());
        self.is_leader.set(sample.is_leader.into());
        self.is_learner.set(sample.is_learner.into());
        for state in ServingState::ALL {
            self.serving.with_label_values(&[state.label()]).set((state == sample.serving).into());
        }
        self.revision.set(number(sample.revision));
        self.auth_revision.set(number(sample.auth_revision));
        self.committed.set(number(sample.proposals_committed));
        self.applied.set(number(sample.proposals_applied));
        self.pending.set(number(sample.proposals_pending));
        self.queued_queries.set(number(sample.queued_queries));
        self.size.set(number(sample.db_size_bytes));
        self.debugging_size.set(number(sample.db_size_bytes));
        self.size_in_use.set(number(sample.db_size_in_use_bytes));
        self.state_file.set(number(sample.state_file_bytes));
        self.backup_age.set(number(sample.backup_age_s));
        self.disk_free.set(sample.disk.free_bytes.map_or(-1, number));
        self.memory_limit.set(number(sample.memory_limit_bytes));
        self.memory_used.set(number(sample.memory_used_bytes));
        self.disk_lacks_reserve.set(sample.disk.lacks_reserve.into());
        self.disk_lacks_checksums.set(sample.disk.lacks_checksums.into());
        self.disk_reserve.set(number(sample.disk.reserve_bytes));
        self.disk_room.set(sample.disk.room_bytes);
        self.disk_full.set(sample.disk.refuses_writes.into());
        self.disk_used.reset();
        for (holder, bytes) in &sample.disk.used_bytes {
            self.disk_used.with_label_values(&[holder]).set(number(*bytes));
        }
        self.quota.set(sample.quota_bytes);
        self.known_peers.reset();
        self.known_peers.with_label_values(&[&local, &local]).set(1);
        for peer in &sample.peers {
            self.known_peers.with_label_values(&[&local, &member_label(*peer)]).set(1);
        }
        self.alarms.reset();
        for alarm in &sample.alarms {
            self.alarms.with_label_values(&[alarm]).inc();
        }
        for (file, expiry) in &sample.certificate_expiries {
            self.certificate_expiry.with_label_values(&[file]).set(*expiry);
        }
        self.tenant_use.reset();
        for used in &sample.tenants {
            let gauge = self.tenant_use.with_label_values(&[&used.tenant[..], used.limit]);
            gauge.set(gauge.get().max(number(used.percent)));
        }
        self.probation.set(sample.machine_status.is_on_probation.into());
        self.rolled_back.set(sample.machine_status.was_rolled_back.into());
        self.migration_stopped.set(sample.machine_status.has_stopped_migration.into());
        let lag = sample.proposals_committed.saturating_sub(sample.proposals_applied);
        self.apply_lag.set(number(lag));
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        self.file_limit.set(limit.map_or(-1, number));
        // Without /proc, report 0. Unlike a listing, this takes constant time from Linux 6.2 on.
        let open = Process::myself().and_then(|process| process.fd_count()).unwrap_or(0);
        self.open_files.set(number(open as u64));
    }
}
