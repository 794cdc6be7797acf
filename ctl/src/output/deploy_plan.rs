//! The plan that `machine deploy` prints before it asks for confirmation. It also lists the checks
//! that did not run.

use instar_config::logging::one_line;
use proto::instar::v1::{Component, Machines, ShadowReport};

use super::machines::{dry_run_text, migration_cost, own_rules};
use super::shadow;
use crate::go;

/// `comparisons` name the source of their entries.
pub fn text(machines: &Machines, digest: &[u8], comparisons: &[(String, ShadowReport)]) -> String {
    let unknown = Component::default();
    let component = machines.component(digest).unwrap_or(&unknown);
    let (old, new) = (machines.title(&machines.active), machines.title(digest));
    let mut lines = vec![format!("Plan: replace {old} with {new}")];
    if machines.rolled_back.as_ref().is_some_and(|it| it.machine == digest) {
        lines.extend(machines.automatic_rollback().map(|it| format!("warning: {it}")));
    }
    if !component.is_own() {
        lines.extend(own_rules(machines).map(|it| format!("warning: {it}")));
    } else if !component.outdated_library.is_empty() {
        lines.push(format!(
            "warning: this state machine is {}",
            one_line(&component.outdated_library)
        ));
    }
    for voter in machines.component(&machines.active).iter().flat_map(|it| &it.voters) {
        if component.voters.iter().all(|it| it.member_id != voter.member_id) {
            lines.push(format!("warning: member {:x} is left out; it switches when it catches up, or stalls if it cannot", voter.member_id));
        }
    }
    lines.push(component.dry_run().map_or("dry run: none was made".to_owned(), dry_run_text));
    if comparisons.is_empty() {
        lines.push("differences: not checked".to_owned());
    }
    lines.extend(comparisons.iter().map(|(source, report)| differences(source, report)));
    let migration = migration(machines, component);
    lines.push(format!("migration: {}", migration.as_deref().unwrap_or("none")));
    if migration.is_some() {
        lines.push(match component.dry_run().and_then(|it| it.migration_load) {
            Some(load) => format!("trial: {load}"),
            None => "trial: no member reports requests during and after the migration".to_owned(),
        });
    }
    let target = if machines.on_probation { &machines.previous } else { &machines.active };
    lines.push(if target == digest {
        "rollback: this deploy is itself a rollback".to_owned()
    } else {
        let afterwards =
            if migration.is_some() { "never after it" } else { "by a new deploy after it" };
        format!(
            "rollback: to {} until `machine finalise`, and {afterwards}",
            machines.title(target)
        )
    });
    lines.join("\n  ")
}

fn differences(source: &str, report: &ShadowReport) -> String {
    let ShadowReport { entries, queries, .. } = report;
    let skipped = report.skipped_entries + report.skipped_queries;
    let found = match shadow::differences(report) {
        0 if *entries == 0 => "writes were not checked".to_owned(),
        0 => "none".to_owned(),
        count => format!("{count}, shown above"),
    };
    format!(
        "differences: {found}; {source}: {entries} entries and {queries} reads compared, {skipped} skipped"
    )
}

fn migration(machines: &Machines, component: &Component) -> Option<String> {
    let active = machines.component(&machines.active).map_or(0, |it| it.schema_version);
    let rows = if machines.schema_version == 0 { active } else { machines.schema_version };
    if let Some(begun) = &machines.migration {
        return Some(format!("resumes immediately, from schema {} to {rows}", begun.from_schema));
    }
    if component.schema_version <= rows {
        return None;
    }
    let mut text =
        format!("from schema {rows} to {}, at `machine finalise`", component.schema_version);
    let mut measured = component.voters.iter().filter_map(|voter| voter.rehearsal.as_ref());
    if let Some(measured) = measured.find(|it| it.is_whole) {
        text += &format!("; {}", migration_cost(measured));
    }
    if let Some(growth @ 1..) = component.dry_run().map(|it| it.growth_bytes) {
        text += &format!("; the rows grow by {}", go::size(growth.unsigned_abs()));
    }
    Some(text)
}
