//! The values in which the environments differ.

/// The values of one environment. Those that all environments share are in the files `limits.rs`.
#[derive(Debug)]
pub struct Rules {
    /// Whether digests and rows hold the codes of rejections and faults instead of their texts.
    pub has_stable_codes: bool,
    /// Whether all members must have the CPU architecture that the state names.
    pub pins_architecture: bool,
    /// Whether a rollback returns to a state that the last finalised state machine can serve: that one
    /// stays the rollback target, an invalid row counts as a fault on probation, a rollback is recorded
    /// and frees its tables, a migration has a limit on its steps, and there is a `Repair` command.
    pub guards_probation: bool,
    pub guests: GuestRules,
    pub modules: ModuleRules,
}

/// How state machines and modules are compiled, charged and limited.
#[derive(Debug)]
pub struct GuestRules {
    pub ruleset: Ruleset,
    /// Whether an import stops at the first row that the guest's fuel, or a module's memory, does
    /// not cover. Otherwise it does all its work first, so that another fault may take precedence.
    pub imports_stop_at_limits: bool,
    /// The fuel for a state machine's search of a table, whether or not it finds a row.
    pub fuel_per_search: u64,
    /// The fuel for each byte of the keys that it searches by.
    pub fuel_per_search_byte: u64,
    /// The fuel for a state machine's call of `answer.length`.
    pub fuel_per_length_call: u64,
    /// The fuel for each byte that a state machine logs.
    pub fuel_per_log_byte: u64,
    /// Whether each derived row that an entry removes raises its limits, so that one entry can
    /// delete any number of keys.
    pub removals_raise_limits: bool,
    /// The longest key of a derived row.
    pub derived_key_bytes: usize,
    /// The events of one entry that may stand for all its rows under a prefix. With 0, state
    /// machines are not offered compact outcomes.
    pub prefix_events: usize,
    /// Whether a state machine can ask for the checksum of a range.
    pub has_checksums: bool,
}

/// What modules can do, and what they see of requests.
#[derive(Debug)]
pub struct ModuleRules {
    /// Whether a module is activated with a failure policy.
    pub has_failure_policies: bool,
    /// Whether an entry checks its client's permissions before a module runs. Otherwise the API
    /// lets only root call a module, and `admit` sees requests that the state machine will deny.
    pub checks_permissions: bool,
    /// Whether a request that the host cannot decode is rejected. Otherwise it bypasses the hooks.
    pub rejects_undecodable_requests: bool,
    /// The revision that a module sees in a store that was never written to.
    pub empty_store_revision: u64,
    /// Whether the previous values for `react` are read from the committed state. Each entry that
    /// involves modules must then be committed alone.
    pub reads_committed_state: bool,
    /// `None` if a request is rejected when its changes do not fit in one call of `react`.
    pub reaction_pages: Option<ReactionPages>,
    /// Whether a reaction loses only the part that the state machine rejects, where its request
    /// cannot fail. Otherwise all reactions to the request are lost.
    pub isolates_reactions: bool,
    /// Whether `admit` sees the deletes that the revocation of a lease causes.
    pub admits_revocations: bool,
    /// Whether a call can have a request ID.
    pub has_request_ids: bool,
    /// Whether a failed step of an activation hook is recorded, and repeated by the next activation.
    pub resumes_activation_hooks: bool,
    /// Whether a call that writes rows is allowed under NOSPACE if it frees as much as it adds.
    pub allows_shrinking_calls: bool,
    /// Whether calls and timers are limited as under NOSPACE if their entry says that the disks are full.
    pub obeys_full_disks: bool,
    /// Whether the private rows and timers that a tenant's calls store are counted and limited.
    pub charges_tenants: bool,
    /// Whether request IDs end at a fixed age, and count for their user. Otherwise they last until
    /// later calls delete them, and all users share one limit.
    pub expires_request_ids: bool,
    /// Whether puts under a prefix are rejected for a while after it was a mount.
    pub guards_former_mounts: bool,
    /// Whether they stay rejected until an operator releases the prefix.
    pub keeps_former_mounts: bool,
    /// Whether a skip of revisions also raises the log index that modules see.
    pub offsets_index: bool,
    /// Whether a module can ask for a timer when it is enabled again.
    pub reports_enabling: bool,
    /// Whether `admit` sees a long transaction in pages. Otherwise too many operations are rejected.
    pub admits_in_pages: bool,
    /// Whether the reactions to a request are limited by the memory that its entry names.
    pub limits_reaction_memory: bool,
    /// Whether a module can name other procedures to run in a transaction.
    pub has_transaction_procedures: bool,
    /// Whether a role that may use a procedure may use it with any path.
    pub permissions_cover_paths: bool,
    /// Whether a module uses only the leases that its caller could, and tells the state machine which
    /// keys it attaches and for whom.
    pub guards_leases: bool,
    /// Whether `react` may repeat a write of its request exactly. Otherwise that is a fault.
    pub allows_repeated_writes: bool,
    /// Whether the previous version's settings are kept for a rollback, and an upload that the operator
    /// has passed over is marked.
    pub records_versions: bool,
    /// Whether a slot keeps the reactions that its module has missed, until they are acknowledged.
    pub records_missed_reactions: bool,
}

/// The number of changed keys in one call of `react`.
#[derive(Debug, Clone, Copy)]
pub struct ReactionPages {
    pub keys: usize,
    /// Replaces `keys` if the changes need several pages, and a module of interface version 1 reacts.
    pub keys_for_version_1: usize,
}

/// The prices of instructions and the instrumentation. Both are part of a guest's native code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ruleset {
    Original,
    /// Fuel bounds a guest's time, and the guest alone decides at which depth its stack overflows.
    Bounded,
}

impl Ruleset {
    /// In the order of their discriminants.
    pub const ALL: [Self; 2] = [Self::Original, Self::Bounded];
}
