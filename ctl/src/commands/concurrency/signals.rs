//! The signals that `lock` passes on to its command.

use std::{fs, io};

use futures_util::future::select_all;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

/// The signals that ask a program to end. Services often take the others as a request to reload.
pub const ENDING: [Signal; 2] = [Signal::INT, Signal::TERM];
const OTHERS: [Signal; 4] = [Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

#[derive(Debug)]
pub struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// From then on, these signals no longer terminate the process. One that is ignored, as SIGHUP
    /// is under `nohup`, gets no handler: the command would otherwise not inherit that setting.
    pub fn install() -> io::Result<Self> {
        let status = fs::read_to_string("/proc/self/status")?;
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = u128::from_str_radix(mask.unwrap_or_default().trim(), 16);
        let ignored = ignored.map_err(io::Error::other)?;
        let others = OTHERS.into_iter().filter(|signal| ignored >> (signal.as_raw() - 1) & 1 == 0);
        let listen = |it: Signal| Ok((it, unix::signal(SignalKind::from_raw(it.as_raw()))?));
        ENDING.into_iter().chain(others).map(listen).collect::<io::Result<_>>().map(Self)
    }

    pub async fn next(&mut self) -> Signal {
        let streams = self.0.iter_mut().map(|(signal, stream)| {
            Box::pin(async move {
                stream.recv().await;
                *signal
            })
        });
        select_all(streams).await.0
    }
}
