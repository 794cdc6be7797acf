//! Pauses a member for a case whose next step relies on it having stopped.

use anyhow::{Context, Result};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use tests::cluster::Member;
use tests::wait::until;

/// `Member::pause` only sends the signal. On a busy host, the other threads keep running until the
/// one that receives it gets a CPU.
pub async fn freeze(member: &mut Member) -> Result<()> {
    member.pause()?;
    let pid = Pid::from_raw(i32::try_from(member.pid().context("the member is not running")?)?);
    let flags = WaitPidFlag::WSTOPPED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    until("all of the member's threads have stopped", async || {
        Ok(matches!(waitid(Id::Pid(pid), flags)?, WaitStatus::Stopped(..)))
    })
    .await
}
