//! The users of the `tenants` workload: each has a certificate, a role of its name, and the prefix `/NAME/`.

use std::path::PathBuf;

use anyhow::Result;
use bytes::Bytes;
use proto::authpb::{Permission, UserAddOptions, permission};
use proto::etcdserverpb as pb;
use proto::instar::v1::change_tenant_request::Action;
use proto::instar::v1::{ChangeTenantRequest, TenantLimits};
use tests::certificates::Identity;
use tests::ctl::Ctl;

use crate::cluster::{Cluster, Setup};
use crate::grpc::{self, Api, Endpoint};
use crate::tls::{self, Certificates};

/// A tenant's limits on its bytes and on its history. The other limits have their defaults.
const TENANT_BYTES: u64 = 32 << 20;

/// The operator, who has the root role.
#[derive(Clone)]
pub struct Users {
    root: Api,
    members: Vec<Endpoint>,
    pub certificates: &'static Certificates,
    /// `None` for etcd, which has no tenants.
    instarctl: Option<PathBuf>,
}

pub struct User {
    pub name: String,
    pub identity: Identity,
    pub members: Vec<Endpoint>,
}

impl Users {
    /// Gives the benchmark's own certificate the root role, and enables authentication.
    pub async fn set_up(
        cluster: &Cluster,
        setup: &Setup<'_>,
        certificates: &'static Certificates,
    ) -> Result<Self> {
        let instarctl = setup.subject.is_instar().then(|| setup.config.instarctl.clone());
        let (root, members) = (cluster.connect().await?, cluster.members());
        let users = Self { root, members, certificates, instarctl };
        users.auth("RoleAdd", &pb::AuthRoleAddRequest { name: "root".to_owned() }).await?;
        for name in ["root", tls::NAME] {
            users.add_with_role(name, "root").await?;
        }
        users.auth("AuthEnable", &pb::AuthEnableRequest {}).await?;
        Ok(users)
    }

    pub async fn add(&self, name: &str, is_tenant: bool) -> Result<User> {
        let (identity, connector) = self.certificates.issue(name)?;
        let with_own = |member: &Endpoint| Endpoint { tls: Some(connector), ..*member };
        let members = self.members.iter().map(with_own).collect();
        let user = User { name: name.to_owned(), identity, members };
        self.auth("RoleAdd", &pb::AuthRoleAddRequest { name: name.to_owned() }).await?;
        let pb::DeleteRangeRequest { key, range_end, .. } = user.delete_all();
        let perm =
            Some(Permission { perm_type: permission::Type::Readwrite.into(), key, range_end });
        let grant = pb::AuthRoleGrantPermissionRequest { name: name.to_owned(), perm };
        self.auth("RoleGrantPermission", &grant).await?;
        self.add_with_role(name, name).await?;
        if is_tenant && self.instarctl.is_some() {
            let limits = TenantLimits {
                bytes: TENANT_BYTES,
                history_bytes: TENANT_BYTES,
                ..Default::default()
            };
            let create = ChangeTenantRequest {
                action: Action::Create.into(),
                name: name.to_owned(),
                limits: Some(limits),
                ..Default::default()
            };
            self.root.call::<()>("/instar.v1.Tenants/Change", &create).await?;
        }
        Ok(user)
    }

    /// Gives a tenant a second user, and returns its login.
    pub async fn add_with_password(&self, of: &User) -> Result<pb::AuthenticateRequest> {
        let (name, password) = (format!("{}-login", of.name), "word".to_owned());
        let add = pb::AuthUserAddRequest {
            name: name.clone(),
            password: password.clone(),
            ..Default::default()
        };
        self.auth("UserAdd", &add).await?;
        self.auth(
            "UserGrantRole",
            &pb::AuthUserGrantRoleRequest { user: name.clone(), role: of.name.clone() },
        )
        .await?;
        Ok(pb::AuthenticateRequest { name, password })
    }

    /// Removes a tenant's keys, on etcd with one request.
    pub async fn remove(&self, user: &User) -> Result<()> {
        let Some(instarctl) = &self.instarctl else {
            return self.root.call::<()>(grpc::DELETE, &user.delete_all()).await;
        };
        let flags = self.certificates.authority.flags(&self.certificates.identity);
        let ctl = Ctl::new(instarctl).at(&self.members[0].to_string()).flags(&flags);
        ctl.with_long_timeouts()
            .succeeds(&["tenant", "delete", &user.name, "--yes"])
            .await
            .map(drop)
    }

    async fn add_with_role(&self, name: &str, role: &str) -> Result<()> {
        let options = Some(UserAddOptions { no_password: true });
        let add = pb::AuthUserAddRequest { name: name.to_owned(), options, ..Default::default() };
        self.auth("UserAdd", &add).await?;
        let grant = pb::AuthUserGrantRoleRequest { user: name.to_owned(), role: role.to_owned() };
        self.auth("UserGrantRole", &grant).await
    }

    async fn auth(&self, method: &str, request: &impl prost::Message) -> Result<()> {
        self.root.call(&format!("/etcdserverpb.Auth/{method}"), request).await
    }
}

impl User {
    /// A new connection, to the members in turn.
    pub async fn connect(&self, number: usize) -> Result<Api> {
        Api::connect(self.members[number % self.members.len()]).await
    }

    pub fn key(&self, number: u64) -> Bytes {
        format!("/{}/{number:07}", self.name).into()
    }

    pub fn delete_all(&self) -> pb::DeleteRangeRequest {
        let key = Bytes::from(format!("/{}/", self.name));
        pb::DeleteRangeRequest { range_end: proto::prefix_end(&key), key, prev_kv: false }
    }
}
