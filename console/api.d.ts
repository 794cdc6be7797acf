// The JSON of the calls that the console makes: the fields it uses of the messages in proto/protos.
// A field with its default value is left out of a response.

/** A byte string, with one character for each byte. Such strings compare as keys do. */
type Bytes = string;

declare namespace Api {
  /** A 64-bit integer in decimal. */
  type Int = string;
  type Base64 = string;
  type Empty = Record<string, never>;
  type Header = { revision?: Int; member_id?: Int; cluster_id?: Int };
  type KeyRange = { key: Base64; range_end?: Base64 };

  type TenantAmounts = { bytes?: Int; history_bytes?: Int; keys?: Int; leases?: Int };
  type TenantLimits = TenantAmounts & {
    connections?: Int;
    watchers?: Int;
    write_bytes_per_second?: Int;
  };
  type Tenants = { tenants?: Tenant[]; lease_ids?: Int[]; is_enforced?: boolean };
  type Tenant = {
    id?: Int;
    name: string;
    prefix: Base64;
    limits?: TenantLimits;
    members?: { member: string; refusals?: { limit: string; count: Int }[] }[];
    usage?: TenantAmounts;
    is_counting?: boolean;
    is_deleting?: boolean;
  };

  type KeyValue = {
    key: Base64;
    value?: Base64;
    create_revision?: Int;
    mod_revision: Int;
    version?: Int;
    lease?: Int;
  };
  type RangeRequest = KeyRange & {
    limit?: number;
    revision?: Int;
    count_only?: boolean;
    serializable?: boolean;
    sort_target?: "CREATE";
    sort_order?: "ASCEND";
  };
  type RangeResponse = { header: Header; kvs?: KeyValue[]; more?: boolean; count?: Int };
  type Operation = {
    request_range?: RangeRequest;
    request_put?: { key: Base64; value: Base64; lease?: Int; ignore_lease?: boolean };
    request_delete_range?: KeyRange;
    request_txn?: TxnRequest;
  };
  type TxnRequest = {
    compare?: (KeyRange &
      (
        | { target: "MOD"; result: "EQUAL"; mod_revision: Int }
        | { target: "CREATE"; result: "LESS"; create_revision: Int }
      ))[];
    success?: Operation[];
    failure?: Operation[];
  };
  type TxnResponse = {
    header?: Header;
    succeeded?: boolean;
    responses?: {
      response_range?: RangeResponse;
      response_delete_range?: { deleted?: Int };
      response_txn?: TxnResponse;
    }[];
  };
  type WatchEvent = { type?: "DELETE"; kv: KeyValue };
  type WatchResponse = {
    header: Header;
    created?: boolean;
    canceled?: boolean;
    cancel_reason?: string;
    compact_revision?: Int;
    events?: WatchEvent[];
  };

  type LevelEntry = {
    key: Base64;
    is_prefix?: boolean;
    keys?: Int;
    bytes?: Int;
    is_estimate?: boolean;
    mod_revision?: Int;
    lease?: Int;
  };
  type Level = { entries?: LevelEntry[]; next?: Base64; keys?: Int };
  type SearchRequest = {
    prefix: Base64;
    text: Base64;
    scope: string;
    ignore_case: boolean;
    start: Base64;
    limit: number;
    serializable: boolean;
  };
  type Match = { key: Base64; value_bytes?: Int; excerpt?: Base64; excerpt_match?: number };
  type SearchResponse = { matches?: Match[]; searched_keys?: Int; keys?: Int; next?: Base64 };

  type Lease = { ID?: Int; TTL?: Int; grantedTTL?: Int; keys?: Base64[] };

  type Status = {
    header?: Header;
    version?: string;
    leader?: Int;
    raftTerm?: Int;
    raftIndex?: Int;
    raftAppliedIndex?: Int;
    dbSize?: Int;
    dbSizeInUse?: Int;
    dbSizeQuota?: Int;
    errors?: string[];
  };
  type Member = {
    ID: Int;
    name?: string;
    peerURLs?: string[];
    clientURLs?: string[];
    isLearner?: boolean;
  };
  type MemberStatus = {
    member: Member;
    status?: Status;
    reachable?: boolean;
    error?: string;
    is_replica?: boolean;
    zone?: string;
    leader_priority?: number;
    serving?: string;
  };
  interface ClusterLimits {
    quota_bytes?: Int;
    retention?: { period_ns?: Int; revisions?: Int };
  }

