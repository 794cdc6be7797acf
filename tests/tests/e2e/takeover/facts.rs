//! Writes every kind of state that etcd has, and compares it before and after a take-over.

use anyhow::{Context, Result, ensure};
use proto::authpb::{Permission, permission};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::mvccpb::Event;
use serde_json::{Value, json};
use tests::client::{Client, everything, prefix};
use tests::cluster::{Cluster, Member};
use tests::ctl::ROOT;
use tests::wait::eventually;
use tests::watching::{Log, WatchStream, WatchUpdate};
use tonic::Code;

use crate::restore::Content;

/// May read and write under `alice/`.
pub const ALICE: (&str, &str) = ("alice", "hers");
/// The lease of the key `leased`.
pub const LEASE: i64 = 7;
/// Outlasts every test.
const LEASE_TTL_S: i64 = 7_200;
const COMPACTED: i64 = 20;
/// A revision that has not been compacted.
pub const PAST: i64 = 30;

/// Writes a history with deletions and a compaction, leases, and a user with a role.
pub async fn populate(client: &Client) -> Result<()> {
    for number in 0..40 {
        client.put(&format!("dir/{:02}", number % 15), &format!("value {number}")).await?;
    }
    client.delete("dir/05", "dir/10").await?;
    client.compact(COMPACTED).await?;
    for (id, key) in [(LEASE, "leased"), (LEASE + 1, "revoked")] {
        client.grant(id, LEASE_TTL_S).await?;
        client.put_leased(key, id).await?;
    }
    client.revoke(LEASE + 1).await?;
    // etcd 3.5.0 forgets the lease with the highest ID of all when it restarts.
    client.grant(i64::MAX - 1, LEASE_TTL_S + 1).await?;
    client.add_user(ALICE.0, ALICE.1).await?;
    let pb::RangeRequest { key, range_end, .. } = prefix("alice/");
    let perm = Some(Permission { perm_type: permission::Type::Readwrite.into(), key, range_end });
    let grant = pb::AuthRoleGrantPermissionRequest { name: ALICE.0.to_owned(), perm };
    client.auth.clone().role_grant_permission(grant).await?;
    Ok(())
}

/// Checks that the user from `populate` has her password and permissions. Writes one key.
pub async fn alice_must_be_confined(member: &Member) -> Result<()> {
    let anonymous = member.client().without_token();
    let alice = member.retry_until_ok(async || anonymous.as_user(ALICE.0, ALICE.1).await).await?;
    member.retry_until_ok(async || alice.put("alice/key", "hers").await).await?;
    let denied = alice.put("dir/00", "hers").await;
    ensure!(denied.as_ref().is_err_and(|it| it.code() == Code::PermissionDenied), "{denied:?}");
    ensure!(anonymous.get("alice/key").await.is_err(), "a read needs no token");
    Ok(())
}

/// Raises or clears the NOSPACE alarm of a member.
pub async fn set_alarm(client: &Client, action: AlarmAction, member_id: u64) -> Result<()> {
    let alarm = pb::AlarmType::Nospace.into();
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm };
    client.maintenance.clone().alarm(request).await?;
    Ok(())
}

/// What clients can see of a populated cluster.
pub struct Facts {
    pub cluster_id: u64,
    /// Sorted by ID.
    pub members: Vec<pb::Member>,
    pub content: Content,
    /// The events since the compaction.
    events: Vec<Event>,
    users: Vec<(String, Vec<String>)>,
    roles: Vec<(String, Vec<Permission>)>,
    /// Whether authentication is on, and its revision.
    auth: (bool, u64),
    pub alarms: Vec<pb::AlarmMember>,
}

impl Facts {
    /// Reads them from a voter, once it serves requests.
    pub async fn of(member: &mut Member) -> Result<Self> {
        super::is_forwarded(member).await?;
        let client = member.client();
        // The reads can fail in an election, which a busy host may cause at any time.
        eventually(&format!("{} serves reads", member.name), async || Self::read(&client).await)
            .await
    }

    async fn read(client: &Client) -> Result<Self> {
        let content = Content::of(client, PAST).await?;
        let mut members = client.members().await?;
        members.sort_by_key(|member| member.id);
        let mut auth = client.auth.clone();
        let (mut users, mut roles) = (Vec::new(), Vec::new());
        for name in auth.user_list(pb::AuthUserListRequest {}).await?.into_inner().users {
            let user = auth.user_get(pb::AuthUserGetRequest { name: name.clone() }).await?;
            users.push((name, user.into_inner().roles));
        }
        for role in auth.role_list(pb::AuthRoleListRequest {}).await?.into_inner().roles {
            let got = auth.role_get(pb::AuthRoleGetRequest { role: role.clone() }).await?;
            // etcd 3.5 lists no permission for root, and later versions an implicit one.
            let permissions = if role == ROOT.0 { Vec::new() } else { got.into_inner().perm };
            roles.push((role, permissions));
        }
        let status = auth.auth_status(pb::AuthStatusRequest {}).await?.into_inner();
        Ok(Self {
            cluster_id: status.header.unwrap_or_default().cluster_id,
            members,
            events: events(client, content.revision).await?,
            content,
            users,
            roles,
            auth: (status.enabled, status.auth_revision),
            alarms: client.alarms().await?,
        })
    }

