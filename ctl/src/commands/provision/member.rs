//! A member's folder, and `provision member`, which writes one more.

use std::net::IpAddr;
use std::path::Path;

use instar_config::{ArchiveUrl, Config, Url};

use super::authority::{Authorities, Role, Subject};
use super::folder::{self, AUTHORITIES, CLIENTS, NewFolder, check_name};
use crate::command_line::Invocation;
use crate::commands::support::server_config;
use crate::failure::Failure;
use crate::output::line;

pub const CONFIG_FILE: &str = "instar.yaml";
const CLIENT_PORT: u16 = 2379;
const UNIT: &str = include_str!("../../../../compose/systemd/instar.service");

/// A member as the command line names it.
pub struct Member {
    pub name: String,
    /// An IPv6 address is in brackets.
    host: String,
    client_port: u16,
}

impl Member {
    pub fn parse(text: &str) -> Result<Self, Failure> {
        let invalid = |why: &str| Failure::arguments(format!("the member {text:?} {why}"));
        let (name, address) =
            text.trim().split_once('=').ok_or_else(|| invalid("is not NAME=HOST"))?;
        check_name(name)?;
        if [AUTHORITIES, CLIENTS].contains(&name) {
            return Err(invalid("has the name of another folder"));
        }
        let (host, client_port) = match (address.parse(), address.rsplit_once(':')) {
            (Ok(IpAddr::V6(ip)), _) => (format!("[{ip}]"), Some(CLIENT_PORT)),
            (_, Some((host, port))) if !address.ends_with(']') => {
                (host.to_owned(), port.parse().ok())
            }
            _ => (address.to_owned(), Some(CLIENT_PORT)),
        };
        let is_name = host.chars().all(|it| it.is_ascii_alphanumeric() || "-.".contains(it))
            && host.contains(|it: char| it.is_ascii_alphabetic());
        let is_address = ip_of(&host).is_some_and(|ip| !ip.is_unspecified());
        match client_port {
            Some(client_port @ 1..) if client_port < u16::MAX && (is_name || is_address) => {
                Ok(Self { name: name.to_owned(), host, client_port })
            }
            _ => Err(invalid(
                "needs the host name or IP address at which others reach it, without a scheme",
            )),
        }
    }

    pub fn client_url(&self) -> String {
        format!("https://{}:{}", self.host, self.client_port)
    }

    pub fn peer_url(&self) -> String {
        format!("https://{}:{}", self.host, self.client_port + 1)
    }

    /// Writes the folder. `config` is the text of a configuration with all that the members share.
    pub fn write(
        &self,
        folder: &Path,
        config: &str,
        authorities: &Authorities,
    ) -> Result<(), Failure> {
        // A server cannot listen on a name.
        let own = if ip_of(&self.host).is_some() { &self.host } else { "0.0.0.0" };
        let config = with_values(
            config,
            &[
                ("name", &self.name),
                ("listen-client-urls", &format!("https://{own}:{}", self.client_port)),
                ("advertise-client-urls", &self.client_url()),
                ("listen-peer-urls", &format!("https://{own}:{}", self.client_port + 1)),
                ("initial-advertise-peer-urls", &self.peer_url()),
            ],
        )?;
        folder::write(&folder.join(CONFIG_FILE), &config)?;
        let config = server_config::of_file(&folder.join(CONFIG_FILE))?;
        subjects(&config).into_iter().try_for_each(|subject| authorities.issue(folder, subject))?;
        folder::write(&folder.join("instar.service"), &unit(&config))
    }
}

