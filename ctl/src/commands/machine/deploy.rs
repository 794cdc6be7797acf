//! `machine deploy`: builds, tests, uploads, dry-runs and shadows a state machine, prints a plan, and
//! activates it.
//!
//! Invariants:
//! - Only the activation and `--finalise` change the cluster's behaviour, and each is one log entry. The first step
//!   to run is derived from the cluster's state, so the command can be repeated after any interruption.
//! - A fault of the new state machine, such as a trap, aborts the deployment. A result that merely differs from the
//!   active machine's is listed in the plan, because it may be the purpose of the change.

use bytes::Bytes;
use proto::instar::v1 as pb;

use super::component::read_module;
use super::{archived, conformance, is_built_in, project, steps, suggest_finalise};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::rpc;
use crate::commands::support::child_process::server_program;
use crate::commands::support::confirm::confirm;
use crate::failure::Failure;
use crate::output::{Format, Output, Reply, deploy_plan, line, own_rules, shadow};
use crate::settings::Settings;

/// The flags that need a file to test.
const TEST_FLAGS: [&str; 3] = ["prefix", "from-backup", "from-archive"];

/// A comparison with the active state machine, and where its entries came from.
type Comparison = (String, pb::ShadowReport);

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let has_tests = !is_built_in(&invocation)? && !invocation.flag("skip-tests");
    if let Some(flag) = TEST_FLAGS.iter().find(|flag| !has_tests && invocation.is_given(flag)) {
        return Err(Failure::arguments(format!(
            "--{flag} has no effect with --built-in or --skip-tests"
        )));
    }
    archived::check_flags(&invocation)?;
    // A wrong endpoint or password must not show only after the tests.
    let settings = Settings::read(&mut invocation)?;
    let (timeout, output) = (invocation.duration("command-timeout"), &settings.output);
    let client = Client::connect(&settings, Some(timeout)).await?;
    let listed = rpc!(client, Read, machine.list(pb::ListRequest {}))?;
    if is_built_in(&invocation)?
        && !invocation.flag("drop-rules")
        && let Some(own) = own_rules(&listed)
    {
        return Err(Failure::error(own).with_hint("to drop the rules, add --drop-rules"));
    }
    let (component, comparisons) = tested(&invocation, output, has_tests).await?;

    // A token may have expired during the tests.
    let client = Client::connect(&settings, Some(timeout)).await?;
    let client =
        if invocation.is_given("command-timeout") { client } else { client.without_deadline() };
    let pb::PutResponse { digest, machines } = steps::upload(&client, output, &component).await?;
    let client = client.without_deadline();
    let mut machines = machines.unwrap_or_default();
    let finalises = invocation.flag("finalise");
    if machines.active == digest {
        say(output, &format!("{} is active already.", machines.title(&digest)))?;
        if finalises && machines.on_probation {
            ask(&invocation, "Finalise it? This cannot be undone.").await?;
        }
    } else {
        let activated =
            activate(&invocation, &client, output, &machines, &digest, comparisons).await;
        machines = match activated {
            Err(failure) if component.is_empty() => {
                // An upgrade may have activated the built-in state machine meanwhile.
                let now = rpc!(client, Read, machine.list(pb::ListRequest {}))?;
                Some(now).filter(|it| it.active == digest).ok_or(failure)?
            }
            activated => activated?,
        };
    }
    // After an automatic rollback to it, this confirms that it stays.
    let is_kept = machines.active == digest && machines.automatic_rollback().is_some();
    if finalises && (machines.on_probation || is_kept) {
        let request = pb::FinaliseRequest { expected_active: digest.clone(), force: false };
        machines = steps::finalise(&client, output, request).await?;
    }
    if finalises {
        machines = steps::wait_for_migration(&client, output, machines).await?;
    }
    let (is_active, is_on_probation) = (machines.active == digest, machines.on_probation);
    let rollback = machines.automatic_rollback();
    output.print(&Reply::Machines(machines))?;
    if !is_active {
        return Err(Failure::error(
            rollback.unwrap_or("another state machine is active".to_owned()),
        ));
    }
    if is_on_probation { suggest_finalise(output, &digest) } else { Ok(()) }
}

