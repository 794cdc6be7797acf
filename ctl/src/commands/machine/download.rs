//! `machine get`, and the part of it that `module get` shares: verifying and saving a component.

use std::path::Path;

use bytes::Bytes;
use instar_config::limits;
use instar_storage::component_digest;
use proto::instar::v1 as pb;
use tonic::Streaming;

use super::component::parse_digest;
use crate::command_line::Invocation;
use crate::commands::rpc;
use crate::commands::support::progress::connect_for_long_request;
use crate::failure::Failure;
use crate::output::{Format, Object, digest_name, line, write_out};

pub async fn get(mut invocation: Invocation) -> Result<(), Failure> {
    let digest = match invocation.arguments.as_slice() {
        [] => Bytes::new(),
        [digest] => parse_digest(digest, "machine")?,
        _ => return Err(Failure::arguments("machine get command accepts 1 argument, a digest")),
    };
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let chunks = rpc!(client, Read, machine.get(pb::GetRequest { digest }))?;
    let component = receive(chunks, |chunk| (chunk.data, chunk.digest)).await?;
    save(&invocation, output.format, &component, "machine.wasm")
}

/// Joins the chunks of a component, and checks its digest. `parts` returns a chunk's data and the
/// digest that it states.
pub async fn receive<T>(
    mut chunks: Streaming<T>,
    parts: impl Fn(T) -> (Bytes, Bytes),
) -> Result<Vec<u8>, Failure> {
    let mut component = Vec::new();
    let mut expected = Bytes::new();
    while component.len() <= limits::COMPONENT_BYTES
        && let Some(chunk) = chunks.message().await?
    {
        let (data, digest) = parts(chunk);
        component.extend_from_slice(&data);
        expected = digest;
    }
    if component_digest(&component)[..] == expected {
        Ok(component)
    } else {
        Err(Failure::error("the downloaded component does not match its digest"))
    }
}

/// Writes a component to `--output`, or else to `default`. Only a file that the user named is
/// overwritten.
pub fn save(
    invocation: &Invocation,
    format: Format,
    component: &[u8],
    default: &str,
) -> Result<(), Failure> {
    let file = match invocation.text("output").as_str() {
        "-" => return write_out(component),
        "" if Path::new(default).exists() => {
            let hint = format!("pass --output {default} to overwrite it, or name another file");
            return Err(Failure::error(format!("{default} already exists")).with_hint(hint));
        }
        "" => default.to_owned(),
        named => named.to_owned(),
    };
    std::fs::write(&file, component)
        .map_err(|error| Failure::error(format!("cannot write {file}: {error}")))?;
    let digest = digest_name(&component_digest(component));
    line(match format {
        Format::Json => {
            let saved = Object::new().quoted("file", &file).quoted("digest", &digest);
            saved.raw("size_bytes", component.len()).end()
        }
        _ => format!("Saved {digest} as {file}"),
    })
}
