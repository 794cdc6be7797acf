//! The configured quotas.

use std::collections::BTreeMap;

use common::config::{Scalar, Size, check_no_null_prefix, check_unique, keyword, parse, scalar};
use common::kubernetes::Format;
use common::pack;
use serde::{Deserialize, Serialize};

use crate::kubernetes;

const QUOTAS: usize = 100;
const PREFIX_BYTES: usize = 1_024;
/// The highest `segment`. Its sum with `Per::Segment` is one byte of an ID.
const SEGMENTS: u32 = 100;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    quotas: Vec<Quota>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Quota {
    pub prefix: String,
    #[serde(default, deserialize_with = "scalar")]
    pub per: Per,
    /// For `Per::Segment`: its position after the prefix, from 1.
    #[serde(default, deserialize_with = "scalar")]
    pub segment: Option<u32>,
    format: Option<Format>,
    #[serde(default, deserialize_with = "scalar")]
    max_keys: Option<u64>,
    max_bytes: Option<Size>,
    #[serde(default)]
    overrides: BTreeMap<String, Limits>,
    /// Identifies what is counted, so a change of limits keeps the counts. No ID starts with
    /// another.
    #[serde(skip)]
    pub id: Vec<u8>,
}

/// How the keys under a prefix are divided into accounts, each of which has the limits.
#[derive(Clone, Copy, Default, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Per {
    // The numbers are part of stored rows.
    #[default]
    Prefix = 0,
    Child = 1,
    User = 2,
    Namespace = 3,
    Segment = 128,
}

impl Scalar for Per {
    const EXPECTED: &'static str = "`prefix`, `child`, `segment`, `namespace` or `user`";

    fn parse(text: &str) -> Result<Self, Option<&'static str>> {
        keyword(
            text,
            &[
                ("prefix", Per::Prefix),
                ("child", Per::Child),
                ("segment", Per::Segment),
                ("namespace", Per::Namespace),
                ("user", Per::User),
            ],
        )
    }
}

#[derive(Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    #[serde(default, deserialize_with = "scalar")]
    pub max_keys: Option<u64>,
    pub max_bytes: Option<Size>,
}

pub fn read(config: &[u8]) -> Result<Vec<Quota>, String> {
    let File { mut quotas } = parse(config)?;
    check_no_null_prefix(config, quotas.iter().map(|quota| &quota.prefix))?;
    if quotas.is_empty() {
        return Err("there are no quotas: pass --config with a file such as \
                    `quotas: [{prefix: /teams/, max_keys: 1000}]`"
            .to_owned());
    }
    if quotas.len() > QUOTAS {
        return Err(format!("quotas: there may be at most {QUOTAS}; try `per: child`"));
    }
    for (at, quota) in quotas.iter_mut().enumerate() {
        if quota.prefix.len() > PREFIX_BYTES {
            return Err(format!("quotas[{at}].prefix: it has at most {PREFIX_BYTES} bytes"));
        }
        if quota.per == Per::Prefix && !quota.overrides.is_empty() {
            return Err(format!("quotas[{at}].overrides: they need a `per` other than `prefix`"));
        }
        if quota.max_keys.is_none() && quota.max_bytes.is_none() && quota.overrides.is_empty() {
            return Err(format!("quotas[{at}]: it limits nothing: give it max_keys or max_bytes"));
        }
        quota.check_grouping().map_err(|why| format!("quotas[{at}].{why}"))?;
        let length = pack([quota.prefix.len() as u64]);
        let grouping = quota.per as u8 + quota.segment.unwrap_or(0) as u8;
        quota.id = [&[grouping], &length[..], quota.prefix.as_bytes()].concat();
    }
    check_unique("quotas", &quotas, "`prefix` and `per`", |quota| quota.id.clone())?;
    Ok(quotas)
}

impl Quota {
    /// The error starts with the name of a field.
    fn check_grouping(&self) -> Result<(), String> {
        match (self.per, self.segment) {
            (Per::Segment, Some(1..=SEGMENTS))
            | (Per::Prefix | Per::Child | Per::User | Per::Namespace, None) => {}
            (Per::Segment, _) => {
                return Err(format!(
                    "segment: give its position after the prefix, 1 to {SEGMENTS}"
                ));
            }
            (_, Some(_)) => return Err("segment: it needs `per: segment`".to_owned()),
        }
        if self.per == Per::Namespace && !self.prefix.ends_with('/') {
            return Err(
                "prefix: `per: namespace` needs the API server's --etcd-prefix and a slash, \
                        such as /registry/"
                    .to_owned(),
            );
        }
        if self.per == Per::Namespace && self.format == Some(Format::Plain) {
            return Err("format: `per: namespace` implies `kubernetes`; omit it".to_owned());
        }
        Ok(())
    }

    pub fn is_kubernetes(&self) -> bool {
        self.per == Per::Namespace || self.format == Some(Format::Kubernetes)
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        key.starts_with(self.prefix.as_bytes())
    }

    /// The account of a covered key that `user` writes, or `None` if it is charged to nobody.
    pub fn account<'a>(&self, key: &'a [u8], user: Option<&'a [u8]>) -> Option<&'a [u8]> {
        let rest = &key[self.prefix.len()..];
        match self.per {
            Per::Prefix => Some(b""),
            Per::Child | Per::Segment => {
                rest.split(|byte| *byte == b'/').nth(self.segment.unwrap_or(1) as usize - 1)
            }
            Per::Namespace => kubernetes::namespace(rest),
            Per::User => user,
        }
    }

    pub fn limits(&self, account: &[u8]) -> Limits {
        let own = str::from_utf8(account).ok().and_then(|name| self.overrides.get(name));
        own.copied().unwrap_or(Limits { max_keys: self.max_keys, max_bytes: self.max_bytes })
    }
}