/// Prepares and shadows an uploaded state machine, prints the plan, and activates it.
async fn activate(
    invocation: &Invocation,
    client: &Client,
    output: &Output,
    machines: &pb::Machines,
    digest: &Bytes,
    mut comparisons: Vec<Comparison>,
) -> Result<pb::Machines, Failure> {
    let without_members = invocation.list("without-member");
    let request =
        pb::PrepareRequest { digest: digest.clone(), without_members: without_members.clone() };
    let prepared = match (steps::prepare(client, output, &request).await, own_rules(machines)) {
        (Err(failure), Some(own)) if is_built_in(invocation)? => return Err(failure.with_hint(own)),
        (prepared, _) => prepared?,
    };
    let prepared = steps::wait_for_dry_runs(client, output, &request, prepared).await?;
    comparisons.extend(shadow_run(invocation, client, output, digest).await?);
    say(output, &deploy_plan(&prepared, digest, &comparisons))?;
    let question =
        if invocation.flag("finalise") { "Activate and finalise it?" } else { "Activate it?" };
    ask(invocation, question).await?;
    let request = pb::ActivateRequest {
        digest: digest.clone(),
        expected_active: prepared.active,
        without_members,
    };
    rpc!(client, Never, machine.activate(request))
}

/// Returns the component, which is empty for the built-in one.
async fn tested(
    invocation: &Invocation,
    output: &Output,
    has_tests: bool,
) -> Result<(Bytes, Vec<Comparison>), Failure> {
    if is_built_in(invocation)? {
        return Ok(Default::default());
    }
    let format = if output.format == Format::Simple { Format::Simple } else { Format::Json };
    let file = project::file_to_test(invocation, format, has_tests)?;
    let component = read_module(&file)?;
    if !has_tests {
        return Ok((component, Vec::new()));
    }
    let (server, mut checks) = (server_program(&invocation.text("server"))?, Vec::new());
    conformance::run(&server, &file, invocation, format, &mut checks).await?;
    if format == Format::Json {
        checks.iter().filter(|check| !check.passed).for_each(|check| err_line!("{}", check.text()));
    }
    let hint = "if the checks fail because one of your rules applies to all keys, pass \
        --skip-tests";
    conformance::verdict(&checks).map_err(|failure| failure.with_hint(hint))?;
    let mut comparisons = Vec::new();
    if let Some(compared) = archived::compare(invocation, &file).await? {
        if let Some(check) = compared.migration {
            say(output, &check.text())?;
            conformance::verdict(&[check])?;
        }
        comparisons.push(accepted(
            output,
            format!("the archive, {}", compared.period),
            compared.report,
        )?);
    }
    Ok((component, comparisons))
}

async fn shadow_run(
    invocation: &Invocation,
    client: &Client,
    output: &Output,
    digest: &Bytes,
) -> Result<Option<Comparison>, Failure> {
    let time = invocation.duration("shadow");
    if time.is_zero() {
        return Ok(None);
    }
    let report = steps::shadow_run(client, output, digest, time).await?;
    accepted(output, "the shadow run".to_owned(), report).map(Some)
}

/// Prints the differences of a comparison, and fails if it has found a fault.
fn accepted(
    output: &Output,
    source: String,
    report: pb::ShadowReport,
) -> Result<Comparison, Failure> {
    if !shadow::is_equal(&report) {
        say(output, &shadow::text(&report))?;
    }
    if !report.aborted.is_empty() {
        return Err(Failure::error(format!("{source}: it was aborted: {}", report.aborted)));
    }
    if let failed @ 1.. = report.failed_entries {
        let message =
            format!("{source}: it fails on {failed} entries that the active state machine applies");
        return Err(Failure::error(message));
    }
    Ok((source, report))
}

/// In other formats than `simple`, stdout has only the result.
fn say(output: &Output, text: &str) -> Result<(), Failure> {
    if output.format == Format::Simple {
        return line(text);
    }
    err_line!("{text}");
    Ok(())
}

async fn ask(invocation: &Invocation, question: &str) -> Result<(), Failure> {
    if invocation.flag("yes") { Ok(()) } else { confirm(question, "nothing has changed").await }
}
