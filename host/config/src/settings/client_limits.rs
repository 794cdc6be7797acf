//! `--client-limits`: the weights and rate limits of users and roles.

use std::ops::RangeInclusive;

use super::error::ConfigError;

/// The weight of a client that has no other, as for a control group.
pub const DEFAULT_WEIGHT: u32 = 100;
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
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientSetting {
    /// Relative to [`DEFAULT_WEIGHT`].
    Weight(u32),
    /// Requests per second on one member.
    Rate(u32),
}

/// Parses `user:NAME:weight=N,role:NAME:rate=N,…`. A name may contain colons.
pub(super) fn parse(text: &str) -> Result<Vec<ClientLimit>, ConfigError> {
    let mut limits: Vec<ClientLimit> = Vec::new();
    for item in text.split(',').filter(|item| !item.is_empty()) {
        let invalid = |reason| ConfigError::ClientLimit { item: item.to_owned(), reason };
        let limit = parse_item(item).map_err(invalid)?;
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

fn parse_item(item: &str) -> Result<ClientLimit, &'static str> {
    const FORM: &str = "write user:NAME or role:NAME, followed by :weight=N or :rate=N";
    let (subject, setting) = item.rsplit_once(':').ok_or(FORM)?;
    let subject = match subject.split_once(':').filter(|(_, name)| !name.is_empty()) {
        Some(("user", name)) => Subject::User(name.to_owned()),
        Some(("role", name)) => Subject::Role(name.to_owned()),
        _ => return Err(FORM),
    };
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
    fn invalid_items_say_what_to_write() {
        for (text, advice) in [
            ("alice", "write user:NAME"),
            ("alice:rate=1", "write user:NAME"),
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
