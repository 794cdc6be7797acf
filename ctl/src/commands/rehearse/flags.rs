//! Finds etcd's flags, checks that they describe the running member, and finds how to reach that member.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use instar_config::{ClientTls, Config, ConfigError, OwnCertificate, Url};
use instar_doctor::{Finding, not_checked};
use instar_etcd::rehearsal::EtcdFlags;
use instar_net::discovery::Tls;
use proto::etcdserverpb as pb;

use super::file;
use crate::command_line::Invocation;
use crate::commands::local_etcd::process::{self, Process, is_etcd};
use crate::failure::Failure;
use crate::go;
use crate::settings::Settings;

/// Where the flags come from.
pub enum Source {
    Process(Process),
    Yaml(String),
    Variables(String),
    /// The arguments after `--`, and this process's variables.
    Given(EtcdFlags),
}

impl Source {
    pub fn choose(invocation: &Invocation) -> Result<Self, Failure> {
        let words = &invocation.arguments[..];
        let (has_pid, has_variables) =
            (invocation.is_given("pid"), invocation.is_given("env-file"));
        match (has_pid, has_variables, words.is_empty()) {
            (false, false, true) => return running_etcd(invocation).map(Self::Process),
            (true, false, true) => {
                return Ok(Self::Process(Process { id: invocation.unsigned("pid") }));
            }
            (false, true, true) => return Ok(Self::Variables(invocation.text("env-file"))),
            (false, false, false) => {}
            _ => {
                let message = "give only one of --pid, --env-file, a YAML file and etcd's flags";
                return Err(Failure::arguments(message));
            }
        }
        if let [file] = words
            && !file.starts_with('-')
            && !is_program_alone(file)
        {
            return Ok(Self::Yaml(file.clone()));
        }
        let all = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
        });
        Ok(Self::Given(EtcdFlags {
            arguments: words.iter().skip_while(|word| is_program(word)).cloned().collect(),
            variables: all.filter(|(name, _)| name.starts_with("ETCD_")).collect(),
            ..EtcdFlags::default()
        }))
    }

    /// Fails if a file cannot be read, which says nothing about the take-over.
    pub fn flags(&self, invocation: &Invocation) -> Result<EtcdFlags, Failure> {
        let mut flags = match self {
            Self::Process(process) => process.flags()?,
            Self::Yaml(path) => file::read_yaml(path)?,
            Self::Variables(path) => file::read_variables(path)?,
            Self::Given(flags) => flags.clone(),
        };
        if invocation.is_given("data-dir") {
            flags.data_dir = Some(invocation.text("data-dir").into());
        }
        let files = match flags.settings() {
            Ok(settings) => settings.files(),
            Err(ConfigError::File { path, .. }) => {
                check_readable(path.as_ref())?;
                Vec::new()
            }
            // The caller reports what Instar would refuse.
            Err(_) => Vec::new(),
        };
        files.iter().try_for_each(|it| check_readable(&flags.paths.locate(it)))?;
        Ok(flags)
    }
}

fn check_readable(path: &Path) -> Result<(), Failure> {
    File::open(path).map(drop).map_err(|error| {
        Failure::error(go::path_error("open", &path.to_string_lossy(), &error))
            .with_hint("run `instarctl rehearse` without arguments, as root or as etcd's user")
    })
}

fn is_program(word: &str) -> bool {
    !word.starts_with('-') && is_etcd(word.as_ref())
}

/// For the only argument. Debian's `/etc/default/etcd` has the program's name too.
fn is_program_alone(word: &str) -> bool {
    let is_executable = match fs::metadata(word) {
        Ok(file) => file.permissions().mode() & 0o111 != 0,
        // The shell would find it in `PATH`.
        Err(_) => !word.contains('/'),
    };
    is_program(word) && is_executable
}

fn running_etcd(invocation: &Invocation) -> Result<Process, Failure> {
    let found = if invocation.is_given("data-dir") {
        Vec::from_iter(process::with_data_dir(invocation.text("data-dir").as_ref()))
    } else {
        process::all()
    };
    match found[..] {
        [process] => Ok(process),
        [] => Err(Failure::arguments("no running etcd was found").with_hint(
            "run this on a member's host, outside any container; or pass --pid, --env-file, etcd's \
             configuration file, its Pod manifest, or its flags after `--`",
        )),
        _ => {
            let list = Vec::from_iter(found.iter().map(ToString::to_string)).join("\n  ");
            Err(Failure::arguments("several etcd processes run on this host")
                .with_hint(format!("choose one:\n  {list}")))
        }
    }
}

/// Returns a finding unless the flags are those of the member that responds. They may add settings.
pub fn mismatch(flags: &EtcdFlags, config: &Config, member: &pb::Member) -> Option<Finding> {
    let mut differences = Vec::new();
    let running = process::with_data_dir(&config.data_dir).and_then(|it| it.flags().ok());
    if let Some(Ok(running)) = running.map(|it| it.settings())
        && let Ok(given) = flags.settings()
    {
        differences.extend(given.departures_from(&running));
    } else {
        // A member publishes these two when it starts.
        if member.name != config.name {
            differences.push("name");
        }
        let published = Url::parse_valid(&member.client_ur_ls);
        if !Url::same_places(&published, &config.advertise_client_urls) {
            differences.push("advertise-client-urls");
        }
    }
    if differences.is_empty() {
        return None;
    }
    let why = format!(
        "the running member has a different value for --{}; restart etcd with these settings, or \
         rehearse without arguments",
        differences.join(", --")
    );
    Some(not_checked("the running member's settings", why))
}

/// Unless the operator gives others, uses the member's advertised URL and its own certificate.
pub fn connect_to_member(
    invocation: &Invocation,
    config: &Config,
    settings: &mut Settings,
) -> Result<(), Failure> {
    if !invocation.is_given("endpoints") {
        settings.endpoints =
            config.advertise_client_urls.iter().take(1).map(ToString::to_string).collect();
    }
    let [endpoint] = &settings.endpoints[..] else {
        return Err(Failure::arguments("--endpoints must name only the member on this host"));
    };
    let security = &config.security.clients;
    if settings.tls.is_none()
        && settings.is_secure(endpoint)
        && let OwnCertificate::Files(own) = &security.certificate
    {
        let files = security.client_certificate.as_ref().unwrap_or(own);
        let text = |path: &Path| path.display().to_string();
        settings.tls = Tls::read(&ClientTls {
            cert: text(&files.cert),
            key: text(&files.key),
            cacert: security.trusted_ca_file.as_deref().map(text).unwrap_or_default(),
            ..ClientTls::default()
        })?;
    }
    Ok(())
}
