//! The settings of the continuous archive, and its URL.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use super::duration::parse_duration;
use super::error::ConfigError;
use super::parse::{FlagValues, boolean, duration, text};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveConfig {
    pub url: ArchiveUrl,
    /// Whether credentials may come from the cloud's metadata service.
    pub instance_credentials: bool,
    /// Public keys. Empty only with `--archive-unencrypted`.
    pub recipients: Vec<String>,
    pub interval: Duration,
    pub base_interval: Duration,
    /// `None` keeps everything.
    pub retention: Option<Duration>,
}

impl ArchiveConfig {
    /// `None` if the archive is off.
    pub(super) fn read(given: &FlagValues) -> Result<Option<ArchiveConfig>, ConfigError> {
        let recipients = text(given, "archive-recipient");
        let recipients = recipients.split([',', ' ', '\n']).filter(|key| !key.is_empty());
        let recipients = Vec::from_iter(recipients.map(str::to_owned));
        let is_unencrypted = boolean(given, "archive-unencrypted");
        let url = match text(given, "archive-url").as_str() {
            // The operator would believe that there is an archive.
            "" if !recipients.is_empty() => {
                return Err(ConfigError::NoArchive("archive-recipient"));
            }
            "" if is_unencrypted => return Err(ConfigError::NoArchive("archive-unencrypted")),
            "" => return Ok(None),
            url => url.parse()?,
        };
        if recipients.is_empty() != is_unencrypted {
            return Err(ConfigError::ArchiveEncryption);
        }
        if recipients.iter().any(|key| key.to_ascii_uppercase().starts_with("AGE-SECRET-KEY")) {
            return Err(ConfigError::ArchivePrivateKey);
        }
        let positive = |flag| match duration(given, flag) {
            Duration::ZERO => Err(ConfigError::Zero(flag)),
            positive => Ok(positive),
        };
        let retention = text(given, "archive-retention");
        let nanoseconds = parse_duration(&retention).ok().and_then(|it| u64::try_from(it).ok());
        let retention =
            Duration::from_nanos(nanoseconds.ok_or(ConfigError::ArchiveRetention(retention))?);
        Ok(Some(ArchiveConfig {
            url,
            instance_credentials: boolean(given, "archive-instance-credentials"),
            recipients,
            interval: positive("archive-interval")?,
            base_interval: positive("archive-base-interval")?,
            retention: Some(retention).filter(|retention| !retention.is_zero()),
        }))
    }
}

/// Where an archive is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ArchiveUrl {
    Directory(PathBuf),
    /// The prefix has no slash at either end.
    S3 {
        bucket: String,
        prefix: String,
    },
}

/// The messages never quote the URL, which may contain a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveUrlError {
    #[error("the URL must be file:///DIRECTORY, s3://BUCKET/PREFIX or the path of a directory")]
    Scheme,
    #[error("a file URL needs three slashes and an absolute path, as in file:///var/archive")]
    RelativeFile,
    #[error(
        "an S3 URL has only a bucket and a prefix, as in s3://backups/production; set the server \
         with AWS_ENDPOINT_URL, and credentials with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    )]
    Bucket,
}

impl ArchiveUrl {
    /// The same place, from any working directory.
    pub fn absolute(&self) -> Self {
        match self {
            Self::Directory(path) => {
                Self::Directory(std::path::absolute(path).unwrap_or_else(|_| path.clone()))
            }
            Self::S3 { .. } => self.clone(),
        }
    }

    /// A warning for a path that could have been meant as a bucket.
    pub fn doubt(&self) -> Option<String> {
        let Self::Directory(path) = self else { return None };
        if path.is_absolute() || path.starts_with(".") || path.starts_with("..") {
            return None;
        }
        let absolute = self.absolute();
        Some(format!("{self} is read as the local directory {absolute}; a bucket is s3://{self}"))
    }
}

impl FromStr for ArchiveUrl {
    type Err = ArchiveUrlError;

