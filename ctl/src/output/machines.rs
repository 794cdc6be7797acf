//! Text and JSON output for state machines. Digests are printed in the form that commands accept.

use proto::instar::v1::{Component, Machines, Migration, Readiness, Rehearsal};

use super::json_object::{Object, array};

/// The component's state in the cluster.
fn role(machines: &Machines, component: &Component) -> &'static str {
    if component.digest == machines.active {
        "active"
    } else if component.digest == machines.previous {
        "previous"
    } else if component.received_bytes < component.size_bytes {
        "incomplete"
    } else if component.voters.iter().all(|voter| voter.ready) {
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
        if role(machines, component) == "ready" {
            lines
                .push(format!("  dry run matched on {} of {voters}", matching_dry_runs(component)));
        }
        for voter in component.voters.iter().filter(|voter| !voter.refusal.is_empty()) {
            lines.push(format!("  {:x}: {}", voter.member_id, voter.refusal));
        }
        if component.digest == machines.active {
            continue;
        }
        for voter in &component.voters {
            // For a migration, show its cost to the operator who will start it.
            if let Some(dry_run) = voter.rehearsal.as_ref().filter(|it| it.entries == 0) {
                lines.push(format!("  {:x}: {}", voter.member_id, dry_run_summary(dry_run)));
            }
        }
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

fn dry_run_summary(dry_run: &Rehearsal) -> String {
    let ms = |us: u64| us as f64 / 1e3;
    let steps = dry_run.steps;
    let took = ms(dry_run.took_us);
    let longest = ms(dry_run.longest_us);
    let end = if dry_run.is_whole { "" } else { " (incomplete)" };
    format!("migration dry run: {took:.1} ms, {steps} steps, longest {longest:.1} ms{end}")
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
        .raw("components", array(machines.components.iter().map(component).collect()))
        .end()
}

fn voter_json(voter: &Readiness) -> String {
    Object::new()
        .raw("member_id", voter.member_id)
        .raw("ready", voter.ready)
        .quoted("refusal", &voter.refusal)
        .raw("rehearsal", or_null(voter.rehearsal.as_ref().map(dry_run_json)))
        .end()
}

fn dry_run_json(dry_run: &Rehearsal) -> String {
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
        _ => format!("migrating from schema {from} to {to}: {steps} steps, at {at}"),
    }
}

/// Formats a digest as `sha256:<hex>`.
pub fn digest_name(digest: &[u8]) -> String {
    let hex: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hex}")
}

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
