//! Component files, digests and readiness, shared by `machine` and `module`.

use bytes::Bytes;
use instar_config::logging::one_line;
use proto::instar::v1 as pb;

use crate::command_line::Invocation;
use crate::failure::Failure;

/// The size of one upload chunk.
const CHUNK_BYTES: usize = 256 << 10;
/// The magic number of all WebAssembly files, and the header of a core module, which is what
/// compilers emit.
const WASM: &[u8] = b"\0asm";
const CORE: &[u8] = b"\0asm\x01\0\0\0";

/// The file that is the command's only argument.
pub fn only_file(invocation: &Invocation) -> Result<&str, Failure> {
    let [path] = invocation.arguments.as_slice() else {
        let command = invocation.name();
        let message = format!("{command} command needs 1 argument, the component's file");
        return Err(Failure::arguments(message));
    };
    Ok(path)
}

/// Reads the component file that is the command's only argument.
pub fn read_component(invocation: &Invocation) -> Result<Bytes, Failure> {
    let path = only_file(invocation)?;
    let component = read_module(path)?;
    if component.starts_with(CORE) {
        let message = format!("{path} is a core module, not a component");
        return Err(Failure::error(message).with_hint(
            "build a component with `instarctl machine build` or `wasm-tools component new`",
        ));
    }
    Ok(component)
}

/// Reads a component or a core module.
pub fn read_module(path: &str) -> Result<Bytes, Failure> {
    let read = std::fs::read(path);
    let component = read.map_err(|error| Failure::error(format!("cannot read {path}: {error}")))?;
    match &component[..] {
        [] => Err(Failure::error(format!("{path} is empty"))),
        bytes if !bytes.starts_with(WASM) => {
            let message = format!("{path} is not a WebAssembly component");
            let hint = "`instarctl module build` or `machine build` writes `<name>.wasm`";
            Err(Failure::error(message).with_hint(hint))
        }
        _ => Ok(component.into()),
    }
}

/// Splits a component into upload chunks.
pub fn upload_chunks(component: &Bytes) -> impl Iterator<Item = Bytes> {
    let chunk = |at| component.slice(at..component.len().min(at + CHUNK_BYTES));
    (0..component.len()).step_by(CHUNK_BYTES).map(chunk)
}

/// Lists the awaited members that cannot run even the active state machine, with the reason. An
/// operator must start or remove them.
pub fn unavailable_members(machines: &pb::Machines, is_awaited: impl Fn(u64) -> bool) -> String {
    let active = machines.components.iter().find(|it| it.digest == machines.active);
    let unavailable_members = active.iter().flat_map(|active| &active.voters);
    let unavailable_members =
        unavailable_members.filter(|it| !it.ready && is_awaited(it.member_id));
    unavailable_members
        .map(|it| format!("; {:x}: {}", it.member_id, one_line(&it.refusal)))
        .collect()
}

/// Parses a component digest. `kind` is `machine` or `module`, for the error message.
pub fn parse_digest(text: &str, kind: &str) -> Result<Bytes, Failure> {
    let digits = text.strip_prefix("sha256:").unwrap_or(text);
    hex::decode(digits).ok().filter(|bytes| bytes.len() == 32).map(Bytes::from).ok_or_else(|| {
        Failure::arguments(format!(
            "invalid {kind} digest {text:?}: expected sha256: and 64 hex digits"
        ))
        .with_hint(format!("`{kind} list` shows the available digests"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn component(digest: &'static [u8], voters: &[(u64, bool)]) -> pb::Component {
        let voters = voters.iter().map(|&(member_id, ready)| pb::Readiness {
            member_id,
            ready,
            refusal: if ready { String::new() } else { "unreachable".to_owned() },
            ..pb::Readiness::default()
        });
        pb::Component {
            digest: Bytes::from_static(digest),
            voters: voters.collect(),
            ..pb::Component::default()
        }
    }

    #[test]
    fn prepare_lists_unavailable_members() {
        let machines = |active| pb::Machines {
            active: Bytes::from_static(b"old"),
            components: vec![component(b"old", active)],
            ..pb::Machines::default()
        };
        let is_awaited = |id| id == 0xb;
        let down = machines(&[(0xa, true), (0xb, false), (0xc, false)]);
        assert_eq!(unavailable_members(&down, is_awaited), "; b: unreachable");
        let busy = machines(&[(0xa, true), (0xb, true), (0xc, true)]);
        assert_eq!(unavailable_members(&busy, is_awaited), "");
    }
}
