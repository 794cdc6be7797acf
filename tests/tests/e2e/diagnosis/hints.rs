//! Mistakes in the connection flags, and `doctor` over TLS.

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use rcgen::date_time_ymd;
use tests::case::{TestContext, Verdict};
use tests::certificates::Authority;
use tests::cluster::{ClusterSpec, Program};
use tests::ctl::Ctl;
use tests::wait::eventually;

use super::faults::{finds_nothing, problems};

pub async fn each_connection_mistake_has_its_own_hint(ctx: TestContext) -> Result<Verdict> {
    let authority = Authority::new(&ctx.directory, "ca")?;
    let identity = authority.sign("member", |_| {})?;
    let stranger = Authority::new(&ctx.directory, "other")?.sign("stranger", |_| {})?;
    let spec = |name| ClusterSpec::new(Program::Instar, 1, &ctx.directory.join(name));
    let secure = spec("secure").with_mutual_tls(&authority, &identity)?.start().await?;
    let plain = spec("plain").start().await?;
    let (secure, plain) = (&secure.members[0], &plain.members[0]);
    let https = format!("https://{}", secure.address);
    let flags = authority.flags(&identity);
    let mistakes = [
        (https.clone(), vec![], "does not trust", "pass that CA's certificate in --cacert"),
        (https.clone(), flags[..1].to_vec(), "requires a client cert", "pass --cert and --key"),
        (https, authority.flags(&stranger), "rejects the client cert", "--trusted-ca-file"),
        (secure.address.clone(), vec![], "requires TLS", "https://"),
        (plain.address.clone(), flags.clone(), "does not use TLS", "http://"),
        (plain.peer_url(), vec![], "is a peer port", "client port"),
        (secure.peer_url(), flags, "is a peer port", "client port"),
    ];
    let checks = mistakes.iter().map(async |(endpoint, flags, fault, advice)| {
        let ctl = Ctl::instarctl()?.at(endpoint).flags(flags).flags("--command-timeout=500ms");
        // On a busy host, the search for a hint may time out.
        let check = async || {
            for command in ["get a", "put a b"] {
                let output = ctl.fails(command, fault).await?;
                ensure!(output.stderr.contains(advice), "{output:?}");
            }
            let (found, output) = problems(&ctl).await?;
            let is_named = |it: &String| it.contains(fault) && it.contains(advice);
            ensure!(found.len() == 1 && is_named(&found[0]), "{output}");
            Ok(())
        };
        eventually(fault, check).await
    });
    try_join_all(checks).await?;
    Ok(Verdict::Passed)
}

pub async fn healthy_cluster_with_tls_passes_and_reports_its_certificates(
    ctx: TestContext,
) -> Result<Verdict> {
    let authority = Authority::new(&ctx.directory, "ca")?;
    let identity = authority.sign("member", |it| it.not_after = date_time_ymd(2100, 1, 1))?;
    let spec = ClusterSpec::new(Program::Instar, 3, &ctx.directory);
    let cluster = spec.with_mutual_tls(&authority, &identity)?.start().await?;
    let address = &cluster.members[0].address;
    let flags = authority.flags(&identity);
    let output = finds_nothing(&Ctl::instarctl()?.at(address).flags(&flags)).await?;
    ensure!(output.contains("its clock matches") && !output.contains("skip"), "{output}");

    let url = format!("https://{address}/metrics");
    let files = ["--cacert", &authority.file, "--cert", &identity.cert, "--key", &identity.key];
    let curl = Ctl::new("curl").flags(&files);
    let expiry =
        format!("instar_certificate_expiry_timestamp_seconds{{file=\"{}\"}}", identity.cert);
    ensure!(curl.succeeds(&[&url]).await?.contains(&format!("{expiry} 4102444800\n")));
    authority.sign("member", |it| it.not_after = date_time_ymd(2100, 1, 2))?;
    ensure!(curl.succeeds(&[&url]).await?.contains(&format!("{expiry} 4102531200\n")));
    Ok(Verdict::Passed)
}
