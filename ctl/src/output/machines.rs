//! Text and JSON output for state machines. Digests are printed in the form that commands accept.

use instar_config::logging::one_line;
use instar_config::machine_library::UPDATE_ADVICE;
use proto::instar::v1::dry_run::Status;
use proto::instar::v1::{
    Component, DryRun, Machines, Migration, MigrationLoad, Readiness, Rehearsal, RolledBack,
};

use super::json_object::{Object, array};
use super::lines::counted;

/// The component's state in the cluster.
fn role(machines: &Machines, component: &Component) -> &'static str {
    if component.digest == machines.active {
        "active"
    } else if component.digest == machines.previous {
        "previous"
    } else if component.received_bytes < component.size_bytes {
        "incomplete"
    } else if component.obstacle.is_empty() && component.voters.iter().all(|voter| voter.ready) {
        "ready"
    } else {
        "not ready"
    }
}

/// The largest number of voters whose dry runs started from the same state and had the same result.
/// The others were not compared.
fn matching_dry_runs(component: &Component) -> usize {
    let dry_runs = component.voters.iter().filter_map(|voter| voter.rehearsal.as_ref());
    let complete = dry_runs.filter(|it| it.is_whole).map(|it| (it.index, it.written));
    let alike = |one: (u64, u64)| complete.clone().filter(|other| *other == one).count();
    complete.clone().map(alike).max().unwrap_or_default()
}

pub fn text(machines: &Machines) -> String {
    let mut lines = Vec::new();
    for component in &machines.components {
        let ready = component.voters.iter().filter(|voter| voter.ready).count();
        let state = match role(machines, component) {
            role @ ("active" | "ready") => format!("{role} on"),
            role => format!("{role}, ready on"),
        };
        let label = match component.name.as_str() {
            "" => "unknown".to_owned(),
            name => format!("{name} {}", component.version),
        };
        let digest = digest_name(&component.digest);
        let voters = component.voters.len();
        lines.push(format!("{label}  {digest}  {state} {ready} of {voters}"));
        lines.extend(details(machines, component).iter().map(|detail| format!("  {detail}")));
    }
    lines.extend(machines.automatic_rollback());
    if !machines.request_failure.is_empty() {
        lines.push(format!("the active one has failed on {}", one_line(&machines.request_failure)));
    }
    if !machines.maintenance_failure.is_empty() {
        lines.push(format!(
            "maintenance fails: {}; try `instarctl machine repair`",
            one_line(&machines.maintenance_failure)
        ));
    }
    let previous = if machines.previous.is_empty() {
        "none".to_owned()
    } else {
        digest_name(&machines.previous)
    };
    lines.push(format!("previous: {previous}"));
    if machines.schema_version != 0 {
        lines.push(format!("schema: {}", machines.schema_version));
    }
    if let Some(migration) = &machines.migration {
        lines.push(migrating(machines, migration));
        if !migration.failure.is_empty() {
            lines.push(format!("migration stopped: {}", migration.failure));
        }
    }
    super::joined(&lines)
}

/// Says what a built-in state machine would drop, if an author's is active.
pub fn own_rules(machines: &Machines) -> Option<String> {
    if !machines.is_own_active() {
        return None;
    }
    Some(format!(
        "{} is your own state machine, and a built-in one drops all its rules; to keep them, {UPDATE_ADVICE}",
        machines.title(&machines.active)
    ))
}

/// The lines under a component.
fn details(machines: &Machines, component: &Component) -> Vec<String> {
    let Component { digest, voters, obstacle, .. } = component;
    let mut lines = Vec::new();
    let is_active = *digest == machines.active;
    if is_active && machines.on_probation {
        lines.push("on probation, until `machine finalise` or `machine rollback`".to_owned());
    }
    if is_active && !component.outdated_library.is_empty() {
        lines.push(format!("{}: {UPDATE_ADVICE}", one_line(&component.outdated_library)));
    } else if !component.library.is_empty() {
        lines.push(format!("built on the library {}", one_line(&component.library)));
    }
    if !obstacle.is_empty() {
        lines.push(format!("it cannot take over: {obstacle}"));
    }
    let refusals = voters.iter().filter(|voter| !voter.refusal.is_empty());
    lines.extend(refusals.map(|it| format!("{:x}: {}", it.member_id, one_line(&it.refusal))));
    let has_failed_since = machines.automatic_rollback().is_some()
        && machines.rolled_back.as_ref().is_some_and(|it| it.machine == digest);
    let is_candidate = role(machines, component) == "ready" && !has_failed_since;
    if !is_candidate && !is_active {
        return lines;
    }
    match component.dry_run() {
        Some(dry_run) => {
            lines.push(dry_run_text(dry_run));
            lines.extend(dry_run.migration_load.map(|it| it.to_string()));
            if dry_run.status() == Status::Skipped {
                return lines;
            }
        }
        None if is_candidate && voters.iter().any(|voter| voter.dry_run.is_some()) => {
            lines.push("dry run: none was made; `machine put` starts one".to_owned());
            return lines;
        }
        None => {}
    }
    if is_candidate {
        lines.push(format!(
            "dry run matched on {} of {}",
            matching_dry_runs(component),
            voters.len()
        ));
        // For a migration, show its cost to the operator who will start it.
        for voter in voters {
            if let Some(it) = voter.rehearsal.as_ref().filter(|it| it.entries == 0 && it.steps > 0)
            {
                let end = if it.is_whole { "" } else { " (incomplete)" };
                lines.push(format!(
                    "{:x}: migration dry run: {}{end}",
                    voter.member_id,
                    migration_cost(it)
                ));
            }
        }
    }
    lines
}

