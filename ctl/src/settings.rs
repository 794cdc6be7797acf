//! Global settings from flags and environment variables: endpoints, TLS, credentials and output.

use std::time::Duration;

use instar_config::{ClientTls, HIDDEN, Secret};
use instar_net::discovery::{Tls, TlsError, client_endpoints};

use crate::command_line::{Invocation, Value};
use crate::failure::{self, Failure};
use crate::output::{Format, Output};
use crate::{go, logging, password};

const VARIABLE_PREFIX: &str = "ETCDCTL_";
/// Variables that are read by individual commands.
const COMMAND_VARIABLES: [&str; 2] = ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];

/// How the client authenticates.
#[derive(Clone, Debug)]
pub enum Credentials {
    Password { user: String, password: Secret },
    Token(Secret),
}

#[derive(Clone, Debug)]
pub struct Settings {
    pub endpoints: Vec<String>,
    pub dial_timeout: Duration,
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    /// 0 for the default.
    pub request_bytes_max: usize,
    pub response_bytes_max: usize,
    /// Set if any TLS flag is given. Then endpoints without a scheme use TLS too.
    pub tls: Option<Tls>,
    pub credentials: Option<Credentials>,
    pub output: Output,
    /// Whether to log connection events.
    pub debug: bool,
}

impl Settings {
    /// Merges the environment into the invocation, then reads the global flags.
    pub fn read(invocation: &mut Invocation) -> Result<Self, Failure> {
        read_environment(invocation)?;
        let debug = invocation.flag("debug");
        if debug {
            show_flags(invocation);
        }
        let format = Format::parse(&invocation.text("write-out"))?;
        let endpoints = endpoints(invocation)?;
        let bytes = |name: &str| usize::try_from(invocation.integer(name)).unwrap_or(0);
        let settings = Self {
            endpoints,
            dial_timeout: invocation.duration("dial-timeout"),
            keepalive_time: invocation.duration("keepalive-time"),
            keepalive_timeout: invocation.duration("keepalive-timeout"),
            request_bytes_max: bytes("max-request-bytes"),
            response_bytes_max: bytes("max-recv-bytes"),
            tls: tls(invocation)?,
            credentials: credentials(invocation)?,
            output: Output::new(format, invocation.flag("hex")),
            debug,
        };
        settings.check_sizes()?;
        Ok(settings)
    }

    /// etcd's client requires this, although the two limits are independent.
    fn check_sizes(&self) -> Result<(), Failure> {
        let sent = self.request_bytes_max;
        let received = self.response_bytes_max;
        if received == 0 || sent <= received {
            return Ok(());
        }
        let limits =
            format!("recv limit ({received} bytes) must be greater than send limit ({sent} bytes)");
        Err(Failure::new(failure::BAD_CONNECTION, format!("gRPC message {limits}")))
    }

    /// Returns these settings for a single endpoint.
    pub fn at(&self, endpoint: &str) -> Self {
        Self { endpoints: vec![endpoint.to_owned()], ..self.clone() }
    }

    /// Returns these settings for a list of endpoints, written as in `--endpoints`.
    pub fn for_list(&self, list: &str) -> Self {
        Self { endpoints: list.split(',').map(endpoint).collect(), ..self.clone() }
    }

    /// The TLS of a connection to an endpoint, or `None` for plain text. Every connection asks here.
    pub fn tls_for(&self, endpoint: &str) -> Result<Option<Tls>, TlsError> {
        self.is_secure(endpoint)
            .then(|| self.tls.clone().map_or_else(Tls::by_default, Ok))
            .transpose()
    }

    /// Whether an endpoint uses TLS. Its scheme decides; without one, the flags do.
    pub fn is_secure(&self, endpoint: &str) -> bool {
        match endpoint.split_once(':') {
            Some(("https" | "unixs", _)) => true,
            Some(("http", rest)) if rest.starts_with("//") => false,
            _ => self.tls.is_some(),
        }
    }
}

pub fn is_socket(endpoint: &str) -> bool {
    endpoint.starts_with("unix:") || endpoint.starts_with("unixs:")
}

/// The `host:port` of an endpoint. A bare port means localhost.
pub fn authority(endpoint: &str) -> String {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("", endpoint));
    let authority = rest.split('/').next().unwrap_or_default();
    if authority.starts_with(':') {
        format!("localhost{authority}")
    } else if authority.ends_with(']') || !authority.contains(':') {
        format!("{authority}:{}", if scheme == "https" { 443 } else { 80 })
    } else {
        authority.to_owned()
    }
}

/// Returns the endpoints from DNS discovery if it finds any, otherwise those of `--endpoints`.
fn endpoints(invocation: &Invocation) -> Result<Vec<String>, Failure> {
    let domain = invocation.text("discovery-srv");
    let mut found = Vec::new();
    if !domain.is_empty() {
        let name = invocation.text("discovery-srv-name");
        found = client_endpoints(&domain, &name).map_err(Failure::error)?;
    }
    if !invocation.flag("insecure-discovery") {
        found.retain(|endpoint| {
            let is_plaintext = endpoint.starts_with("http://");
            if is_plaintext {
                let endpoint = go::quote(endpoint.as_bytes());
                err_line!("ignoring discovered insecure endpoint {endpoint}");
            }
            !is_plaintext
        });
    }
    if found.is_empty() {
        let given = invocation.list("endpoints");
        found = given.iter().map(|given| endpoint(given)).collect();
    }
    Ok(found)
}

