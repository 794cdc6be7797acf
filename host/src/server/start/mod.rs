//! Gives a starting member its files: it opens, creates or replaces them, or exits.
//!
//! ```text
//! flags, disk, gather ──> facts ──> decide ──> one action, which this module carries out
//!                           ^──────── waiting ──┘ while the action is to wait
//! ```
//!
//! Invariants:
//! - `decide` alone chooses the action.
//! - Files are set aside only after the leader has given the member a new ID. Without a quorum they
//!   may be the best data that is left, so they stay where they are.

mod added;
mod decide;
mod disk;
mod explain;
mod facts;
mod gather;
mod peer_releases;
#[cfg(test)]
mod tests;
mod waiting;

use std::time::Duration;

use instar_config::Config;
use instar_env::{RarePath, Runtime, StopSignals};
use instar_node::archive::Archive;
use instar_raft::joining::record::Record;
use instar_raft::joining::survey::Answer;
use instar_runtime::BUILT_IN;
use instar_storage::{DataDir, Fingerprint, Identity, Remains, has_earlier_log, has_set_aside};

use self::decide::decide;
use self::disk::Found;
pub(super) use self::disk::{Eviction, Files};
use self::facts::{Action, Disk, Exit, Facts, Flags, Joined, OldFiles};
use self::waiting::{End, Waiting};
use super::error::ServerError;
use super::ports::Ports;
use crate::startup::settings::urls;

pub(super) struct Start<'a> {
    pub config: &'a Config,
    pub ports: &'a Ports,
    pub archive: Option<&'a Archive>,
    pub signals: &'a mut StopSignals,
}

pub(super) struct Started {
    pub files: Files,
    /// Whether the member removes all others.
    pub is_forced: bool,
}

impl<'a> Start<'a> {
    /// Returns `None` if a stop signal arrived.
    pub fn run(mut self, mut eviction: Option<Eviction>) -> Result<Option<Started>, ServerError> {
        let config = self.config;
        let incarnation = rand::random();
        loop {
            let seen = Fingerprint::of(&config.data_dir);
            let Found { disk, files, mut error } =
                disk::inspect(config, &self.ports.connector, eviction.take())?;
            let mut facts = self.facts(disk, incarnation)?;
            // The check would create --wal-dir where a late disk is to be mounted.
            let awaits_disk = matches!(facts.disk, Disk::LogDiskMissing);
            if config.auto_join.is_some() && files.is_none() && !awaits_disk {
                let checked = DataDir::check_writable(&config.data_dir, config.wal_dir.as_deref());
                facts.is_writable = checked.is_ok();
                error = checked.err().map(ServerError::from).or(error);
            }
            let end = match decide(&facts) {
                Action::Wait(_) | Action::Join(_) => {
                    if let Some(error) = &error {
                        tracing::warn!(%error, "the data directory is unusable; asking the other members");
                    }
                    let Some(end) = self.wait(facts, seen)? else { return Ok(None) };
                    end
                }
                action => End::Decided(action),
            };
            let is_forced = matches!(end, End::Decided(Action::Force));
            let files = match (end, files) {
                (End::Decided(Action::Serve | Action::Force), Some(files)) => files,
                (End::Decided(Action::Found), _) => self.found(incarnation)?,
                (End::Decided(Action::Enter(joined)), _) => {
                    self.enter(&joined, OldFiles::None, incarnation)?
                }
                (End::Admitted(joined, old), files) => {
                    drop(files);
                    self.enter(&joined, old, incarnation)?
                }
                (End::Decided(Action::Exit(exit)), _) => return Err(exit_error(exit, error)),
                // The files must be opened, or read again.
                (End::Decided(_) | End::DiskChanged, _) => continue,
            };
            if config.force_new_cluster && !is_forced && !files.data.is_new() {
                tracing::warn!(
                    "ignoring --force-new-cluster, because the cluster has a quorum; remove the flag"
                );
            }
            return Ok(Some(Started { files, is_forced }));
        }
    }

