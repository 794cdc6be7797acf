//! Execution environments: the versions of everything that decides the result of applying an entry.
//!
//! An environment covers how guests run (`docs/execution.md`), limits, the host's own commands,
//! the inputs of the digest, and the formats that members write. The replicated state names the
//! cluster's environment (`apply/src/machine/environment.rs` in the server).
//!
//! Each environment has one row of [`Rules`]. Other code reads values from that row, and never branches on
//! the environment's name.
//!
//! - A released environment never changes. All changes until the next release go into the row of
//!   [`Environment::NEWEST`]; recording a release adds the next row.
//! - Every environment stays supported. A cluster keeps its environment until an operator finalises
//!   an upgrade, so the state and log of any earlier build may name one.
//! - A name is only an identifier. The order of environments is that of the variants.

use std::fmt;

use crate::limits::{
    ENTRY_PREFIX_EVENTS, MODULE_EVENTS, MODULE_V1_PAGE_EVENTS, REMOVAL_EXTRA_BYTES, ROW_KEY_BYTES,
};

/// The CPU architecture of this binary. It determines the size of stack frames, and therefore the
/// depth at which a guest overflows its stack under [`Ruleset::Original`].
pub const ARCHITECTURE: &str = std::env::consts::ARCH;

/// An execution environment that this binary supports. Later ones compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Environment {
    V3,
    V4,
    V5,
    V6,
    V7,
    V8,
    V9,
    V10,
    V11,
    V12,
}

impl Environment {
    /// Ordered from oldest to newest.
    pub const ALL: [Self; 10] = [
        Self::V3,
        Self::V4,
        Self::V5,
        Self::V6,
        Self::V7,
        Self::V8,
        Self::V9,
        Self::V10,
        Self::V11,
        Self::V12,
    ];
    /// Also the environment of a state that names none.
    pub const OLDEST: Self = Self::ALL[0];
    pub const NEWEST: Self = Self::ALL[Self::ALL.len() - 1];

    pub fn rules(self) -> &'static Rules {
        match self {
            Self::V3 => &V3,
            Self::V4 => &V4,
            Self::V5 => &V5,
            Self::V6 => &V6,
            Self::V7 => &V7,
            Self::V8 => &V8,
            Self::V9 => &V9,
            Self::V10 => &V10,
            Self::V11 => &V11,
            Self::V12 => &V12,
        }
    }

    /// Its name in the log and in the state.
    pub fn name(self) -> &'static str {
        self.rules().name
    }

    /// The names that this binary publishes in its membership record.
    pub fn supported_names() -> Vec<String> {
        Self::ALL.iter().map(ToString::to_string).collect()
    }

    /// Returns `None` if this binary does not support the environment.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|environment| environment.name() == name)
    }
}