    /// The form in which a recording keeps them.
    pub fn summary(&self) -> Value {
        let member = |it: &pb::Member| {
            json!([it.id, it.name, it.peer_ur_ls, it.client_ur_ls, it.is_learner]).to_string()
        };
        let permission = |it: &Permission| {
            format!("{} {} {}", it.perm_type, it.key.escape_ascii(), it.range_end.escape_ascii())
        };
        let role = |(name, permissions): &(String, Vec<Permission>)| {
            json!([name, Vec::from_iter(permissions.iter().map(permission))])
        };
        json!({
            "cluster_id": self.cluster_id,
            "members": Vec::from_iter(self.members.iter().map(member)),
            "content": self.content.summary(),
            "events": self.events.len(),
            "users": self.users,
            "roles": Vec::from_iter(self.roles.iter().map(role)),
            "auth": self.auth,
            "alarms": Vec::from_iter(self.alarms.iter().map(|it| (it.member_id, it.alarm))),
        })
    }

    /// Compares everything but the identity of the cluster and its members.
    pub fn data_must_equal(&self, expected: &Self) -> Result<()> {
        self.content.must_equal(&expected.content)?;
        ensure!(self.events == expected.events, "the history differs");
        ensure!(self.users == expected.users, "the users are {:?}", self.users);
        ensure!(self.roles == expected.roles, "the roles are {:?}", self.roles);
        ensure!(self.auth == expected.auth, "auth is {:?}, not {:?}", self.auth, expected.auth);
        ensure!(self.alarms == expected.alarms, "the alarms are {:?}", self.alarms);
        Ok(())
    }

    /// Fails unless the member has these facts, and the ID that belongs to its name.
    pub async fn must_be_on(&self, member: &mut Member) -> Result<()> {
        let (found, name) = (Self::of(member).await?, &member.name);
        found.data_must_equal(self).with_context(|| name.clone())?;
        ensure!(found.cluster_id == self.cluster_id, "{name} has another cluster ID");
        ensure!(found.members == self.members, "{:?}, not {:?}", found.members, self.members);
        let id = member.client().status().await?.header.unwrap_or_default().member_id;
        ensure!(self.id(name)? == id, "{name} has the ID {id:x}");
        Ok(())
    }

    pub async fn must_be_in(&self, cluster: &mut Cluster) -> Result<()> {
        for member in &mut cluster.members {
            self.must_be_on(member).await?;
        }
        Ok(())
    }

    pub fn id(&self, name: &str) -> Result<u64> {
        let member = self.members.iter().find(|member| member.name == name);
        Ok(member.with_context(|| format!("{name} is not in {:?}", self.members))?.id)
    }
}

/// The events of a stream's first watcher.
fn received(log: &Log) -> Vec<Event> {
    let event = |update: &WatchUpdate| match update {
        WatchUpdate::Event { event, .. } => Some(event.clone()),
        _ => None,
    };
    log.updates.values().flatten().filter_map(event).collect()
}

pub fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Watches all keys from `start_revision`.
pub async fn watch(client: &Client, start_revision: i64) -> Result<WatchStream> {
    let pb::RangeRequest { key, range_end, .. } = everything();
    let request = pb::WatchCreateRequest {
        key,
        range_end,
        start_revision,
        prev_kv: true,
        ..Default::default()
    };
    Ok(WatchStream::open(client, request).await?)
}

/// Waits for the event at revision `last`, and returns all events so far.
pub async fn events_until(stream: &WatchStream, last: i64) -> Result<Vec<Event>> {
    let has_last = |log: &Log| received(log).last().is_some_and(|event| revision(event) >= last);
    stream.wait("the last event", has_last).await?;
    Ok(stream.log(|log| received(log)))
}

async fn events(client: &Client, last: i64) -> Result<Vec<Event>> {
    events_until(&watch(client, COMPACTED + 1).await?, last).await
}

/// Waits until every member has published its name and client URLs, and applied those of the rest.
pub async fn wait_published(cluster: &Cluster) -> Result<()> {
    for member in &cluster.members {
        let client = member.client();
        let published = async || {
            let members = client.members().await?;
            if members.iter().all(|member| !member.client_ur_ls.is_empty()) {
                Ok(())
            } else {
                Err(tonic::Status::unknown(format!("not all started: {members:?}")))
            }
        };
        member.retry_until_ok(published).await?;
    }
    Ok(())
}
