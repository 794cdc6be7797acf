//! JSON Web Tokens: any server with the same keys accepts them, whether etcd or Instar issued them.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::needs_etcd;

use super::{ALICE, ROOT, check_permissions, enable_auth, user_add};

/// Returns `--auth-token` values for a shared secret, a key pair, and a key pair whose public key
/// is in a certificate.
fn token_flags(directory: &Path) -> Result<[String; 3]> {
    let write = |name: &str, text: &str| {
        let path = directory.join(name);
        std::fs::write(&path, text)?;
        anyhow::Ok(path.display().to_string())
    };
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let secret = write("secret", "known to both")?;
    let (private, public) =
        (write("key.pem", &pair.serialize_pem())?, write("public.pem", &pair.public_key_pem())?);
    let certificate = CertificateParams::default().self_signed(&pair)?;
    let certificate = write("certificate.pem", &certificate.pem())?;
    Ok([
        format!("jwt,sign-method=HS256,priv-key={secret}"),
        format!("jwt,sign-method=ES256,pub-key={public},priv-key={private}"),
        format!("jwt,sign-method=ES256,pub-key={certificate},priv-key={private}"),
    ])
}

async fn start_with_auth(program: Program, directory: &Path, flag: &str) -> Result<Cluster> {
    let cluster = ClusterSpec::new(program, 1, directory).flag("auth-token", flag).start().await?;
    enable_auth(&cluster.client(0)).await?;
    Ok(cluster)
}

/// etcd and Instar accept each other's tokens. Any change to the users invalidates them.
pub async fn jwts_interoperate_with_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    for (at, flag) in token_flags(&ctx.directory)?.iter().enumerate() {
        let directory = |name: &str| ctx.directory.join(format!("{name}{at}"));
        let (etcd, subject) = (directory("etcd"), directory("subject"));
        let (etcd, subject) = tokio::try_join!(
            start_with_auth(Program::Etcd, &etcd, flag),
            start_with_auth(ctx.subject, &subject, flag)
        )?;
        let clients = [etcd.client(0), subject.client(0)];
        for (from, to) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            let token = clients[from].authenticate(ALICE.0, ALICE.1).await?;
            let checked = check_permissions(&clients[to], &token).await;
            checked.with_context(|| format!("{flag}: token from {from}, sent to {to}"))?;
        }
        for client in &clients {
            let old = client.authenticate(ALICE.0, ALICE.1).await?;
            let root = client.as_user(ROOT.0, ROOT.1).await?;
            user_add(("carol", "hers")).send(&root).await?;
            let rejected = client.with_token(&old).get("alice/a").await;
            let rejected =
                rejected.err().context("the token is still valid after a user change")?;
            let expected = "etcdserver: revision of auth store is old";
            ensure!(rejected.message() == expected, "{flag}: {rejected}");
            check_permissions(client, &client.authenticate(ALICE.0, ALICE.1).await?).await?;
        }
    }
    Ok(Verdict::Passed)
}
