//! `put`.

use std::io::Read;

use bytes::Bytes;
use proto::etcdserverpb as pb;

use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::commands::{connect, rpc};
use crate::failure::Failure;
use crate::go;
use crate::output::Reply;

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let request = request(&invocation, from_standard_input)?;
    let (client, output) = connect(&mut invocation).await?;
    let response = rpc!(client, Never, kv.put(request))?;
    output.print(&Reply::Put(response))
}

/// Builds the request from the arguments and flags. `input` gives a value that they lack.
pub fn request(
    invocation: &Invocation,
    input: fn() -> Option<Bytes>,
) -> Result<pb::PutRequest, Failure> {
    let missing = "put command needs 1 argument and input from stdin or 2 arguments";
    let ignore_value = invocation.flag("ignore-value");
    let args = &invocation.arguments;
    let key = args.first().ok_or_else(|| Failure::arguments(missing))?;
    if ignore_value && args.len() > 1 {
        let message = "put command needs only 1 argument when 'ignore-value' is set";
        return Err(Failure::arguments(message));
    }
    super::get::at_most_two(args)?;
    let value = match args.get(1) {
        _ if ignore_value => Bytes::new(),
        Some(value) => to_bytes(value),
        None => input().ok_or_else(|| Failure::arguments(missing))?,
    };
    let lease = go::parse_signed(&invocation.text("lease"), 16)
        .map_err(|why| Failure::arguments(format!("bad lease ID ({why}), expecting ID in Hex")))?;
    Ok(pb::PutRequest {
        key: to_bytes(key),
        value,
        lease,
        prev_kv: invocation.flag("prev-kv"),
        ignore_value,
        ignore_lease: invocation.flag("ignore-lease"),
    })
}

/// Reads all of stdin. `None` if it is empty or cannot be read.
fn from_standard_input() -> Option<Bytes> {
    let mut bytes = Vec::new();
    let read = std::io::stdin().lock().read_to_end(&mut bytes);
    if read.is_err() || bytes.is_empty() {
        return None;
    }
    Some(bytes.into())
}