    fn facts(&self, disk: Disk, incarnation: [u8; 16]) -> Result<Facts, ServerError> {
        let config = self.config;
        let is_usable = matches!(disk, Disk::Usable(_));
        let set_aside = if !is_usable && has_set_aside(&config.data_dir)? {
            Some(Record::read(&Remains::of_set_aside(&config.data_dir)?)?)
        } else {
            None
        };
        let has_earlier_log = match (&disk, &config.wal_dir) {
            (Disk::Empty, Some(wal_dir)) if config.auto_join.is_some() => {
                has_earlier_log(&config.data_dir, wal_dir)?
            }
            _ => false,
        };
        Ok(Facts {
            flags: Flags {
                name: config.name.clone(),
                peer_urls: urls(&config.advertise_peer_urls),
                cluster_id: config.initial_cluster.cluster_id,
                member_id: config.member_id,
                state: config.initial_cluster_state,
                auto_join: config.auto_join.clone(),
                forces_new_cluster: config.force_new_cluster,
                election_timeout: config.election_timeout(),
            },
            peers: gather::peers(config, &disk),
            archive: match self.archive_to_check(&disk) {
                Some(_) => facts::Archive::Unknown("no response yet".to_owned()),
                None => facts::Archive::Nothing,
            },
            disk,
            set_aside,
            has_earlier_log,
            is_writable: true,
            own_address: Answer::Pending,
            caller: None,
            added: None,
            still_answers: None,
            incarnation,
            waited: Duration::ZERO,
        })
    }

    /// Only a member that could found a cluster by itself reads its archive.
    fn archive_to_check(&self, disk: &Disk) -> Option<&'a Archive> {
        if self.config.auto_join.is_some() && matches!(disk, Disk::Empty) {
            self.archive
        } else {
            None
        }
    }

    /// Returns `None` if a stop signal arrived.
    fn wait(&mut self, facts: Facts, seen: Fingerprint) -> Result<Option<End>, ServerError> {
        let archive = self.archive_to_check(&facts.disk);
        let waiting = Waiting { config: self.config, ports: self.ports, archive, facts };
        let runtime = Runtime::new()?;
        let end = runtime.block_on(async {
            let stop_signal = self.signals.listen()?;
            tokio::select! {
                end = waiting.run(seen) => end.map(Some),
                () = stop_signal => Ok(None),
            }
        });
        // Its tasks must give up the ports. Do not wait for a pending DNS lookup.
        runtime.shutdown_last(Duration::ZERO);
        Ok(end?)
    }

    fn found(&self, incarnation: [u8; 16]) -> Result<Files, ServerError> {
        let config = self.config;
        if config.auto_join.is_some() {
            tracing::info!("found no sign of an existing cluster; founding a new one");
        }
        let cluster_id = config.initial_cluster.cluster_id;
        disk::create(
            config,
            Identity { cluster_id, member_id: config.member_id, incarnation },
            BUILT_IN,
        )
    }

    fn enter(
        &self,
        joined: &Joined,
        old: OldFiles,
        incarnation: [u8; 16],
    ) -> Result<Files, ServerError> {
        let config = self.config;
        match old {
            OldFiles::None => {}
            OldFiles::Delete => instar_storage::delete_member(&config.data_dir)?,
            OldFiles::SetAside(earlier) => {
                RarePath::DataSetAside.reached();
                let path = instar_storage::set_aside(&config.data_dir, earlier)?;
                tracing::warn!(path = %path.display(), "set the old files aside; you may delete them once this member is ready");
            }
        }
        let Joined { cluster_id, member_id, ref first_machine } = *joined;
        tracing::info!(member = format!("{member_id:x}"), "joined the cluster");
        let machine = if first_machine.is_empty() { BUILT_IN } else { first_machine };
        disk::create(config, Identity { cluster_id, member_id, incarnation }, machine)
    }
}

fn exit_error(exit: Exit, of_disk: Option<ServerError>) -> ServerError {
    match exit {
        Exit::Disk => of_disk.expect("an unusable or unwritable disk has an error"),
        Exit::Join(error) => error.into(),
        Exit::Refused(refused) => refused.into(),
    }
}