/// An endpoint as a user has written it. As in etcdctl, a user and a password in a URL mean nothing. They are
/// dropped here, so that no message shows them.
fn endpoint(given: &str) -> String {
    match given.trim().split_once("://") {
        Some((scheme, rest)) => {
            let scheme = scheme.to_ascii_lowercase();
            let address = rest.rsplit_once('@').filter(|_| scheme.starts_with("http"));
            format!("{scheme}://{}", address.map_or(rest, |(_, address)| address))
        }
        None => given.trim().to_owned(),
    }
}

fn tls(invocation: &Invocation) -> Result<Option<Tls>, Failure> {
    for name in ["cert", "key", "cacert"] {
        if invocation.is_given(name) && invocation.text(name).is_empty() {
            let message = format!("empty string is passed to --{name} option");
            return Err(Failure::arguments(message));
        }
    }
    // With secure discovery, the server's certificate must be valid for the domain.
    let verifies_domain = !invocation.flag("insecure-discovery");
    let server_name =
        if verifies_domain { invocation.text("discovery-srv") } else { String::new() };
    let flags = ClientTls {
        cert: invocation.text("cert"),
        key: invocation.text("key"),
        cacert: invocation.text("cacert"),
        server_name,
        skip_verify: invocation.flag("insecure-skip-tls-verify"),
        insecure_transport: invocation.flag("insecure-transport"),
    };
    Tls::read(&flags).map_err(Failure::from)
}

fn credentials(invocation: &Invocation) -> Result<Option<Credentials>, Failure> {
    let user = invocation.text("user");
    let token = invocation.text("auth-jwt-token");
    if !token.is_empty() {
        return Ok(Some(Credentials::Token(token.into())));
    }
    password_of(&user, &invocation.text("password"), "Password: ")
}

/// Builds credentials from `name:password`, or from a name and a password. Prompts if the password
/// is missing.
pub fn password_of(
    user: &str,
    password: &str,
    prompt: &str,
) -> Result<Option<Credentials>, Failure> {
    if user.is_empty() {
        return Ok(None);
    }
    let (user, password) = match (password, user.split_once(':')) {
        ("", Some((user, password))) => (user.to_owned(), password.to_owned()),
        ("", None) => (user.to_owned(), password::prompt(prompt)?),
        (password, _) => (user.to_owned(), password.to_owned()),
    };
    Ok(Some(Credentials::Password { user, password: password.into() }))
}

/// Prints each global flag as its environment variable, for `--debug`.
fn show_flags(invocation: &Invocation) {
    let mut flags: Vec<&str> = invocation.inherited().map(|flag| flag.name).collect();
    flags.sort_unstable();
    for flag in flags {
        let value = invocation.shown(flag);
        let shown = match (flag, value.split_once(':')) {
            ("user", Some((name, _))) => format!("{name}:{HIDDEN}"),
            ("password" | "auth-jwt-token", _) if !value.is_empty() => HIDDEN.to_owned(),
            ("endpoints", _) => {
                format!(
                    "[{}]",
                    Vec::from_iter(invocation.list(flag).iter().map(|it| endpoint(it))).join(",")
                )
            }
            _ => value,
        };
        err_line!("{}={shown}", variable(flag));
    }
}

/// The environment variable that sets a global flag.
pub fn variable(flag: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", flag.to_uppercase().replace('-', "_"))
}

/// Applies `ETCDCTL_…` variables. Setting both a flag and its variable is an error.
fn read_environment(invocation: &mut Invocation) -> Result<(), Failure> {
    let flags: Vec<_> = invocation.inherited().collect();
    let mut known: Vec<String> = COMMAND_VARIABLES.iter().map(|name| (*name).to_owned()).collect();
    for flag in flags {
        let name = variable(flag.name);
        let Some(text) = std::env::var_os(&name) else { continue };
        // The default in its place could be another cluster's endpoint.
        let text = text
            .into_string()
            .map_err(|_| Failure::arguments(format!("{name} is not valid UTF-8")))?;
        if invocation.is_given(flag.name) {
            logging::log("fatal", CONFLICT, &[("environment-variable", &name)]);
            return Err(Failure::silent(failure::ERROR));
        }
        // Like etcdctl, ignore values that do not parse.
        if let Ok(value) = Value::parse(flag.kind, &text)
            && !text.is_empty()
        {
            invocation.set(flag.name, value);
        }
        known.push(name);
    }
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if name.starts_with(VARIABLE_PREFIX) && !known.contains(&name) {
            // Without its value, because it may be a misspelt variable for the password.
            let fields = [("environment-variable", name.as_str())];
            logging::log("warn", "unrecognized environment variable", &fields);
        }
    }
    Ok(())
}

const CONFLICT: &str = "conflicting environment variable is shadowed by corresponding command-line flag \
                        (either unset environment variable or disable flag))";
