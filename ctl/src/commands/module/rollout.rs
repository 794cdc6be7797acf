//! Uploading and activating a module: the steps of `put`, `activate`, `deploy`, `install`, `dev`
//! and `bench`.

use std::time::Duration;

use bytes::Bytes;
use instar_config::logging::one_line;
use instar_library::instance;
use proto::instar::v1 as pb;
use tonic::Code;

use super::settings;
use crate::client::{Client, Retry};
use crate::command_line::Invocation;
use crate::commands::machine::component::{unavailable_members, upload_chunks};
use crate::commands::rpc;
use crate::commands::support::progress::{component_progress, with_progress};
use crate::failure::{Cause, Failure};
use crate::output::Output;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What the operator chose for an activation. Whatever is empty keeps its value.
#[derive(Clone, Debug)]
pub(super) struct Activation {
    pub(super) grants: Vec<Bytes>,
    pub(super) policy: pb::FailurePolicy,
    pub(super) settings: Option<pb::ModuleSettings>,
    /// Whether empty `grants` take all grants from the module.
    pub(super) replaces_grants: bool,
    pub(super) expected_settings_version: Option<String>,
}

impl Activation {
    pub(super) fn read(invocation: &Invocation) -> Result<Self, Failure> {
        Ok(Self {
            grants: settings::grants(invocation)?,
            policy: settings::policy(invocation)?,
            settings: settings::changes(invocation)?,
            replaces_grants: false,
            expected_settings_version: None,
        })
    }

    /// Uploads a component and activates it, under `name` if that is given. Returns the module's
    /// name and the resulting state.
    pub(super) async fn deploy(
        &self,
        client: &Client,
        output: &Output,
        component: &Bytes,
        name: Option<&str>,
    ) -> Result<(String, pb::Modules), Failure> {
        let before = rpc!(client, Read, module.list(pb::ListModulesRequest {}))?;
        let renamed = name.map(|name| Bytes::from(instance::renamed(component, name)));
        let compiled = upload_and_compile(client, output, renamed.as_ref().unwrap_or(component));
        let compiled = compiled.await.map_err(advise_repeating)?;
        let modules = self.activate(client, output, &compiled.name, compiled.digest.clone()).await;
        if modules.as_ref().is_err_and(is_rejection) {
            discard(client, &before, &compiled).await;
        }
        Ok((compiled.name, modules.map_err(advise_repeating)?))
    }

    /// Activates a component, however long the voters take to compile it. An empty digest means the
    /// newest upload.
    pub(super) async fn activate(
        &self,
        client: &Client,
        output: &Output,
        name: &str,
        digest: Bytes,
    ) -> Result<pb::Modules, Failure> {
        let request = pb::ActivateModuleRequest {
            name: name.to_owned(),
            digest,
            grants: self.grants.clone(),
            failure_policy: self.policy.into(),
            settings: self.settings.clone(),
            replaces_grants: self.replaces_grants,
            expected_settings_version: self.expected_settings_version.clone(),
        };
        let activated = async {
            loop {
                match rpc!(client, Never, module.activate(request.clone())) {
                    Err(failure) if failure.cause == Cause::StillCompiling => err_line!(
                        "still waiting for every voter to compile {name}; run `doctor` to check \
                         that all members serve, or press Ctrl-C and repeat this command later"
                    ),
                    result => return result,
                }
            }
        };
        with_progress(output, activated, async || voters(client, name).await).await
    }
}

/// After other errors, such as a timeout, the activation may still be applied.
fn is_rejection(failure: &Failure) -> bool {
    let codes = [Code::InvalidArgument, Code::FailedPrecondition, Code::ResourceExhausted];
    failure.grpc_code.is_some_and(|code| codes.contains(&code))
}

/// Removes an upload that was not activated, unless it was listed `before`. The server keeps it if
/// another caller has activated it.
async fn discard(client: &Client, before: &pb::Modules, upload: &pb::ModuleComponent) {
    if before.components.iter().any(|it| it.digest == upload.digest) {
        return;
    }
    let request = pb::DiscardUploadRequest { digest: upload.digest.clone() };
    if let Err(failure) = rpc!(client, Never, module.discard(request)) {
        err_line!("warning: cannot remove the upload: {failure}");
    }
}