fn ip_of(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// A member's certificates are for the hosts that it advertises.
pub fn subjects(config: &Config) -> [Subject<'_>; 2] {
    [(Role::Server, &config.advertise_client_urls), (Role::Peer, &config.advertise_peer_urls)].map(
        |(role, urls)| Subject {
            role,
            name: &config.name,
            hosts: urls.iter().map(|url| Url::host(url).to_owned()).collect(),
        },
    )
}

/// Replaces the values of top-level keys, and keeps the comments.
pub fn with_values(config: &str, values: &[(&str, &str)]) -> Result<String, Failure> {
    let mut lines = Vec::from_iter(config.lines().map(str::to_owned));
    for (key, value) in values {
        let line = lines.iter_mut().find(|line| line.starts_with(&format!("{key}:")));
        let line =
            line.ok_or_else(|| Failure::error(format!("{CONFIG_FILE} has no line for {key}")))?;
        *line = format!("{key}: {}", serde_json::Value::from(*value));
    }
    Ok(lines.join("\n") + "\n")
}

/// The shipped unit, for a folder that the user `instar` owns.
fn unit(config: &Config) -> String {
    let mut unit = "# Runs the member whose folder is /var/lib/instar, as the user instar. Put the variables for S3,\n\
        # such as AWS_ACCESS_KEY_ID, into /var/lib/instar/archive.env.\n"
        .to_owned();
    for line in UNIT.lines().skip_while(|line| line.starts_with('#')) {
        let line = match (line.split('=').next(), config.archive.as_ref().map(|it| &it.url)) {
            (Some("EnvironmentFile"), _) => {
                "EnvironmentFile=-/var/lib/instar/archive.env".to_owned()
            }
            (Some("Environment"), Some(ArchiveUrl::Directory(path))) => {
                format!("ReadWritePaths={}", format!("{path:?}").replace('%', "%%"))
            }
            (Some("Environment"), _) => continue,
            (Some("ExecStart"), _) => format!("{line} --config-file /var/lib/instar/{CONFIG_FILE}"),
            (Some("DynamicUser"), _) => "User=instar".to_owned(),
            _ => line.to_owned(),
        };
        unit.extend([&line, "\n"]);
    }
    unit
}

/// The folder and the configuration of each member.
pub fn all(directory: &Path) -> Result<Vec<(std::path::PathBuf, Box<Config>)>, Failure> {
    let read = |folder: std::path::PathBuf| {
        Ok((folder.clone(), server_config::of_file(&folder.join(CONFIG_FILE))?))
    };
    folder::folders_with(directory, CONFIG_FILE)?.into_iter().map(read).collect()
}

/// Two members with one name or port would take each other's place.
pub fn check_distinct(members: &[Member]) -> Result<(), Failure> {
    for (at, member) in members.iter().enumerate() {
        let overlaps = |it: &&Member| {
            it.host == member.host && it.client_port.abs_diff(member.client_port) < 2
        };
        if let Some(other) = members[..at].iter().find(|it| it.name == member.name || overlaps(it))
        {
            let message = if other.name == member.name {
                format!("two members have the name {}", member.name)
            } else {
                format!("{} and {} would use the same port of one host", other.name, member.name)
            };
            return Err(Failure::arguments(message));
        }
    }
    Ok(())
}

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    let [directory, member] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("provision member takes a directory, and NAME=HOST"));
    };
    let (directory, member) = (Path::new(directory), Member::parse(member)?);
    let authorities = Authorities::open(&invocation, directory)?;
    let new = NewFolder::begin(&directory.join(&member.name))?;
    let others = all(directory)?;
    let (model, _) =
        others.first().ok_or_else(|| Failure::error("the directory has no member's folder"))?;
    let urls = others
        .iter()
        .flat_map(|(_, it)| it.advertise_peer_urls.iter().map(|url| format!("{}={url}", it.name)));
    let cluster =
        Vec::from_iter(urls.chain([format!("{}={}", member.name, member.peer_url())])).join(",");
    let config = with_values(
        &folder::read(&model.join(CONFIG_FILE))?,
        &[("initial-cluster", &cluster), ("initial-cluster-state", "existing")],
    )?;
    member.write(&new.staged(""), &config, &authorities)?;
    let path = new.path.clone();
    new.finish()?;
    line(format!(
        "Wrote {}. Copy the folder to its host and start the member, which joins by itself.\n\
         Then add {} to the clients' endpoints, and give the other members this line:\n  initial-cluster: \"{cluster}\"",
        path.display(),
        member.client_url()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_a_name_and_a_reachable_address() {
        let peer_url = |text| Member::parse(text).ok().map(|member| member.peer_url());
        for (text, expected) in [
            (" m1=10.0.0.1", "https://10.0.0.1:2380"),
            ("m1=db-1.example:4000", "https://db-1.example:4001"),
            ("m1=fd00::1", "https://[fd00::1]:2380"),
            ("m1=[fd00::1]:4000", "https://[fd00::1]:4001"),
        ] {
            assert_eq!(peer_url(text).as_deref(), Some(expected));
        }
        for text in [
            "m1",
            "=a",
            "../m=a",
            "ca=a",
            "m=",
            "m=https://a",
            "m=0.0.0.0",
            "m=10.0.1",
            "m=a:0",
            "m=a b",
        ] {
            assert_eq!(peer_url(text), None, "{text}");
        }
    }
}