  type ClusterStatus = { header: Header; members?: MemberStatus[] };

  type LoadMember = { id: Int; error?: string };
  type Usage = {
    requests?: number;
    bytes_in?: number;
    bytes_out?: number;
    refused?: number;
    work?: number;
    server_time?: number;
    queue_time?: number;
    watchers?: Int;
    lag?: Int;
    leases?: Int;
  };
  type TopRequest = {
    by: string;
    sort: string;
    limit: number;
    prefix: Base64;
    client?: string;
    user_agent?: string;
  };
  type TopRow = {
    client?: string;
    user_agent?: string;
    method?: string;
    key?: Base64;
    usage?: Usage;
    is_estimate?: boolean;
  };
  type Top = { rows?: TopRow[]; total?: Usage; members?: LoadMember[] };
  type PrefixSize = {
    prefix?: Base64;
    keys?: Int;
    live_bytes?: Int;
    history_bytes?: Int;
    revisions_per_second?: number;
    is_estimate?: boolean;
  };
  type KeySize = { key: Base64; bytes?: Int; version?: Int };
  type Sizes = {
    progress?: number;
    revision?: Int;
    total?: PrefixSize;
    prefixes?: PrefixSize[];
    largest_keys?: KeySize[];
    most_rewritten_keys?: KeySize[];
    leases?: { id: Int; keys?: Int; key?: Base64; is_estimate?: boolean }[];
  };
  type Sample = {
    age_ms?: number;
    reads?: number;
    writes?: number;
    errors?: number;
    entries?: number;
    read_p99?: number;
    write_p50?: number;
    write_p99?: number;
    fsync_p99?: number;
    size_bytes?: Int;
    events?: string[];
  };

  type Readiness = {
    member_id: Int;
    ready?: boolean;
    refusal?: string;
    rehearsal?: { steps?: Int; took_us?: Int; entries?: Int; is_whole?: boolean };
    dry_run?: DryRun;
  };
  type DryRun = {
    status?: "RUNNING" | "COMPLETE" | "INCOMPLETE" | "FAILED";
    detail?: string;
    rows_read?: Int;
    rows?: Int;
    puts?: Int;
    transactions?: Int;
    deletes?: Int;
  };
  type Component = {
    digest: Base64;
    name?: string;
    version?: string;
    schema_version?: number;
    size_bytes?: Int;
    received_bytes?: Int;
    voters?: Readiness[];
    obstacle?: string;
    library?: string;
    outdated_library?: string;
  };
  type Machines = {
    active: Base64;
    previous?: Base64;
    on_probation?: boolean;
    components?: Component[];
    schema_version?: number;
    migration?: { from_schema?: number; steps?: Int; failure?: string };
    rolled_back?: { machine: Base64; index?: Int; cause?: "ENTRY" | "QUERY"; fault?: string };
    maintenance_failure?: string;
    request_failure?: string;
  };
  type Difference = {
    first_index?: Int;
    last_index?: Int;
    part?: string;
    active?: string;
    shadow?: string;
    command?: string;
  };
  type ShadowReport = {
    finished?: boolean;
    elapsed_ms?: Int;
    entries?: Int;
    queries?: Int;
    skipped_entries?: Int;
    skipped_queries?: Int;
    differing_entries?: Int;
    differing_batches?: Int;
    differing_queries?: Int;
    differences?: Difference[];
    active?: { time_us?: Int };
    shadow?: { time_us?: Int };
    aborted?: string;
  };