impl fmt::Display for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The values of one environment. Those that all environments share are in the files `limits.rs`.
#[derive(Debug)]
pub struct Rules {
    name: &'static str,
    /// The format that members write. It changes the result of no entry.
    pub state_format: StateFormat,
    /// Whether digests and rows hold the codes of rejections and faults instead of their texts.
    pub has_stable_codes: bool,
    /// Whether all members must have the [`ARCHITECTURE`] that the state names.
    pub pins_architecture: bool,
    /// Whether a member that allows uploads only because it listens on loopback defers to members
    /// that deny them.
    pub shares_upload_denial: bool,
    /// Whether the membership records replicas, zones and leader priorities. It changes the result
    /// of no entry.
    pub has_placement: bool,
    /// Whether the cluster records the identity of its history.
    pub records_history: bool,
    /// Whether a rollback returns to a state that the last finalised state machine can serve: that one
    /// stays the rollback target, an invalid row counts as a fault on probation, a rollback is recorded
    /// and frees its tables, a migration has a limit on its steps, and there is a `Repair` command.
    pub guards_probation: bool,
    /// Whether state machines for version 3 of the interface may be uploaded. If a cluster was created with
    /// such a state machine, it runs in any environment.
    pub accepts_interface_3: bool,
    /// Whether every dry run of a migration includes requests, and its report counts them.
    pub tries_migrations_under_load: bool,
    /// Whether a dry run prefers the newest requests, and authenticates their callers again.
    pub replays_newest_requests: bool,
    /// Whether an activation can leave out voters that have not prepared the state machine.
    pub activates_without_voters: bool,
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
    /// The newest version of the module interface. Version 2 adds queries and timers.
    pub interface_version: u32,
    /// Whether a module is activated with a failure policy.
    pub has_failure_policies: bool,
    /// Whether a module's slot stores the operator's settings.
    pub has_settings: bool,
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
    /// Whether a module can be mounted at a key prefix.
    pub has_mounts: bool,
    /// Whether a call can have a request ID.
    pub has_request_ids: bool,
    /// Whether the activation of a new version sets the timer of the module's hook.
    pub has_activation_hooks: bool,
    /// Whether a failed step of that hook is recorded, and repeated by the next activation.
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
    /// Whether a module can name other procedures to run in a transaction.
    pub has_transaction_procedures: bool,
    /// Whether a role that may use a procedure may use it with any path.
    pub permissions_cover_paths: bool,
    /// Whether one unused component can be removed by its digest.
    pub discards_uploads: bool,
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

impl ModuleRules {
    /// Whether modules of interface version 2 can run, with their queries and timers.
    pub fn has_version_2(&self) -> bool {
        self.interface_version >= 2
    }
}

/// The number of changed keys in one call of `react`.
#[derive(Debug, Clone, Copy)]
pub struct ReactionPages {
    pub keys: usize,
    /// If there are several pages, and a module of interface version 1 reacts.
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

    pub fn of(environment: Environment) -> Self {
        environment.rules().guests.ruleset
    }
}

/// The format of the state file. It is the version of the applied state, so a binary that lacks it
/// rejects both the file and snapshots of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum StateFormat {
    #[default]
    V1 = 1,
    /// Adds blocks for large values, and saved derived tables. Rows of format 1 stay valid.
    V2 = 2,
    /// Compresses the values in blocks. Those of format 2 stay valid.
    V3 = 3,
    /// Adds the list of deleted rows that are still in the file, and the CRCs of values in blocks.
    V4 = 4,
}

impl StateFormat {
    pub fn of(environment: Environment) -> Self {
        environment.rules().state_format
    }
}

/// Released in 0.1.0.
const V3: Rules = Rules {
    name: "wasmtime-48/3",
    state_format: StateFormat::V1,
    has_stable_codes: false,
    pins_architecture: false,
    shares_upload_denial: false,
    has_placement: false,
    records_history: false,
    guards_probation: false,
    accepts_interface_3: false,
    tries_migrations_under_load: false,
    replays_newest_requests: false,
    activates_without_voters: false,
    guests: GuestRules {
        ruleset: Ruleset::Original,
        imports_stop_at_limits: false,
        fuel_per_search: 0,
        fuel_per_search_byte: 0,
        fuel_per_length_call: 0,
        fuel_per_log_byte: 0,
        removals_raise_limits: false,
        derived_key_bytes: ROW_KEY_BYTES,
        prefix_events: 0,
        has_checksums: false,
    },
    modules: ModuleRules {
        interface_version: 1,
        has_failure_policies: false,
        has_settings: false,
        checks_permissions: false,
        rejects_undecodable_requests: false,
        empty_store_revision: 0,
        reads_committed_state: true,
        reaction_pages: None,
        isolates_reactions: false,
        admits_revocations: false,
        has_mounts: false,
        has_request_ids: false,
        has_activation_hooks: false,
        resumes_activation_hooks: false,
        allows_shrinking_calls: false,
        obeys_full_disks: false,
        charges_tenants: false,
        expires_request_ids: false,
        guards_former_mounts: false,
        has_transaction_procedures: false,
        permissions_cover_paths: false,
        discards_uploads: false,
        guards_leases: false,
        allows_repeated_writes: false,
        records_versions: false,
        records_missed_reactions: false,
    },
};