/// After a timeout the component may be uploaded, but only an activation stores the settings.
fn advise_repeating(failure: Failure) -> Failure {
    if failure.cause == Cause::Deadline || failure.grpc_code == Some(Code::DeadlineExceeded) {
        failure.with_hint(
            "repeat this command, not `module activate`: a timeout may leave the module uploaded \
             without the settings from your flags",
        )
    } else {
        failure
    }
}

/// Describes which voters an activation is waiting for.
async fn voters(client: &Client, name: &str) -> Result<String, Failure> {
    let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}))?;
    let waited_for = |it: &&pb::ModuleComponent| it.name == name && it.ready_voters < it.voters;
    let Some(component) = modules.components.iter().find(waited_for) else {
        return Ok(String::new());
    };
    // The response says how many voters are ready, but not which. So list all unavailable ones.
    let machines = rpc!(client, Read, machine.list(pb::ListRequest {}))?;
    Ok(format!("{}{}", upload_status(component), unavailable_members(&machines, |_| true)))
}

fn upload_status(component: &pb::ModuleComponent) -> String {
    let received = component.received_bytes;
    let size = component.size_bytes;
    component_progress(received, size, component.ready_voters as usize, component.voters as usize)
}

/// Uploads a component with its default grants.
pub(super) async fn upload(
    client: &Client,
    output: &Output,
    component: &Bytes,
    grants: Vec<Bytes>,
) -> Result<pb::PutModuleResponse, Failure> {
    let chunk = |data| pb::PutModuleRequest { data, grants: Vec::new() };
    let mut chunks: Vec<_> = upload_chunks(component).map(chunk).collect();
    if let Some(first) = chunks.first_mut() {
        first.grants = grants;
    }
    let sent = client.call(Retry::Never, |connection| {
        let mut service = client.module(connection);
        let chunks = chunks.clone();
        async move { service.put(tokio_stream::iter(chunks)).await }
    });
    with_progress(output, sent, async || {
        let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}))?;
        let arriving = modules.components.iter().find(|it| it.received_bytes < it.size_bytes);
        Ok(arriving
            .map_or_else(|| "the member is compiling the component".to_owned(), upload_status))
    })
    .await
}

/// Uploads a component, and waits until its name is known.
pub(super) async fn upload_and_compile(
    client: &Client,
    output: &Output,
    component: &Bytes,
) -> Result<pb::ModuleComponent, Failure> {
    let digest = upload(client, output, component, Vec::new()).await?.digest;
    let waiting = async || Ok("waiting for a voter to compile the component".to_owned());
    with_progress(output, compiled(client, &digest), waiting).await
}

/// Waits until a voter has compiled a component, which gives it a name.
pub(super) async fn compiled(
    client: &Client,
    digest: &[u8],
) -> Result<pb::ModuleComponent, Failure> {
    loop {
        let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}))?;
        match modules.components.into_iter().find(|it| it.digest == digest) {
            None => return Err(Failure::error("the component was removed: upload it again")),
            Some(component) if !component.name.is_empty() => return Ok(component),
            Some(component) if !component.refusal.is_empty() => {
                return Err(Failure::error(one_line(&component.refusal)));
            }
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    /// After any other timeout the activation may have been applied.
    #[test]
    fn only_a_wait_for_the_voters_is_repeated() {
        let is_still_compiling = |failure: &Failure| failure.cause == Cause::StillCompiling;
        let late = "instar: member a has not compiled the module in time: check that it is running";
        assert!(is_still_compiling(&Status::deadline_exceeded(late).into()));
        assert!(!is_still_compiling(&Status::invalid_argument(late).into()));
        assert!(!is_still_compiling(&Status::deadline_exceeded("too slow").into()));
        assert!(!is_still_compiling(&Failure::deadline()));
    }
}
