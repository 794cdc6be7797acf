//! An operator who loses disks and makes mistakes, while the other faults go on.
//!
//! A seed that ends in 3, 7, 8 or 9 has an operator, who wipes disks, starts old copies of directories, sets clocks
//! wrong, and finalises an upgrade. The operator leaves a quorum (`losses`), so all checks apply. Lost members must
//! return, through `--auto-join` or by replacement.
//!
//! Before the faults begin, and so also before an upgrade is finalised, the operator may make one of the `mistakes`,
//! which must change nothing: a leftover `--force-new-cluster`, a wiped member that lists only itself, a removed
//! member's directory on another host, or a backup that is restored on one member.
//!
//! Three in four of these runs end with a `disaster`: `--force-new-cluster` while the others are down for a moment, a
//! lost majority, or a restore or reinstallation under the old IDs. Meanwhile, a linearizable read on any host must
//! return every write that its history has acknowledged, and none of another. A new history must reuse no revision and
//! no term. In a further disaster, voters on old copies of their directories make the cluster lose a write, and the
//! last voter that has it must save it and raise `LOST_WRITES`.

pub mod disaster;
mod forgotten_write;
mod ledger;
mod losses;
pub mod mistakes;
pub mod repair;

use std::time::Duration;

use anyhow::Result;
use proto::instar::v1 as pb;
use rand::RngExt;

use crate::plan::{Operator, one_of};
use crate::work::{Actor, operate};
use crate::world::{HOST_NAMES, libc_calls, world};

const WEEK_S: i64 = 7 * 24 * 3_600;

/// Returns once the faults have ended, all members are back, and the upgrade is finalised.
pub async fn run(mut actor: Actor, plan: &Operator) -> Result<()> {
    let losing = actor.fork();
    let setting = actor.fork();
    let finalising = actor.fork();
    let side_work = async { Ok(tokio::join!(set_clocks(setting, plan), finalise(finalising))) };
    tokio::try_join!(losses::run(losing, plan), side_work)?;
    repair::finalise(&mut actor, &repair::voters()).await
}

/// The clocks stay wrong after the faults have ended.
async fn set_clocks(mut actor: Actor, plan: &Operator) {
    while plan.sets_clocks && actor.continues_after(Duration::from_secs(6)).await {
        let error_s = actor.random.random_range(-8 * WEEK_S..8 * WEEK_S);
        let error_s = one_of(&mut actor.random, &[error_s, error_s, 0]);
        let hosts = if actor.random.random() { repair::hosts() } else { vec![actor.any_host()] };
        for host in hosts {
            let name = HOST_NAMES[host];
            world()
                .trace
                .note(format_args!("OPERATOR sets the clock of {name} off by {error_s} s"));
            libc_calls::set_wall_error(host, error_s);
        }
        world().count("operator: set clocks", 1);
    }
}

/// Tries to finalise the upgrade, also while members are down or being replaced.
async fn finalise(mut actor: Actor) {
    while actor.continues_after(Duration::from_secs(8)).await {
        let host = actor.any_host();
        let mut client = actor.upgrade_client(host);
        let request = client.finalise(pb::FinaliseUpgradeRequest {});
        if operate("finalise the upgrade", request).await.is_ok() {
            return;
        }
    }
}
