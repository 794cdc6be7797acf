//! `compaction`.

use proto::etcdserverpb as pb;

use crate::command_line::Invocation;
use crate::commands::support::long_operation::{self, Needs};
use crate::commands::{connect, rpc};
use crate::failure::Failure;
use crate::go;
use crate::output::line;

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let [revision] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("compaction command needs 1 argument"));
    };
    let revision =
        go::parse_signed(revision, 10).map_err(|error| Failure::error(error.to_string()))?;
    let physical = invocation.flag("physical");
    let (client, _) = connect(&mut invocation).await?;
    let request =
        async { rpc!(client, Never, kv.compact(pb::CompactionRequest { revision, physical })) };
    long_operation::wait(&invocation, &client, Needs::Leader, request).await?;
    line(format!("compacted revision {revision}"))
}
