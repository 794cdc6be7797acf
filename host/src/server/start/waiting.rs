//! Runs `decide` again whenever a fact changes. Meanwhile it reports to peers, clients and the log
//! which members this member is waiting for.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use instar_config::{ARCHITECTURE, Config, Environment};
use instar_node::archive::Archive;
use instar_raft::awaited::Awaited;
use instar_raft::joining::responder;
use instar_raft::joining::survey::{Answer, Survey};
use instar_storage::Fingerprint;
use proto::instar::log::Member;
use proto::instar::peer::join_response::Outcome;
use proto::instar::peer::{self as pb, JoinRequest};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::decide::{BOOTSTRAP_CHECK, decide};
use super::explain;
use super::facts::{Action, Disk, Facts, Join, Joined, OldFiles};
use super::gather::{self, INTERVAL, Update, Updates};
use crate::server::ports::Ports;
use crate::server::refusals::Refused;

/// The shortest time between two log lines about the wait, and before the first.
const LOG_INTERVAL: Duration = Duration::from_secs(3);

/// How a wait ends.
pub enum End {
    /// Neither a wait nor a request to join.
    Decided(Action),
    Admitted(Joined, OldFiles),
    DiskChanged,
}

pub struct Waiting<'a> {
    pub config: &'a Config,
    pub ports: &'a Ports,
    pub archive: Option<&'a Archive>,
    pub facts: Facts,
}

