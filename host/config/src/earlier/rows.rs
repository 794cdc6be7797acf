//! The rules of each environment. A row lists what differs from the environment after it.

use super::rules::{GuestRules, ModuleRules, ReactionPages, Rules, Ruleset};
use crate::limits::{
    ENTRY_PREFIX_EVENTS, MODULE_EVENTS, MODULE_V1_PAGE_EVENTS, REMOVAL_EXTRA_BYTES, ROW_KEY_BYTES,
};

pub const CURRENT: Rules = Rules {
    has_stable_codes: true,
    pins_architecture: false,
    guards_probation: true,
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
        has_checksums: true,
    },
    modules: ModuleRules {
        has_failure_policies: true,
        checks_permissions: true,
        rejects_undecodable_requests: true,
        empty_store_revision: 1,
        reads_committed_state: false,
        reaction_pages: Some(ReactionPages {
            keys: MODULE_EVENTS,
            keys_for_version_1: MODULE_V1_PAGE_EVENTS,
        }),
        isolates_reactions: true,
        admits_revocations: true,
        has_request_ids: true,
        resumes_activation_hooks: true,
        allows_shrinking_calls: true,
        obeys_full_disks: true,
        charges_tenants: true,
        expires_request_ids: true,
        guards_former_mounts: true,
        has_transaction_procedures: true,
        permissions_cover_paths: true,
        guards_leases: true,
        allows_repeated_writes: true,
        records_versions: true,
        records_missed_reactions: true,
        keeps_former_mounts: true,
        offsets_index: true,
        reports_enabling: true,
        admits_in_pages: true,
        limits_reaction_memory: true,
    },
};

/// Release 0.7.0.
pub const V12: Rules = Rules {
    modules: ModuleRules {
        keeps_former_mounts: false,
        offsets_index: false,
        reports_enabling: false,
        admits_in_pages: false,
        limits_reaction_memory: false,
        ..CURRENT.modules
    },
    ..CURRENT
};

/// Release 0.6.0.
pub const V11: Rules = Rules {
    modules: ModuleRules {
        guards_leases: false,
        allows_repeated_writes: false,
        records_versions: false,
        records_missed_reactions: false,
        ..V12.modules
    },
    ..V12
};

/// Release 0.5.0.
pub const V10: Rules = Rules {
    modules: ModuleRules { obeys_full_disks: false, charges_tenants: false, ..V11.modules },
    ..V11
};

/// Release 0.4.0.
pub const V9: Rules = Rules {
    guards_probation: false,
    guests: GuestRules { has_checksums: false, ..V10.guests },
    ..V10
};

/// Release 0.3.0.
pub const V8: Rules = Rules {
    pins_architecture: true,
    modules: ModuleRules {
        resumes_activation_hooks: false,
        allows_shrinking_calls: false,
        expires_request_ids: false,
        guards_former_mounts: false,
        has_transaction_procedures: false,
        permissions_cover_paths: false,
        ..V9.modules
    },
    ..V9
};

/// Release 0.2.0.
pub const V6: Rules = Rules {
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
        ..V8.guests
    },
    modules: ModuleRules {
        reaction_pages: None,
        isolates_reactions: false,
        admits_revocations: false,
        has_request_ids: false,
        ..V8.modules
    },
    ..V8
};

/// Release 0.1.0.
pub const V3: Rules = Rules {
    has_stable_codes: false,
    pins_architecture: false,
    modules: ModuleRules {
        has_failure_policies: false,
        checks_permissions: false,
        rejects_undecodable_requests: false,
        empty_store_revision: 0,
        reads_committed_state: true,
        ..V6.modules
    },
    ..V6
};
