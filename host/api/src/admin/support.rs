//! Helpers shared by the admin requests for state machines, modules and upgrades.

use std::time::Duration;

use bytes::Bytes;
use instar_apply::{Handle, MachineDigest};
use instar_env::thread::spawn_blocking;
use instar_node::upload::Upload;
use instar_runtime::{Rejection, RuntimeError};
use proto::instar::log::host_command::Kind;

use super::shared::Shared;
use crate::error::RequestError;

/// The polling interval while waiting for voters to become ready.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for them: enough for a slow host to compile the component.
pub(crate) const PREPARE_TIMEOUT: Duration = Duration::from_secs(60);

/// gRPC status codes.
pub(crate) const INVALID_ARGUMENT: u32 = 3;
pub(crate) const DEADLINE_EXCEEDED: u32 = 4;
pub(crate) const NOT_FOUND: u32 = 5;
pub(crate) const PERMISSION_DENIED: u32 = 7;
pub(crate) const FAILED_PRECONDITION: u32 = 9;
pub(crate) const UNIMPLEMENTED: u32 = 12;
pub(crate) const INTERNAL: u32 = 13;

pub(crate) fn reject(code: u32, message: impl std::fmt::Display) -> RequestError {
    RequestError::Rejected(Rejection { code, message: format!("instar: {message}") })
}

pub(crate) fn unavailable(error: impl std::fmt::Display) -> RequestError {
    RequestError::Unavailable(error.to_string())
}

pub(crate) fn digest_of(bytes: &[u8]) -> Result<MachineDigest, RequestError> {
    bytes
        .try_into()
        .map_err(|_| reject(INVALID_ARGUMENT, "a component digest must be 32 bytes long"))
}

/// Runs slow work, such as compiling, off the client's runtime.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RequestError> {
    spawn_blocking(work).await.map_err(|_| RequestError::Stopped)
}

/// Converts the error of compiling an upload. A failure of this member says nothing about the
/// component.
pub(crate) fn compile_error(error: RuntimeError) -> RequestError {
    if error.is_local() { unavailable(error) } else { reject(INVALID_ARGUMENT, error) }
}

/// Reads a fully uploaded module or state machine from the state.
pub(crate) async fn stored_component(
    shared: &Shared,
    digest: MachineDigest,
    for_module: bool,
) -> Result<Bytes, RequestError> {
    let view = shared.views.latest();
    let read = blocking(move || match instar_apply::blobs(&*view)?.get(&digest) {
        Some(blob) if blob.for_module == for_module => instar_apply::component(&*view, &digest),
        _ => Ok(None),
    });
    let component = read.await?.map_err(|error| shared.storage_error(&error))?;
    component.map(Bytes::from).ok_or_else(|| {
        let kind = if for_module { "module" } else { "machine" };
        let name = instar_storage::host_table::digest_name(&digest);
        let message = format!(
            "the {kind} {name} is missing or not fully uploaded: `instarctl {kind} list` shows the \
             uploaded components"
        );
        reject(NOT_FOUND, message)
    })
}

pub(crate) async fn propose(handle: &Handle, kind: Kind) -> Result<(), RequestError> {
    let outcome = handle.propose_for_host(kind).await?;
    outcome.response.map(drop).map_err(RequestError::Rejected)
}

/// Proposes the chunks of a component that are not in the state yet.
pub(crate) async fn upload(
    shared: &Shared,
    handle: &Handle,
    component: &Bytes,
    kind: Upload,
) -> Result<(), RequestError> {
    let chunks = instar_node::upload::chunks(&shared.views.latest(), component, kind);
    for chunk in chunks.map_err(unavailable)? {
        propose(handle, Kind::PutChunk(chunk)).await?;
    }
    Ok(())
}
