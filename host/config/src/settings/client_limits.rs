//! `--client-limits`: the weights and rate limits of clients and roles.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use super::error::ConfigError;

/// The weight of a client that has no other, as for a control group.
pub const DEFAULT_WEIGHT: u32 = 100;
/// How `instarctl top` marks the name in a certificate.
const CERTIFICATE: &str = "CN=";
const WEIGHTS: RangeInclusive<u32> = 1..=10_000;
const RATES: RangeInclusive<u32> = 1..=1_000_000;

/// One item of the flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientLimit {
    pub subject: Subject,
    pub setting: ClientSetting,
}

/// The clients that a limit applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    User(String),
    /// Each user that has the role, separately.
    Role(String),
    /// The name in the certificate of a client that is not a user.
    Certificate(String),
    /// A client that has neither a user nor a certificate. `None` for a Unix socket.
    Address(Option<IpAddr>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientSetting {
    /// Relative to [`DEFAULT_WEIGHT`].
    Weight(u32),
    /// Requests per second on one member.
    Rate(u32),
}

/// Parses `user:NAME:weight=N,role:NAME:rate=N,CLIENT:rate=N,…`, where a client is named as in
/// `instarctl top`. A name may contain colons.
pub(super) fn parse(text: &str) -> Result<Vec<ClientLimit>, ConfigError> {
    let mut limits: Vec<ClientLimit> = Vec::new();
    for item in items(text) {
        let invalid = |reason| ConfigError::ClientLimit { item: item.clone(), reason };
        let limit = parse_item(&item).map_err(invalid)?;
        let is_same = |other: &ClientLimit| {
            other.subject == limit.subject
                && std::mem::discriminant(&other.setting) == std::mem::discriminant(&limit.setting)
        };
        if limits.iter().any(is_same) {
            return Err(invalid("an earlier item sets the same value; remove one of them"));
        }
        limits.push(limit);
    }
    Ok(limits)
}

/// Splits at commas, except in a certificate's name, such as `CN=Doe, Jane`.
fn items(text: &str) -> Vec<String> {
    let mut items: Vec<String> = Vec::new();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        match items.last_mut() {
            Some(last) if last.starts_with(CERTIFICATE) && !has_setting(last) => {
                *last = format!("{last},{part}");
            }
            _ => items.push(part.to_owned()),
        }
    }
    items
}

fn has_setting(item: &str) -> bool {
    item.rsplit_once(':').is_some_and(|(_, setting)| setting.contains('='))
}

fn parse_subject(text: &str) -> Option<Subject> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Some(Subject::Address(Some(address.to_canonical())));
    }
    if let Some(name) = text.strip_prefix(CERTIFICATE) {
        return unescape(name).map(Subject::Certificate);
    }
    match text.split_once(':') {
        Some((_, "")) => None,
        Some(("user", name)) => Some(Subject::User(name.to_owned())),
        Some(("role", name)) => Some(Subject::Role(name.to_owned())),
        // More likely a mistyped `user:` than a name.
        Some(_) => None,
        None if text == "unix" => Some(Subject::Address(None)),
        None => unescape(text).map(Subject::User),
    }
}

/// Reverses `logging::printable`. `None` if the name is empty or has an invalid escape.
fn unescape(mut name: &str) -> Option<String> {
    let mut bytes = Vec::new();
    while let Some((plain, escaped)) = name.split_once('\\') {
        bytes.extend(plain.bytes());
        if let Some(rest) = escaped.strip_prefix('\\') {
            bytes.push(b'\\');
            name = rest;
        } else {
            let (digits, rest) = escaped.strip_prefix('x')?.split_at_checked(2)?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            name = rest;
        }
    }
    bytes.extend(name.bytes());
    String::from_utf8(bytes).ok().filter(|name| !name.is_empty())
}

fn parse_item(item: &str) -> Result<ClientLimit, &'static str> {
    const FORM: &str = "write user:NAME, role:NAME or a client as `instarctl top` names it, \
                        followed by :weight=N or :rate=N";
    let (subject, setting) = item.rsplit_once(':').ok_or(FORM)?;
    let subject = parse_subject(subject).ok_or(FORM)?;
    let within = |text: &str, range: RangeInclusive<u32>| {
        text.parse().ok().filter(|number| range.contains(number))
    };
    let setting = match setting.split_once('=') {
        Some(("weight", number)) => {
            ClientSetting::Weight(within(number, WEIGHTS).ok_or("write a weight from 1 to 10000")?)
        }
        Some(("rate", number)) => {
            ClientSetting::Rate(within(number, RATES).ok_or("write a rate from 1 to 1000000")?)
        }
        _ => return Err(FORM),
    };
    Ok(ClientLimit { subject, setting })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_name_users_and_roles() {
        let limit = |subject, setting| ClientLimit { subject, setting };
        let expected = vec![
            limit(Subject::User("system:api".into()), ClientSetting::Weight(400)),
            limit(Subject::Role("batch".into()), ClientSetting::Rate(50)),
            limit(Subject::Role("batch".into()), ClientSetting::Weight(1)),
        ];
        let text = "user:system:api:weight=400,role:batch:rate=50,role:batch:weight=1";
        assert_eq!(parse(text), Ok(expected));
        assert_eq!(parse(""), Ok(Vec::new()));
    }

    #[test]
    fn items_name_clients_as_top_does() {
        let address = |text: &str| Subject::Address(text.parse().ok());
        for (name, expected) in [
            ("alice", Subject::User("alice".into())),
            ("CN=system:api", Subject::Certificate("system:api".into())),
            ("CN=Doe, Jane", Subject::Certificate("Doe, Jane".into())),
            (r"CN=a\\b\x0a", Subject::Certificate("a\\b\n".into())),
            ("10.0.4.7", address("10.0.4.7")),
            ("::ffff:10.0.4.7", address("10.0.4.7")),
            ("fd00::1", address("fd00::1")),
            ("unix", Subject::Address(None)),
        ] {
            let limits = parse(&format!("{name}:rate=5,role:a:rate=1")).expect(name);
            assert_eq!((&limits[0].subject, limits.len()), (&expected, 2));
        }
    }

    #[test]
    fn invalid_items_say_what_to_write() {
        for (text, advice) in [
            ("alice", "write user:NAME"),
            (":rate=1", "write user:NAME"),
            ("CN=:rate=1", "write user:NAME"),
            (r"CN=a\x1:rate=1", "write user:NAME"),
            ("user::rate=1", "write user:NAME"),
            ("group:a:rate=1", "write user:NAME"),
            ("user:a:speed=1", "write user:NAME"),
            ("user:a:weight=0", "from 1 to 10000"),
            ("user:a:weight=10001", "from 1 to 10000"),
            ("user:a:rate=0", "from 1 to 1000000"),
            ("user:a:rate=1.5", "from 1 to 1000000"),
            ("user:a:rate=1,user:a:rate=2", "remove one"),
        ] {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains("--client-limits") && error.contains(advice), "{error}");
        }
    }
}
