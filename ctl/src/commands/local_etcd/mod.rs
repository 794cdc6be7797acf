//! The etcd member on this host, for `rehearse` and `doctor`: finds its process, and checks whether
//! Instar can take it over.
//!
//! Invariant: the take-over's checks are not duplicated here. `engine` runs them in the server
//! binary, so they cannot differ from those of a real take-over.

pub mod engine;
pub mod process;

use std::path::Path;

use instar_doctor::{Finding, not_checked};
use instar_etcd::rehearsal::{EtcdFlags, Job, Reply, Task};

use self::engine::Engine;
use crate::failure::Failure;

pub const WOULD_BE_REFUSED: &str = "Instar would not start here: correct that, and rehearse again";
const SUBJECT: &str = "take-over: this member's flags and directories";

/// Makes the checks of a take-over that need no snapshot, for the etcd that runs on this data directory.
pub async fn check(data_dir: &Path) -> Finding {
    let Some(process) = process::with_data_dir(data_dir) else {
        return not_checked(
            SUBJECT,
            "found no etcd process that uses --data-dir and that this user may inspect",
        );
    };
    let reply = match process.flags() {
        Ok(flags) => ask(flags).await,
        Err(failure) => Err(failure),
    };
    match reply {
        Ok(Reply::Checked) => Finding::Ok(format!("{SUBJECT} suit Instar")),
        Ok(Reply::Refused(why)) => Finding::Problem(format!("take-over: {why}"), WOULD_BE_REFUSED),
        Ok(Reply::Failed(why)) => not_checked(SUBJECT, why),
        Ok(_) => not_checked(SUBJECT, "instar is of another release than instarctl"),
        Err(failure) => not_checked(SUBJECT, failure),
    }
}

async fn ask(flags: EtcdFlags) -> Result<Reply, Failure> {
    let mut engine = Engine::start(&std::env::temp_dir(), "")?;
    let job = Job { flags, scratch: engine.scratch(), task: Task::Check };
    let reply = engine.ask(serde_json::to_string(&job)).await;
    engine.stop().await?;
    reply
}
