//! `init`.

use std::path::Path;

use instar_archive::envelope;
use serde_json::json;

use super::authority::Authorities;
use super::client;
use super::folder::{self, CLIENTS, NewFolder};
use super::member::{self, Member, with_values};
use crate::command_line::Invocation;
use crate::commands::support::replayer::archive_url;
use crate::failure::Failure;
use crate::output::line;

const CONFIG: &str = include_str!("instar.yaml");

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    let [directory] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("init takes one argument: the directory to create"));
    };
    let members = members(&invocation)?;
    if invocation.text("archive").is_empty() {
        return Err(Failure::arguments("--archive must say where the cluster's backups go")
            .with_hint(
                "use s3://BUCKET/PREFIX, or file:///DIRECTORY on storage that all members share",
            ));
    }
    let archive = archive_url(&invocation.text("archive"))?.absolute().to_string();
    let new = NewFolder::begin(directory.as_ref())?;
    Authorities::create(&new.staged(""))?;
    let authorities = Authorities::open(&invocation, &new.staged(""))?;
    let (private_key, recipient) = envelope::generate_key();
    folder::write(&new.staged("archive.key"), &private_key)?;

    let cluster = Vec::from_iter(members.iter().map(|it| format!("{}={}", it.name, it.peer_url())));
    let config = with_values(
        CONFIG,
        &[
            ("initial-cluster", &cluster.join(",")),
            ("initial-cluster-token", &format!("instar-{:016x}", rand::random::<u64>())),
            ("archive-url", &archive),
            ("archive-recipient", &recipient),
        ],
    )?;
    members.iter().try_for_each(|it| it.write(&new.staged(&it.name), &config, &authorities))?;
    // The second has no user, because the metrics need none.
    for name in ["root", "prometheus"] {
        authorities.issue(&new.staged(CLIENTS).join(name), client::subject(name))?;
    }
    let (clients, endpoints) =
        (new.path.join(CLIENTS), Vec::from_iter(members.iter().map(Member::client_url)));
    folder::write(&new.staged("root.env"), &client::variables(&clients.join("root"), &endpoints))?;
    folder::write(
        &new.staged("prometheus.yaml"),
        &scrape_config(&clients.join("prometheus"), &endpoints),
    )?;
    new.finish()?;
    let directory = directory.trim_end_matches('/');
    line(format!(
        "Wrote {directory}, with one folder per member. Copy each member's folder to its host, and run there:\n  \
           instar --config-file FOLDER/instar.yaml\n\
         Then check the cluster from here:\n  \
           . {directory}/root.env && instarctl doctor\n\
         Keep these off the members' hosts, and back them up:\n  \
           {directory}/ca            makes certificates for any member or user\n  \
           {directory}/clients/root  has full access\n  \
           {directory}/archive.key   is the only key that decrypts the archive"
    ))
}

fn members(invocation: &Invocation) -> Result<Vec<Member>, Failure> {
    let members = invocation
        .list("members")
        .iter()
        .map(|it| Member::parse(it))
        .collect::<Result<Vec<_>, _>>()?;
    member::check_distinct(&members)?;
    if members.len() % 2 == 0 {
        return Err(Failure::arguments(
            "--members must name an odd number of members, usually three",
        )
        .with_hint("write NAME=HOST for each, with commas between them"));
    }
    Ok(members)
}

fn scrape_config(client: &Path, endpoints: &[String]) -> String {
    let file = |name| json!(client.join(name).to_string_lossy());
    let targets = Vec::from_iter(endpoints.iter().map(|it| it.trim_start_matches("https://")));
    format!(
        "# Add this job to Prometheus, with a copy of the folder that it names.\n\
         scrape_configs:\n  \
           - job_name: etcd\n    \
             scheme: https\n    \
             tls_config:\n      \
               ca_file: {}\n      \
               cert_file: {}\n      \
               key_file: {}\n    \
             static_configs:\n      \
               - targets: {}\n",
        file("client-ca.crt"),
        file("client.crt"),
        file("client.key"),
        json!(targets)
    )
}
