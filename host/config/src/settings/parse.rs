//! Parses the command line and the environment, using the flag table.
//!
//! The syntax is that of Go's `flag` package, because scripts that start etcd use all of it: one
//! dash or two, `-f v` and `-f=v`, booleans without a value, and the last of repeated flags wins
//! (except `--feature-gates`, which accumulates). clap supports neither long flags with one dash
//! nor this treatment of booleans, hence the custom parser.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::error::ConfigError;
use super::flags::{self, Effect, Flag};
use super::secret::{HIDDEN, SECRET_FLAGS};
use super::url::Url;
use super::value::{Kind, Value};

/// The explicitly set values, by flag name.
#[derive(Clone)]
pub(super) struct FlagValues {
    values: BTreeMap<&'static str, Value>,
    from_file: bool,
    /// Instar's own flags that were given beside a file. `beside_file` adds them to `values`.
    pub(super) beside_file: BTreeMap<&'static str, Value>,
}

/// A message about the configuration, to be logged once logging is set up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// A variable that set a flag.
    Used { variable: String, value: String },
    /// An `ETCD_` variable that matches no flag.
    Unrecognized { variable: String },
    /// A flag that was set, but has no effect.
    WithoutEffect { flag: &'static str, reason: &'static str },
    /// A flag of an older etcd. `is_overridden` if its successor is set too.
    Deprecated { flag: &'static str, successor: String, is_overridden: bool },
    /// The source address that `SetMemberLocalAddr` chose. `None` if no peer URL has a suitable
    /// one.
    LocalAddress { address: Option<IpAddr> },
    /// Suites in `--cipher-suites` that etcd has and Instar lacks, separated by commas.
    SkippedCipherSuites { suites: String },
    /// An obsolete etcd 2 flag.
    Ignored { flag: String },
    /// A configuration file replaces etcd's flags and their variables.
    File { path: String },
    /// A reason to refuse a member without data. A member with data starts, and `doctor` fails.
    Unsafe { problem: String },
    /// A configuration file without any key.
    EmptyFile,
    /// A syntax error after the file's first YAML document, which is all that etcd reads.
    IgnoredSyntaxError { reason: String },
    /// A key in the file that matches no flag.
    UnknownKey { key: String },
    /// A key in the file that takes effect, although etcd ignores it in that place.
    StrayKey { key: String, advice: &'static str },
    /// A ceiling above what Instar supports.
    Lowered { flag: &'static str, given: u64, taken: u32 },
    /// A URL without TLS, although its side (`client` or `peer`) has a certificate.
    Insecure { side: &'static str, url: String },
    /// A URL without TLS, although `flag` allows only certain certificates on its side.
    Unprotected { flag: String, url: String },
    /// An unknown option of `--auth-token=jwt`.
    JwtOption { name: String },
    /// An invalid bcrypt cost, and the cost used instead.
    BcryptCost { given: u64, taken: u32 },
}

/// Variables that etcd or its images read for other purposes.
const TOLERATED: [&str; 3] = ["ETCD_VERIFY", "ETCD_UNSUPPORTED_ARCH", "ETCD_VERSION"];

/// etcd subcommands that Instar does not have.
const PROXIES: [&str; 2] = ["gateway", "grpc-proxy"];

impl FlagValues {
    /// Creates an empty set for a configuration file to fill.
    pub(super) fn from_file() -> FlagValues {
        FlagValues { values: BTreeMap::new(), from_file: true, beside_file: BTreeMap::new() }
    }

    pub(super) fn is_from_file(&self) -> bool {
        self.from_file
    }

    pub(super) fn set(&mut self, flag: &'static Flag, value: Value) {
        self.values.insert(flag.name, value);
    }

    pub(super) fn replace(&mut self, name: &'static str, value: Value) {
        self.values.insert(name, value);
    }

    /// Sets a flag unless it is set already. Returns whether it did.
    pub(super) fn set_if_unset(&mut self, name: &'static str, value: Value) -> bool {
        let is_unset = !self.is_set(name);
        self.values.entry(name).or_insert(value);
        is_unset
    }

    /// Appends valid pairs to `--feature-gates`.
    pub(super) fn add_gates(&mut self, pairs: &str) {
        let gates = format!("{},{pairs}", text(self, "feature-gates"));
        self.values.insert("feature-gates", Value::Text(gates));
    }

    /// The flag's value or default. `None` if it has neither.
    pub(super) fn value(&self, name: &str) -> Option<Value> {
        if let Some(value) = self.values.get(name) {
            return Some(value.clone());
        }
        let flag = flags::find(name)?;
        if flag.default.is_empty() { None } else { flag.parse(flag.default).ok() }
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// The flags that are set.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.values.keys().copied()
    }

    /// Returns a notice for each flag that was set but has no effect.
    pub(super) fn without_effect(&self) -> impl Iterator<Item = Notice> {
        let given = self.values.keys().filter_map(|name| flags::find(name));
        given.filter_map(|flag| match flag.effect {
            Effect::Supported | Effect::Renamed(_) | Effect::Gate(_) => None,
            Effect::None(reason) | Effect::OnlyDefault(reason) => {
                Some(Notice::WithoutEffect { flag: flag.name, reason })
            }
        })
    }
}

/// Parses the arguments, without the program name.
///
/// # Errors
/// The first invalid argument.
pub(super) fn arguments(
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<(FlagValues, Vec<Notice>), ConfigError> {
    let mut given = FlagValues { from_file: false, ..FlagValues::from_file() };
    let mut notices = Vec::new();
    let mut rest = arguments.into_iter();
    while let Some(argument) = rest.next() {
        let argument = into_text(argument)?;
        let Some((name, inline)) = split(&argument)? else {
            // Anything after a lone "--" is positional too.
            let positional = if argument == "--" { rest.next() } else { Some(argument.into()) };
            match positional.map(into_text).transpose()? {
                Some(word) if PROXIES.contains(&word.as_str()) => {
                    return Err(ConfigError::NoProxy(word));
                }
                Some(word) => return Err(ConfigError::NotAFlag(word)),
                None => break,
            }
        };
        let name = if name == "h" { "help" } else { name };
        if flags::is_ignored(name) {
            notices.push(Notice::Ignored { flag: name.to_owned() });
            continue;
        }
        let flag = flags::find(name).ok_or_else(|| ConfigError::Unknown(name.to_owned()))?;
        let text = match inline {
            Some(text) => text.to_owned(),
            None if flag.kind == Kind::Boolean => "true".to_owned(),
            None => match rest.next() {
                Some(text) => into_text(text)?,
                None => return Err(ConfigError::NoValue(flag.name)),
            },
        };
        let value = parse(flag, &text)?;
        match flag.kind {
            Kind::FeatureGates => given.add_gates(&text),
            _ => given.set(flag, value),
        }
    }
    Ok((given, notices))
}

fn parse(flag: &'static Flag, text: &str) -> Result<Value, ConfigError> {
    flag.parse(text).map_err(|reason| match flag.kind {
        Kind::Boolean => ConfigError::Boolean { flag: flag.name, text: text.to_owned() },
        _ => ConfigError::Value {
            flag: flag.name,
            text: text.to_owned(),
            reason: reason.to_string(),
        },
    })
}

/// Splits `-name`, `--name` or `--name=value`. Returns `None` if the argument is not a flag.
fn split(argument: &str) -> Result<Option<(&str, Option<&str>)>, ConfigError> {
    let Some(rest) = argument.strip_prefix('-') else { return Ok(None) };
    let rest = rest.strip_prefix('-').unwrap_or(rest);
    if rest.is_empty() {
        return Ok(None);
    }
    if rest.starts_with(['-', '=']) {
        return Err(ConfigError::Syntax(argument.to_owned()));
    }
    Ok(Some(match rest.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (rest, None),
    }))
}

fn into_text(argument: OsString) -> Result<String, ConfigError> {
    argument
        .into_string()
        .map_err(|argument| ConfigError::NotUnicode(argument.display().to_string()))
}

/// Adds the values of environment variables. Empty variables count as unset.
///
/// # Errors
/// A variable has an invalid value, or its flag is set too.
pub(super) fn environment(
    given: &mut FlagValues,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Vec<Notice>, ConfigError> {
    let variables: BTreeMap<String, OsString> = environment
        .into_iter()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
        .filter(|(name, _)| name.starts_with("ETCD_"))
        .collect();
    let mut notices = Vec::new();
    let mut from_environment = Vec::new();
    for (variable, value) in variables {
        let name = variable.replace("FINALIZE", "FINALISE");
        let flag = flags::all().find(|flag| flag.environment_variable() == name);
        // etcd has not read ETCD_DEBUG since 3.5, so a script may use it for something else.
        let is_foreign = |flag: &&Flag| {
            flag.name == "debug" && value.to_str().is_none_or(|text| flag.parse(text).is_err())
        };
        let flag = flag.filter(|flag| !is_foreign(flag));
        match flag {
            Some(flag) if given.is_set(flag.name) => {
                return Err(ConfigError::Conflict { variable });
            }
            _ if value.is_empty() || TOLERATED.contains(&variable.as_str()) => {}
            Some(flag) => {
                let value = into_text(value)?;
                let parsed = flag.parse(&value).map_err(|reason| ConfigError::Variable {
                    variable: variable.clone(),
                    text: value.clone(),
                    reason: reason.to_string(),
                })?;
                from_environment.push((flag.name, parsed));
                let is_secret = SECRET_FLAGS.contains(&flag.name);
                let value = if is_secret { HIDDEN.to_owned() } else { value };
                notices.push(Notice::Used { variable, value });
            }
            None => notices.push(Notice::Unrecognized { variable }),
        }
    }
    given.values.extend(from_environment);
    Ok(notices)
}

// Typed accessors. The flag table fixes each flag's type, so the fallback arms are reached only for
// flags without a default.

pub(super) fn text(given: &FlagValues, flag: &str) -> String {
    match given.value(flag) {
        Some(Value::Text(text)) => text,
        _ => String::new(),
    }
}

/// Returns `None` if the flag is empty.
pub(super) fn path(given: &FlagValues, flag: &str) -> Option<PathBuf> {
    Some(text(given, flag)).filter(|path| !path.is_empty()).map(PathBuf::from)
}

pub(super) fn boolean(given: &FlagValues, flag: &str) -> bool {
    given.value(flag) == Some(Value::Boolean(true))
}

pub(super) fn unsigned(given: &FlagValues, flag: &str) -> u64 {
    match given.value(flag) {
        Some(Value::Unsigned(number)) => number,
        _ => 0,
    }
}

/// A greater value counts as the greatest.
pub(super) fn unsigned32(given: &FlagValues, flag: &str) -> u32 {
    u32::try_from(unsigned(given, flag)).unwrap_or(u32::MAX)
}

pub(super) fn signed(given: &FlagValues, flag: &str) -> i64 {
    match given.value(flag) {
        Some(Value::Signed(number)) => number,
        _ => 0,
    }
}

pub(super) fn duration(given: &FlagValues, flag: &str) -> Duration {
    match given.value(flag) {
        Some(Value::Duration(duration)) => duration,
        _ => Duration::ZERO,
    }
}

pub(super) fn urls(given: &FlagValues, flag: &str) -> Vec<Url> {
    match given.value(flag) {
        Some(Value::Urls(urls)) => urls,
        _ => Vec::new(),
    }
}