  type ModuleSettings = {
    config?: Base64;
    fuel?: Int;
    query_fuel?: Int;
    memory_bytes?: Int;
    warn_only?: boolean;
    unrestricted_queries?: boolean;
    permissions?: { roles?: { role: string; procedures?: string[] }[] };
    mount?: string;
  };
  type Module = {
    name: string;
    digest: Base64;
    grants?: Base64[];
    enabled?: boolean;
    failures?: number;
    last_failure?: string;
    removing?: boolean;
    failure_policy?: string;
    disabled_by_failures?: boolean;
    settings?: ModuleSettings;
    settings_version?: string;
    previous?: Base64;
    activating?: boolean;
    activation_failure?: string;
    rollback?: { digest: Base64; has_migrated?: boolean };
    usage?: { contents?: { private_rows?: Int; timers?: Int; private_bytes?: Int } };
    missed_reactions?: { count: Int; first_revision: Int; last_revision: Int; reason?: string };
  };
  type ModuleRows = {
    rows?: { key?: Base64; value?: Base64 }[];
    timers?: { name?: Base64; payload?: Base64; due_in_ms?: Int; every_ms?: Int }[];
    next_page_token?: Base64;
  };
  type ModuleComponent = {
    digest: Base64;
    name?: string;
    version?: string;
    size_bytes?: Int;
    received_bytes?: Int;
    ready_voters?: number;
    voters?: number;
    refusal?: string;
  };
  type Modules = { modules?: Module[]; components?: ModuleComponent[] };
  type Activation = {
    grants?: Base64[];
    replaces_grants?: boolean;
    failure_policy?: string;
    settings?: ModuleSettings;
  };
  type Expectation = { name: string; expected_settings_version: string };
  type ModuleWork = {
    name: string;
    export: string;
    runs?: Int;
    failures?: Int;
    fuel?: Int;
    time_us?: Int;
  };
  type Procedure = { name: string; procedure: string; argument: Base64; page_token?: Base64 };
  type Described = { name: string; kind: string; summary?: string };
  type ProcedureResult = { result?: Base64; revision?: Int; next_page_token?: Base64 };
  type LogLine = { level?: string; text?: string; index?: Int };

  type Permission = { permType?: string; key?: Base64; range_end?: Base64 };

  type Session = {
    read_only: boolean;
    certificate_name: string;
    version: string;
    commit: string;
  };
  type Finding = {
    result: "ok" | "problem" | "skipped";
    ok: boolean;
    summary: string;
    advice: string;
  };
  type Formatted = { kind: string; json?: string | null; yaml?: string | null };
  type DiffLine = {
    op: "equal" | "delete" | "insert";
    old: number | null;
    new: number | null;
    parts: { text: string; changed: boolean }[];
  };

  /** The jobs of `plans.rs`. */
  type Job =
    | { restore: { prefix: Base64; revision: Int } }
    | { revert: { key: Base64; value?: Base64; lease: Int; seen: Int; drops_lost_lease: boolean } }
    | { copy: { from: Base64; to: Base64; overwrites: boolean } }
    | { import: { to?: Base64; overwrites: boolean } };
  type Plan = {
    digest: string;
    lines: string[];
    written: number;
    kept: number;
    leased: number;
    conflicts: number;
    is_large: boolean;
    file_prefix: Base64 | null;
  };