    fn from_str(url: &str) -> Result<Self, ArchiveUrlError> {
        let Some((scheme, rest)) = url.split_once(":/") else {
            let lower = url.to_ascii_lowercase();
            let is_mistyped = |scheme| {
                let rest = lower.strip_prefix(scheme).unwrap_or_default();
                [":", ";/", "//"].iter().any(|separator| rest.starts_with(separator))
            };
            if url.is_empty() || ["file", "s3", "s3a", "gs", "https"].into_iter().any(is_mistyped) {
                return Err(ArchiveUrlError::Scheme);
            }
            return Ok(Self::Directory(url.into()));
        };
        match (scheme.to_ascii_lowercase().as_str(), rest.strip_prefix('/')) {
            ("file", Some(path)) if path.starts_with('/') => Ok(Self::Directory(path.into())),
            ("file", _) => Err(ArchiveUrlError::RelativeFile),
            ("s3", Some(rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_name = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
                if bucket.is_empty() || !bucket.chars().all(is_name) || prefix.contains('?') {
                    return Err(ArchiveUrlError::Bucket);
                }
                Ok(Self::S3 { bucket: bucket.into(), prefix: prefix.trim_matches('/').into() })
            }
            _ => Err(ArchiveUrlError::Scheme),
        }
    }
}

impl fmt::Display for ArchiveUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) if path.is_absolute() => write!(f, "file://{}", path.display()),
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Invocation};

    fn read(flags: &str) -> Result<Option<ArchiveConfig>, ConfigError> {
        let flags = flags.split_whitespace().map(|flag| format!("--archive-{flag}").into());
        match Config::from_args_and_environment(flags, [])? {
            Invocation::Serve(config) => Ok(config.archive),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn urls_are_read_as_people_type_them() {
        let shown = |url: &str| url.parse::<ArchiveUrl>().map(|url| url.to_string());
        for (url, expected) in [
            ("file:///var/archive", Ok("file:///var/archive")),
            ("/var/archive", Ok("file:///var/archive")),
            ("../archive", Ok("../archive")),
            ("S3://backups/a/b/", Ok("s3://backups/a/b")),
            ("s3://backups", Ok("s3://backups/")),
            ("file://archive", Err(ArchiveUrlError::RelativeFile)),
            ("s3://key:secret@backups/a", Err(ArchiveUrlError::Bucket)),
            ("s3://backups/a?region=b", Err(ArchiveUrlError::Bucket)),
            ("s3:/backups", Err(ArchiveUrlError::Scheme)),
            ("s3//backups/a", Err(ArchiveUrlError::Scheme)),
            ("S3;//backups/a", Err(ArchiveUrlError::Scheme)),
            ("https://backups.example", Err(ArchiveUrlError::Scheme)),
            ("", Err(ArchiveUrlError::Scheme)),
        ] {
            assert_eq!(shown(url), expected.map(str::to_owned), "{url}");
        }
    }

    #[test]
    fn only_a_path_that_looks_like_a_bucket_is_doubted() {
        let is_doubted = |url: &str| url.parse::<ArchiveUrl>().unwrap().doubt().is_some();
        assert!(is_doubted("backups/production"));
        assert!(
            !["./backups", "../backups", "/backups", "s3://backups"].into_iter().any(is_doubted)
        );
    }

    #[test]
    fn encryption_must_be_chosen() {
        assert_eq!(read(""), Ok(None));
        for (flags, error) in [
            ("url=/a", ConfigError::ArchiveEncryption),
            ("url=/a unencrypted recipient=age1a", ConfigError::ArchiveEncryption),
            ("url=/a recipient=AGE-SECRET-KEY-1A", ConfigError::ArchivePrivateKey),
            ("recipient=age1a", ConfigError::NoArchive("archive-recipient")),
            ("url=/a unencrypted interval=0", ConfigError::Zero("archive-interval")),
        ] {
            assert_eq!(read(flags), Err(error), "{flags}");
        }
        assert_eq!(read("url=/a recipient=age1a,age1b,").unwrap().unwrap().recipients.len(), 2);
    }

    #[test]
    fn retention_is_in_days_or_a_duration() {
        let hours = |text: &str| {
            let config = read(&format!("url=/a unencrypted retention={text}")).ok()??;
            Some(config.retention.map(|retention| retention.as_secs() / 3_600))
        };
        assert_eq!(["7d", "1d12h", "0"].map(hours), [Some(168), Some(36), None].map(Some));
        assert_eq!(["7", "-1h", "1w", "1M"].map(hours), [None; 4]);
    }
}
