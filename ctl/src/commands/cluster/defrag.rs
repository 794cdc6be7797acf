//! `defrag`.

use std::time::Instant;

use proto::etcdserverpb as pb;

use super::endpoint;
use crate::command_line::Invocation;
use crate::commands::offline::data_directory;
use crate::commands::rpc;
use crate::commands::support::long_operation::{self, Needs};
use crate::failure::{self, Failure};
use crate::go;
use crate::output::line;
use crate::settings::Settings;

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    // In instarctl, `defrag` is also etcdutl's offline command.
    if invocation.is_given("data-dir") {
        return data_directory::defragment(invocation).await;
    }
    let settings = Settings::read(&mut invocation)?;
    let mut failed = false;
    let endpoints = endpoint::endpoints(&invocation, &settings).await?;
    for address in &endpoints.urls {
        let started = Instant::now();
        let request = async {
            let client = endpoint::connect(&invocation, &settings, address).await?;
            let request =
                async { rpc!(client, Never, maintenance.defragment(pb::DefragmentRequest {})) };
            long_operation::wait(&invocation, &client, Needs::OneMember, request).await
        };
        let result = request.await;
        let took = go::duration(started.elapsed());
        match result {
            Ok(_) => line(format!("Finished defragmenting etcd member[{address}]. took {took}"))?,
            Err(why) => {
                err_line!("Failed to defragment etcd member[{address}]. took {took}. ({why})");
                failed = true;
            }
        }
    }
    endpoints.require_all()?;
    if failed { Err(Failure::silent(failure::ERROR)) } else { Ok(()) }
}