impl Waiting<'_> {
    /// Serves the ports until the runtime stops. `seen` is the directory that the facts describe.
    pub async fn run(mut self, seen: Fingerprint) -> std::io::Result<End> {
        let (response, callers) = self.serve_peers()?;
        let (awaited, _) = watch::channel(None);
        tokio::spawn(log_changes(awaited.subscribe()));
        let mut for_clients = None;
        let survey = self.survey();
        let mut updates = self.updates(&survey, seen);
        let began = Instant::now();
        let mut is_disk_changing = false;
        loop {
            self.facts.waited = began.elapsed();
            self.facts.caller = *callers.borrow();
            response.send_replace(explain::response(&self.facts));
            let now = match decide(&self.facts) {
                Action::Wait(wait) => explain::awaited(&wait, &self.facts),
                _ if is_disk_changing => plain("waiting for the data directory, which is changing"),
                Action::Join(join) => match self.ask_to_join(&survey, &join).await {
                    Ok(joined) => return Ok(End::Admitted(joined, join.files)),
                    Err(reason) => plain(&format!("waiting to join: {reason}")),
                },
                action => return Ok(End::Decided(action)),
            };
            // During a short wait, clients' connections stay in the backlog until the member serves.
            if for_clients.is_none() && self.facts.waited > BOOTSTRAP_CHECK * 2 {
                let (sender, receiver) = watch::channel(String::new());
                instar_api::serve_waiting(
                    self.ports.clients.try_clone()?,
                    self.config.http.clone(),
                    receiver,
                )?;
                for_clients = Some(sender);
            }
            if let Some(for_clients) = &for_clients {
                for_clients.send_replace(now.to_string());
            }
            awaited.send_replace(Some(now));
            for update in updates.next().await.unwrap_or_default() {
                match update {
                    Update::Peer(index, answer) => {
                        self.facts.record_answer(self.config, index, answer)
                    }
                    Update::OwnAddress(answer) => self.facts.own_address = answer,
                    Update::Archive(archive) => self.facts.archive = archive,
                    Update::Tick => {}
                    Update::DiskChanging => is_disk_changing = true,
                    Update::DiskChanged => return Ok(End::DiskChanged),
                }
            }
        }
    }

    /// Returns the response to other starting members, and the first caller that is no initial member.
    /// Those speak for themselves: one may have just founded the cluster.
    fn serve_peers(
        &self,
    ) -> std::io::Result<(watch::Sender<pb::JoinResponse>, watch::Receiver<Option<u64>>)> {
        let (response, responses) = watch::channel(explain::response(&self.facts));
        let (caller, callers) = watch::channel(None);
        let initial = Arc::new(self.config.initial_cluster.clone());
        let called = move |identity: pb::Identity| {
            let is_initial = identity.cluster_id == initial.cluster_id
                && initial.members.iter().any(|member| member.id == identity.from_member_id);
            if !is_initial && caller.borrow().is_none() {
                caller.send_replace(Some(identity.from_member_id));
            }
        };
        responder::serve(self.ports.peers.try_clone()?.into_peer_listeners(), responses, called)?;
        Ok((response, callers))
    }

    fn survey(&self) -> Survey {
        let flags = &self.facts.flags;
        let member = Member {
            name: flags.name.clone(),
            peer_urls: flags.peer_urls.clone(),
            data_incarnation: self.facts.incarnation.to_vec().into(),
            environments: Environment::supported_names(),
            ..Member::default()
        };
        let request = JoinRequest {
            member: Some(member),
            architecture: ARCHITECTURE.to_owned(),
            token: flags.auto_join.as_ref().map(|it| it.token.clone()).unwrap_or_default(),
            is_replica: flags.auto_join.as_ref().is_some_and(|it| it.is_replica),
            ..JoinRequest::default()
        };
        let was_added = flags.auto_join.is_none() && matches!(self.facts.disk, Disk::Empty);
        Survey { connector: self.ports.connector.clone(), request, needs_machine: was_added }
    }

    /// All updates that are ready come in one batch, so that no decision rests on a part of them.
    fn updates<'s>(&self, survey: &'s Survey, seen: Fingerprint) -> stream::ReadyChunks<Updates<'s>>
    where
        Self: 's,
    {
        let mut sources = vec![
            gather::answers(self.config, &self.facts, survey),
            gather::disk(self.config, seen),
        ];
        if let Some(archive) = self.archive {
            sources.push(gather::archive(archive.has_cluster(self.facts.flags.cluster_id)));
        }
        stream::select_all(sources).boxed_local().ready_chunks(self.facts.peers.len() + 3)
    }

    /// Returns why the leader has not admitted this member.
    async fn ask_to_join(&mut self, survey: &Survey, join: &Join) -> Result<Joined, String> {
        let urls = match &self.facts.peers[join.peer].answer {
            Answer::Running(running) => running.leader_urls.clone().unwrap_or_default(),
            _ => Vec::new(),
        };
        let reason = match survey.ask_to_join(&urls, join.member_id).await {
            Ok(response) => match response.outcome() {
                Outcome::Joined => {
                    let pb::JoinResponse { cluster_id, member_id, first_machine, reason, .. } =
                        response;
                    if !reason.is_empty() {
                        tracing::warn!("this member cannot replace itself later, because {reason}");
                    }
                    return Ok(Joined { cluster_id, member_id, first_machine });
                }
                Outcome::StillAnswers => {
                    self.facts.still_answers = Some(response.member_id);
                    Refused::StillAnswers(response.member_id).to_string()
                }
                Outcome::NotAMember => "the leader does not know this member's name".to_owned(),
                Outcome::NotNow => response.reason,
                _ => "the leader has changed".to_owned(),
            },
            Err(error) => format!("the leader does not admit members ({error})"),
        };
        sleep(INTERVAL).await;
        Err(reason)
    }
}

fn plain(summary: &str) -> Awaited {
    Awaited { summary: summary.to_owned(), absent: Vec::new(), advice: "" }
}

async fn log_changes(awaited: watch::Receiver<Option<Awaited>>) {
    let mut logged = None;
    loop {
        sleep(LOG_INTERVAL).await;
        let Some(current) = awaited.borrow().clone() else { continue };
        if logged.as_ref().is_none_or(|logged| current.is_news(logged)) {
            tracing::warn!("{current}");
            logged = Some(current);
        }
    }
}