/// Says how far a dry run has come, or what it has covered.
pub fn dry_run_text(dry_run: &DryRun) -> String {
    let DryRun { rows_read, rows, puts, transactions, deletes, .. } = dry_run;
    let detail = one_line(&dry_run.detail);
    let reached = match puts + transactions + deletes {
        0 => "no recent write reached the new code, so its rules were not checked".to_owned(),
        _ => format!(
            "{}, {} and {} reached the new code",
            counted(*puts, "put"),
            counted(*transactions, "transaction"),
            counted(*deletes, "delete")
        ),
    };
    match dry_run.status() {
        Status::Skipped => "dry run: none was made".to_owned(),
        Status::Running if *rows == 0 => format!("dry run in progress: {detail}"),
        Status::Running => format!("dry run in progress: {detail}, {rows_read} of about {rows}"),
        Status::Complete => format!("dry run covered the whole state; {reached}"),
        Status::Incomplete => format!("dry run incomplete: {detail}; {reached}"),
        Status::Failed => format!("dry run failed: {detail}"),
    }
}

pub(super) fn migration_cost(dry_run: &Rehearsal) -> String {
    let [took, longest] = [dry_run.took_us, dry_run.longest_us].map(|us| us as f64 / 1e3);
    format!("{took:.1} ms, {}, longest {longest:.1} ms", counted(dry_run.steps, "step"))
}

pub fn json(machines: &Machines) -> String {
    let component = |component: &Component| {
        Object::new()
            .quoted("digest", &digest_name(&component.digest))
            .quoted("name", &component.name)
            .quoted("version", &component.version)
            .raw("schema_version", component.schema_version)
            .raw("size_bytes", component.size_bytes)
            .raw("received_bytes", component.received_bytes)
            .quoted("state", role(machines, component))
            .quoted("obstacle", &component.obstacle)
            .quoted("library", &component.library)
            .quoted("outdated_library", &component.outdated_library)
            .raw("rehearsed_alike", matching_dry_runs(component))
            .raw("voters", array(component.voters.iter().map(voter_json).collect()))
            .end()
    };
    let object = Object::new().quoted("active", &digest_name(&machines.active));
    let object = if machines.previous.is_empty() {
        object.raw("previous", "null")
    } else {
        object.quoted("previous", &digest_name(&machines.previous))
    };
    object
        .raw("on_probation", machines.on_probation)
        .raw("schema_version", machines.schema_version)
        .raw("migration", or_null(machines.migration.as_ref().map(migration_json)))
        .raw("rolled_back", or_null(machines.rolled_back.as_ref().map(rollback_json)))
        .quoted("maintenance_failure", &machines.maintenance_failure)
        .quoted("request_failure", &machines.request_failure)
        .raw("components", array(machines.components.iter().map(component).collect()))
        .end()
}

fn voter_json(voter: &Readiness) -> String {
    Object::new()
        .raw("member_id", voter.member_id)
        .raw("ready", voter.ready)
        .quoted("refusal", &voter.refusal)
        .raw("rehearsal", or_null(voter.rehearsal.as_ref().map(rehearsal_json)))
        .raw("dry_run", or_null(voter.dry_run.as_ref().map(dry_run_json)))
        .end()
}

fn rollback_json(rollback: &RolledBack) -> String {
    Object::new()
        .quoted("machine", &digest_name(&rollback.machine))
        .raw("index", rollback.index)
        .quoted("cause", &rollback.cause().as_str_name().to_lowercase())
        .quoted("fault", &rollback.fault)
        .end()
}

