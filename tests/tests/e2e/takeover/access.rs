//! TLS and authentication for a cluster whose members change their binary.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use instar_config::ClientTls;
use instar_net::discovery::Tls;
use proto::etcdserverpb as pb;
use tests::client::{Target, Token, within};
use tests::cluster::{Cluster, ClusterSpec, Member};
use tests::ctl::ROOT;
use tokio::task::JoinSet;
use tonic::transport::Endpoint;

use crate::watch::REQUEST_TIMEOUT;
use tests::certificates::{Authority, Identity};

/// How often the tokens are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(150);

/// A certificate authority, and a client certificate that names no user.
pub struct Certificates {
    pub authority: Authority,
    pub client: Identity,
}

impl Certificates {
    pub fn new(directory: &Path) -> Result<Self> {
        let authority = Authority::new(directory, "authority")?;
        Ok(Self { client: authority.sign("client", |_| {})?, authority })
    }

    /// Starts a cluster with mutual TLS for clients and peers. The members' certificate names the
    /// root user, so a request that is forwarded under it succeeds where it must not.
    pub async fn start(&self, spec: ClusterSpec) -> Result<Cluster> {
        self.start_with_https(self.with_flags(spec)?).await
    }

    pub fn with_flags(&self, mut spec: ClusterSpec) -> Result<ClusterSpec> {
        let own = self.authority.sign(ROOT.0, |_| {})?;
        for prefix in ["", "peer-"] {
            spec = spec
                .flag(&format!("{prefix}cert-file"), &own.cert)
                .flag(&format!("{prefix}key-file"), &own.key)
                .flag(&format!("{prefix}trusted-ca-file"), &self.authority.file)
                .flag(&format!("{prefix}client-cert-auth"), true);
        }
        Ok(spec)
    }

    /// Starts a cluster whose flags name its certificates already.
    pub async fn start_with_https(&self, spec: ClusterSpec) -> Result<Cluster> {
        let mut cluster = self.prepare(spec)?;
        cluster.start_all().await?;
        Ok(cluster)
    }

    pub fn prepare(&self, spec: ClusterSpec) -> Result<Cluster> {
        let mut cluster = spec.prepare()?;
        for member in &mut cluster.members {
            member.flags.iter_mut().for_each(|flag| *flag = flag.replace("=http://", "=https://"));
            member.target = Some(self.target(member, &self.client)?);
        }
        Ok(cluster)
    }

    /// A connection that presents `identity`, and no token.
    pub fn target(&self, member: &Member, identity: &Identity) -> Result<Target> {
        let tls = Tls::read(&ClientTls {
            cert: identity.cert.clone(),
            key: identity.key.clone(),
            cacert: self.authority.file.clone(),
            ..ClientTls::default()
        });
        let endpoint = Endpoint::from_shared(format!("https://{}", member.address))?;
        let endpoint = tls?.context("TLS is not configured")?.secure(endpoint)?;
        Ok(Target { endpoint, token: Token::default() })
    }
}

/// Keeps the clients of every member authenticated as root until it is dropped. A simple token
/// survives neither a restart of etcd nor the take-over, and etcd's client then authenticates again
/// too.
pub struct Sessions {
    _renewing: JoinSet<()>,
}

impl Sessions {
    /// Adds the root user, and enables authentication.
    pub async fn enable(cluster: &mut Cluster) -> Result<Self> {
        let mut client = cluster.client(0);
        client.add_user(ROOT.0, ROOT.1).await?;
        client.auth.auth_enable(pb::AuthEnableRequest {}).await?;
        let sessions = Self::start(cluster);
        for member in &mut cluster.members {
            // Without this, the member could serve the read below before it enables authentication.
            let client = member.client().without_token();
            member.retry_until_ok(async || client.authenticate(ROOT.0, ROOT.1).await).await?;
            super::is_forwarded(member).await?;
        }
        Ok(sessions)
    }

    /// For a cluster that has authentication on.
    pub fn start(cluster: &mut Cluster) -> Self {
        let mut renewing = JoinSet::new();
        for member in &mut cluster.members {
            let target = member.target();
            member.target = Some(target.clone());
            renewing.spawn(renew(target));
        }
        Self { _renewing: renewing }
    }
}

async fn renew(target: Target) {
    let client = target.connect();
    let anonymous = client.without_token();
    loop {
        if within(REQUEST_TIMEOUT, client.get_serializable("any")).await.is_err()
            && let Ok(token) = within(REQUEST_TIMEOUT, anonymous.authenticate(ROOT.0, ROOT.1)).await
        {
            target.token.replace(&token);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
