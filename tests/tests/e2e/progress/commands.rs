//! Every command of `instarctl`, for a cluster in which one member does not serve.
//!
//! Invariant: each command in the reference is in one of the lists, so a new one cannot be left out.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use instar_storage::host_table::digest_name;
use tests::ctl::Ctl;
use tokio::time::timeout;

const REFERENCE: &str = include_str!("../../../../docs/instarctl.md");
/// Only detects a hang.
const TIMEOUT: Duration = Duration::from_secs(60);

/// These succeed whenever a quorum responds.
const READS: &str = "get key;export key;diff none nothing;lease list;lease timetolive 1;member list;top --once;\
    history key;machine list;machine get -o machine.wasm;module list;\
    module get queue -o queue.wasm;module describe queue;module logs queue;module rows queue;\
    upgrade status;tenant list;limits show";
/// These succeed, in this order, whenever the cluster takes writes.
const WRITES: &str = "put a 1;txn;del a;import keys.jsonl;lease grant 60;lock name true;undo --prefix b \
    --to-rev 2 --yes;module call queue push/mail {\"body\":1};module query queue length/mail {};\
    module configure queue --fuel 20000000;module disable queue;module remove queue;compaction 2;\
    limits set --retention 1h;alarm list;auth status;user add root:secret;user passwd root --interactive=false;user get root;\
    user list;role add r;role grant-permission r read k;role get r;role list;user grant-role root r;\
    user revoke-role root r;role revoke-permission r k;role delete r;auth enable;\
    tenant create red ROOT;tenant set red --max-watchers 3 ROOT;tenant delete red --yes ROOT;\
    auth disable ROOT;user delete root";
/// These concern every member, or lack what they would act on. They may fail, but must end.
const ENDING: &str = "endpoint health;endpoint status;endpoint hashkv;defrag;doctor;module install queue;\
    module put queue.wasm;module activate queue;module rollback queue;module acknowledge queue;\
    module release /rpc/queue/;\
    machine put machine.wasm;machine deploy machine.wasm;\
    machine prepare DIGEST;machine activate DIGEST;machine rollback;machine finalise;machine repair;\
    upgrade finalise;promote;archive base;downgrade validate 3.6;downgrade enable 3.6;downgrade cancel;\
    lease revoke 1;lease keep-alive --once 1;snapshot save backup.db";
/// The cases in `states` make these changes themselves. `alarm disarm` would end the state `Corrupt`.
const CHECKED_BY_CALLER: &str = "member add;member remove;member update;member promote;move-leader;\
    alarm disarm";
/// These run until they are stopped, or only repeat the requests of other commands.
const REPEATING: &str = "watch;elect;console;migrate;make-mirror;check perf;check datascale;module dev;\
    module deploy;module bench;module top";
const OFFLINE: &str = "hashkv;rehearse;snapshot restore;snapshot status;machine new;machine update;\
    machine test;machine build;module new;module test;module build;archive keygen;archive status;\
    archive export;archive verify;archive check;completion;help;options;version;init;\
    provision client;provision member;provision renew";

/// Call it while all members serve.
pub async fn prepare(ctl: &Ctl) -> Result<()> {
    let headings = Vec::from_iter(
        REFERENCE
            .lines()
            .filter_map(|line| line.strip_prefix("### ").or_else(|| line.strip_prefix("#### "))),
    );
    let lists = [READS, WRITES, ENDING, CHECKED_BY_CALLER, REPEATING, OFFLINE];
    for name in headings {
        let mut listed = lists.iter().flat_map(|list| list.split(';'));
        ensure!(
            listed.any(|it| format!("{it} ").starts_with(&format!("{name} "))),
            "{name} is not listed"
        );
    }
    let ctl = ctl.with_long_timeouts();
    ctl.succeeds("module install queue").await?;
    ctl.succeeds("export none keys.jsonl").await?;
    Ok(())
}

/// `machine` is the digest of the active state machine.
pub async fn run_all(ctl: &Ctl, machine: &[u8], takes_writes: bool) -> Result<()> {
    let run = async |ctl: &Ctl, command: &str| {
        let command =
            &command.replace("ROOT", "--user=root:secret").replace("DIGEST", &digest_name(machine));
        let input = if command == "txn" { "\nput b 1\n\n\n" } else { "secret\n" };
        let ctl = ctl.with_input(input);
        let ended = timeout(TIMEOUT, ctl.run(command)).await;
        ended.with_context(|| format!("{command} hangs"))?
    };
    let patient = ctl.flags("--command-timeout=30s");
    let writes = WRITES.split(';').filter(|_| takes_writes);
    for command in READS.split(';').chain(writes) {
        let output = run(&patient, command).await?;
        ensure!(output.succeeded(), "{command}: {output:?}");
    }
    let hasty = ctl.flags("--command-timeout=3s");
    ensure!(takes_writes || !run(&hasty, "put a 1").await?.succeeded(), "a put has succeeded");
    try_join_all(ENDING.split(';').map(|command| run(&hasty, command))).await?;
    Ok(())
}