fn dry_run_json(dry_run: &DryRun) -> String {
    Object::new()
        .quoted("status", &dry_run.status().as_str_name().to_lowercase())
        .quoted("detail", &dry_run.detail)
        .raw("rows_read", dry_run.rows_read)
        .raw("rows", dry_run.rows)
        .raw("puts", dry_run.puts)
        .raw("transactions", dry_run.transactions)
        .raw("deletes", dry_run.deletes)
        .raw("growth_bytes", dry_run.growth_bytes)
        .raw("migration_load", or_null(dry_run.migration_load.map(load_json)))
        .end()
}

fn load_json(load: MigrationLoad) -> String {
    let [during, after] = [load.during, load.after].map(|requests| {
        let requests = requests.unwrap_or_default();
        Object::new().raw("generated", requests.generated).raw("recent", requests.recent).end()
    });
    Object::new()
        .raw("during", during)
        .raw("after", after)
        .raw("compaction_steps", load.compaction_steps)
        .end()
}

fn rehearsal_json(dry_run: &Rehearsal) -> String {
    Object::new()
        .raw("steps", dry_run.steps)
        .raw("took_us", dry_run.took_us)
        .raw("longest_us", dry_run.longest_us)
        .raw("is_whole", dry_run.is_whole)
        .raw("index", dry_run.index)
        .quoted("written", &format!("{:016x}", dry_run.written))
        .raw("entries", dry_run.entries)
        .end()
}

fn migration_json(migration: &Migration) -> String {
    Object::new()
        .raw("from_schema", migration.from_schema)
        .raw("steps", migration.steps)
        .quoted("failure", &migration.failure)
        .end()
}

fn or_null(json: Option<String>) -> String {
    json.unwrap_or_else(|| "null".to_owned())
}

/// Formats the progress of a schema migration.
pub fn migrating(machines: &Machines, migration: &Migration) -> String {
    let from = migration.from_schema;
    let to = machines.schema_version;
    let steps = migration.steps;
    let at = String::from_utf8_lossy(&migration.cursor);
    let at = at.trim_end_matches('\0').escape_debug();
    match steps {
        0 => format!("migrating from schema {from} to {to}: no step yet"),
        _ => format!("migrating from schema {from} to {to}: {}, at {at}", counted(steps, "step")),
    }
}

pub use instar_storage::host_table::digest_name;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_shows_ready_voters() {
        let voter = |member_id| Readiness { member_id, ready: member_id > 1, ..Default::default() };
        let component = |digest: u8, version: &str| Component {
            digest: vec![digest; 32].into(),
            name: "kv".to_owned(),
            version: version.to_owned(),
            voters: [1, 2, 3].map(voter).into(),
            ..Default::default()
        };
        let components = vec![component(0xaa, "1.0.0"), component(0xbb, "1.1.0")];
        let active = components[0].digest.clone();
        let machines = Machines { active, components, ..Default::default() };
        let (active, other) = ("aa".repeat(32), "bb".repeat(32));
        let expected = format!(
            "kv 1.0.0  sha256:{active}  active on 2 of 3\n\
             kv 1.1.0  sha256:{other}  not ready, ready on 2 of 3\n\
             previous: none"
        );
        assert_eq!(text(&machines), expected);
    }

    /// A restarted member has no dry run to compare, and the operator must be able to see that.
    #[test]
    fn list_shows_matching_dry_runs() {
        let voter = |(member_id, index, written): (u64, u64, u64)| Readiness {
            member_id,
            ready: true,
            rehearsal: (index > 0).then(|| Rehearsal {
                is_whole: true,
                index,
                written,
                entries: 1,
                ..Default::default()
            }),
            ..Default::default()
        };
        for (voters, alike) in [
            ([(1, 7, 5), (2, 7, 5), (3, 7, 5)], 3),
            ([(1, 7, 5), (2, 0, 0), (3, 7, 5)], 2),
            ([(1, 0, 0), (2, 0, 0), (3, 0, 0)], 0),
        ] {
            let component = Component {
                digest: vec![0xbb_u8; 32].into(),
                voters: voters.map(voter).into(),
                ..Default::default()
            };
            let machines = Machines { components: vec![component], ..Default::default() };
            let (as_text, as_json) = (text(&machines), json(&machines));
            assert!(
                as_text.contains(&format!("\n  dry run matched on {alike} of 3\n")),
                "{as_text}"
            );
            assert!(as_json.contains(&format!("\"rehearsed_alike\":{alike},")), "{as_json}");
        }
    }
}