/// Released in 0.2.0.
const V6: Rules = Rules {
    name: "wasmtime-48/6",
    state_format: StateFormat::V2,
    has_stable_codes: true,
    pins_architecture: true,
    shares_upload_denial: true,
    modules: ModuleRules {
        interface_version: 2,
        has_failure_policies: true,
        has_settings: true,
        checks_permissions: true,
        rejects_undecodable_requests: true,
        empty_store_revision: 1,
        reads_committed_state: false,
        ..V3.modules
    },
    ..V3
};

/// Released in 0.3.0.
const V8: Rules = Rules {
    name: "wasmtime-48/8",
    has_placement: true,
    guests: GuestRules {
        ruleset: Ruleset::Bounded,
        imports_stop_at_limits: true,
        fuel_per_search: 1_000,
        fuel_per_search_byte: 1,
        fuel_per_length_call: 500,
        fuel_per_log_byte: 1,
        removals_raise_limits: true,
        derived_key_bytes: 2 * ROW_KEY_BYTES + REMOVAL_EXTRA_BYTES,
        prefix_events: ENTRY_PREFIX_EVENTS,
        has_checksums: false,
    },
    modules: ModuleRules {
        reaction_pages: Some(ReactionPages {
            keys: MODULE_EVENTS,
            keys_for_version_1: MODULE_V1_PAGE_EVENTS,
        }),
        isolates_reactions: true,
        admits_revocations: true,
        has_mounts: true,
        has_request_ids: true,
        has_activation_hooks: true,
        ..V6.modules
    },
    ..V6
};

/// Released in 0.4.0.
const V9: Rules = Rules {
    name: "instar/9",
    pins_architecture: false,
    records_history: true,
    state_format: StateFormat::V3,
    modules: ModuleRules {
        resumes_activation_hooks: true,
        allows_shrinking_calls: true,
        expires_request_ids: true,
        guards_former_mounts: true,
        has_transaction_procedures: true,
        permissions_cover_paths: true,
        ..V8.modules
    },
    ..V8
};

/// Released in 0.5.0.
const V10: Rules = Rules {
    name: "instar/10",
    state_format: StateFormat::V4,
    guards_probation: true,
    guests: GuestRules { has_checksums: true, ..V9.guests },
    ..V9
};

/// Released in 0.6.0.
const V11: Rules = Rules {
    name: "instar/11",
    accepts_interface_3: true,
    tries_migrations_under_load: true,
    replays_newest_requests: true,
    activates_without_voters: true,
    modules: ModuleRules {
        obeys_full_disks: true,
        charges_tenants: true,
        discards_uploads: true,
        ..V10.modules
    },
    ..V10
};

/// Not released yet.
const V12: Rules = Rules {
    name: "instar/12",
    modules: ModuleRules {
        guards_leases: true,
        allows_repeated_writes: true,
        records_versions: true,
        records_missed_reactions: true,
        ..V11.modules
    },
    ..V11
};

// Only builds between two releases created clusters in these. Each value is that of the release
// before or after, so they need no code of their own.
const V4: Rules = Rules {
    name: "wasmtime-48/4",
    modules: ModuleRules { has_failure_policies: true, ..V3.modules },
    ..V5
};
const V5: Rules = Rules { name: "wasmtime-48/5", state_format: StateFormat::V1, ..V6 };
const V7: Rules = Rules { name: "wasmtime-48/7", has_placement: false, ..V8 };

/// Why this binary cannot run a cluster's state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error(
        "the cluster runs its machines in the execution environment {0}, and this Instar has only {own}: start the \
         version that the other members run",
        own = Environment::supported_names().join(", ")
    )]
    Environment(String),
    #[error(
        "the cluster runs on {0} CPUs and this member on {ARCHITECTURE}, which its execution environment does not \
         allow: run this member on {0}, or remove it, run `instarctl upgrade finalise`, and add it again"
    )]
    Architecture(String),
}