  /** The request and response of each call. A name without a slash is not an RPC. */
  type Calls = {
    "session": [Empty, Session];
    "findings": [Empty, { findings: Finding[] }];
    "library": [Empty, { modules: { name: string; summary: string }[] }];
    "plan": [{ job: Job; digest?: string }, Plan];
    "export": [
      { prefix: Base64; revision: Int; start: Base64 | null },
      { lines: string; keys: number; next: Base64 | null },
    ];
    "Browse/LastDelete": [{ prefix: Base64 }, { revision?: Int; keys?: Int }];
    "format": [{ value: Base64 }, Formatted];
    "diff": [{ old: string; new: string }, { hunks: DiffLine[][] }];

    "KV/Range": [RangeRequest, RangeResponse];
    "KV/Txn": [TxnRequest, TxnResponse];
    "KV/Compact": [{ revision: Int }, unknown];
    "Browse/Level": [{ prefix: Base64; start: Base64; serializable: boolean }, Level];
    "Lease/LeaseLeases": [Empty, { leases?: { ID: Int }[] }];
    "Lease/LeaseTimeToLive": [{ ID: Int; keys: boolean }, Lease];
    "Lease/LeaseRevoke": [{ ID: Int }, unknown];
    "Cluster/Status": [Empty, ClusterStatus];
    "Cluster/RevisionTimes": [Empty, { times?: { first: Int; last: Int; time_ms: Int }[] }];
    "Cluster/Limits": [Empty, { cluster?: ClusterLimits; flags?: ClusterLimits }];
    "Cluster/SetLimits": [
      { changes: ClusterLimits; resets_quota: boolean; resets_retention: boolean },
      unknown,
    ];
    "Cluster/TransferLeader": [{ target_id: Int }, unknown];
    "Cluster/MemberAdd": [
      { peerURLs: string[]; isLearner: boolean },
      { member: Member; members: Member[] },
    ];
    "Cluster/AddReplica": [{ peer_urls: string[] }, { member: Member; members: Member[] }];
    "Cluster/MemberPromote": [{ ID: Int }, unknown];
    "Cluster/MemberRemove": [{ ID: Int }, unknown];
    "Load/Top": [TopRequest, Top];
    "Load/History": [
      { seconds: number },
      { members?: { member: LoadMember; samples?: Sample[] }[] },
    ];
    "Maintenance/Defragment": [Empty, unknown];
    "Maintenance/Alarm": [{ action: "DEACTIVATE"; memberID: Int; alarm: string | number }, unknown];

    "Machine/List": [Empty, Machines];
    "Machine/Put": [{ data: Base64 }[], { digest: Base64; machines: Machines }];
    "Machine/Prepare": [{ digest: Base64; without_members: string[] }, Machines];
    "Machine/Activate": [
      { digest: Base64; expected_active: Base64; without_members: string[] },
      Machines,
    ];
    "Machine/Rollback": [{ expected_active: Base64 }, Machines];
    "Machine/Finalise": [{ expected_active: Base64 }, Machines];

    "Module/List": [Empty, Modules];
    "Module/Put": [{ data: Base64 }[], { digest: Base64; modules: Modules }];
    "Module/Activate": [Activation & Expectation & { digest: Base64 }, Modules];
    "Module/Configure": [Expectation & { settings?: ModuleSettings }, Modules];
    "Module/Rollback": [{ name: string; expected_previous: Base64 }, Modules];
    "Module/Discard": [{ digest: Base64 }, Modules];
    "Module/Disable": [{ name: string }, Modules];
    "Module/Remove": [{ name: string }, Modules];
    "Module/Acknowledge": [{ name: string; revision: Int }, Modules];
    "Module/Rows": [{ name: string; page_token: Base64 }, ModuleRows];
    "Module/Statistics": [Empty, { works?: ModuleWork[] }];
    "Module/Call": [Procedure, ProcedureResult];
    "Module/Query": [Procedure, ProcedureResult];

    "Tenants/List": [{ name?: string; with_status?: boolean }, Tenants];
    "Tenants/Change": [
      { action: string; name: string; prefix?: Base64; limits?: TenantLimits },
      { more?: boolean },
    ];

    "Auth/Authenticate": [{ name: string; password: string }, { token: string }];
    "Tokens/SignOut": [Empty, Empty];
    "Auth/AuthStatus": [Empty, { enabled?: boolean }];
    "Auth/AuthEnable": [Empty, unknown];
    "Auth/AuthDisable": [Empty, unknown];
    "Auth/UserList": [Empty, { users?: string[] }];
    "Auth/UserGet": [{ name: string }, { roles?: string[] }];
    "Auth/UserAdd": [
      { name: string; password: string; options: { no_password: boolean } },
      unknown,
    ];
    "Auth/UserDelete": [{ name: string }, unknown];
    "Auth/UserChangePassword": [{ name: string; password: string }, unknown];
    "Auth/UserGrantRole": [{ user: string; role: string }, unknown];
    "Auth/UserRevokeRole": [{ name: string; role: string }, unknown];
    "Auth/RoleList": [Empty, { roles?: string[] }];
    "Auth/RoleGet": [{ role: string }, { perm?: Permission[] }];
    "Auth/RoleAdd": [{ name: string }, unknown];
    "Auth/RoleDelete": [{ role: string }, unknown];
    "Auth/RoleGrantPermission": [{ name: string; perm: Permission }, unknown];
    "Auth/RoleRevokePermission": [{ role: string; key?: Base64; range_end?: Base64 }, unknown];
  };

  /** The request and the streamed messages of each streaming call. */
  type Streams = {
    "Watch/Watch": [
      { create_request: KeyRange & { start_revision?: Int; progress_notify?: boolean } },
      WatchResponse,
    ];
    "Browse/Search": [SearchRequest, SearchResponse];
    "Browse/Measure": [{ prefix: Base64 }, { measured_keys?: Int; keys?: Int; bytes?: Int }];
    "Load/Sizes": [{ prefix: Base64; limit: number }, Sizes];
    "Machine/Shadow": [{ digest: Base64; duration_ms: number }, ShadowReport];
    "Module/Logs": [
      { name: string; follow: boolean; tail: number },
      { lines?: LogLine[]; dropped?: Int },
    ];
  };
}