/// Checks that this binary can run a cluster's state. An empty string means that the cluster has
/// not recorded a value yet.
pub fn check_support(environment: &str, architecture: &str) -> Result<(), Unsupported> {
    if !environment.is_empty() && Environment::parse(environment).is_none() {
        return Err(Unsupported::Environment(environment.to_owned()));
    }
    if !architecture.is_empty() && architecture != ARCHITECTURE {
        return Err(Unsupported::Architecture(architecture.to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A name is never removed: data may hold it.
    #[test]
    fn environments_keep_their_names_and_order() {
        let earlier = (3..=8).map(|number| format!("wasmtime-48/{number}"));
        let names: Vec<_> =
            earlier.chain((9..=12).map(|number| format!("instar/{number}"))).collect();
        assert_eq!(Environment::supported_names(), names);
        let parsed: Vec<_> = names.iter().filter_map(|name| Environment::parse(name)).collect();
        assert_eq!(parsed, Environment::ALL);
        assert!(parsed.is_sorted());
    }

    #[test]
    fn rules_of_the_newest_environment_hold_in_no_released_one() {
        for environment in Environment::ALL {
            let it = &environment.rules().modules;
            let found = [
                it.guards_leases,
                it.allows_repeated_writes,
                it.records_versions,
                it.records_missed_reactions,
            ];
            assert_eq!(found, [environment >= Environment::V12; 4], "{environment}");
        }
    }

    /// The rows build on each other, so an edit of one can change others.
    #[test]
    fn each_rule_holds_from_the_environment_that_introduced_it() {
        let since = |first: Environment, hold: &[fn(&Rules) -> bool]| {
            for environment in Environment::ALL {
                let found: Vec<_> = hold.iter().map(|holds| holds(environment.rules())).collect();
                assert_eq!(found, vec![environment >= first; hold.len()], "{environment}");
            }
        };
        since(
            Environment::V4,
            &[
                |it| it.has_stable_codes,
                |it| it.shares_upload_denial,
                |it| it.modules.has_failure_policies,
            ],
        );
        since(
            Environment::V5,
            &[
                |it| it.modules.has_version_2(),
                |it| it.modules.has_settings,
                |it| it.modules.checks_permissions,
                |it| it.modules.rejects_undecodable_requests,
                |it| it.modules.empty_store_revision == 1,
                |it| !it.modules.reads_committed_state,
            ],
        );
        since(Environment::V6, &[|it| it.state_format >= StateFormat::V2]);
        since(
            Environment::V7,
            &[
                |it| it.guests.ruleset == Ruleset::Bounded,
                |it| it.guests.imports_stop_at_limits,
                |it| it.guests.fuel_per_search == 1_000,
                |it| it.guests.fuel_per_search_byte == 1,
                |it| it.guests.fuel_per_length_call == 500,
                |it| it.guests.fuel_per_log_byte == 1,
                |it| it.guests.removals_raise_limits,
                |it| it.guests.derived_key_bytes == (16 << 20) + 64,
                |it| it.guests.prefix_events == 16,
                |it| it.modules.reaction_pages.is_some(),
                |it| it.modules.isolates_reactions,
                |it| it.modules.admits_revocations,
                |it| it.modules.has_mounts,
                |it| it.modules.has_request_ids,
                |it| it.modules.has_activation_hooks,
            ],
        );
        let pinning = Environment::ALL.into_iter().filter(|it| it.rules().pins_architecture);
        assert!(pinning.eq(Environment::ALL[1..6].iter().copied()), "environments 4 to 8");
        since(Environment::V8, &[|it| it.has_placement]);
        since(Environment::V11, &[|it| it.modules.obeys_full_disks, |it| it.accepts_interface_3]);
        let v11 = Environment::V11;
        since(v11, &[|it| it.tries_migrations_under_load, |it| it.replays_newest_requests]);
        since(v11, &[|it| it.activates_without_voters]);
        since(v11, &[|it| it.modules.charges_tenants, |it| it.modules.discards_uploads]);
        since(Environment::V9, &[|it| it.records_history, |it| it.state_format >= StateFormat::V3]);
        since(Environment::V10, &[|it| it.guards_probation, |it| it.guests.has_checksums]);
        since(Environment::V10, &[|it| it.state_format == StateFormat::V4]);
        since(
            Environment::V9,
            &[
                |it| it.modules.resumes_activation_hooks,
                |it| it.modules.allows_shrinking_calls,
                |it| it.modules.expires_request_ids,
                |it| it.modules.guards_former_mounts,
                |it| it.modules.has_transaction_procedures,
                |it| it.modules.permissions_cover_paths,
            ],
        );
    }
}
