//! The settings of an S3 bucket, and the listing of its top level.

use std::time::Duration;

use futures_util::future::try_join_all;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{ClientConfigKey, RetryConfig};

use crate::object::is_archive_directory;
use crate::store::StoreError;

/// AWS's variable for servers that reject checksums. Its value is then `when_required`.
const CHECKSUM_VARIABLE: &str = "AWS_REQUEST_CHECKSUM_CALCULATION";

/// In place of no limit on a request's total time, which the builder's keys cannot express.
const NO_TIMEOUT: &str = "365days";

/// With `silence`, a request times out only if no byte arrives for that long.
pub fn open(
    bucket: &str,
    instance_credentials: bool,
    retry: RetryConfig,
    silence: Option<Duration>,
) -> Result<AmazonS3, StoreError> {
    let mut builder = AmazonS3Builder::from_env();
    if !instance_credentials && !has_credentials(&builder) {
        return Err(StoreError::NoCredentials);
    }
    // A bucket with Object Lock rejects an upload without a checksum.
    let is_off =
        std::env::var(CHECKSUM_VARIABLE).is_ok_and(|it| it.eq_ignore_ascii_case("when_required"));
    if !is_off && builder.get_config_value(&Key::Checksum).is_none() {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    if let Some(silence) = silence {
        let silence = format!("{}ms", silence.as_millis());
        for (variable, key, value) in [
            ("AWS_TIMEOUT", ClientConfigKey::Timeout, NO_TIMEOUT),
            // It includes the lookup, for which the default of 5 s can be too short.
            ("AWS_CONNECT_TIMEOUT", ClientConfigKey::ConnectTimeout, &silence),
            ("AWS_READ_TIMEOUT", ClientConfigKey::ReadTimeout, &silence),
        ] {
            if std::env::var_os(variable).is_none() {
                builder = builder.with_config(Key::Client(key), value);
            }
        }
    }
    instar_net::tls::install_default_provider();
    Ok(builder.with_bucket_name(bucket).with_retry(retry).build()?)
}

/// Whether the builder has credentials that need no metadata service. With a key ID alone, it fails.
fn has_credentials(builder: &AmazonS3Builder) -> bool {
    let has = |key| builder.get_config_value(&key).is_some_and(|value| !value.is_empty());
    has(Key::AccessKeyId) || has(Key::WebIdentityTokenFile) && has(Key::RoleArn)
}

/// The clusters' directories. `object_store` fails a whole listing for one key that it cannot
/// represent, such as `a//b`, so only the names that begin with a hex digit are requested.
pub async fn clusters(bucket: &AmazonS3, root: &Path) -> Result<Vec<String>, StoreError> {
    let separator = if root.as_ref().is_empty() { "" } else { "/" };
    let prefixes = (0..16).map(|digit| format!("{root}{separator}{digit:x}"));
    let found = try_join_all(prefixes.map(|prefix| directories(bucket, prefix))).await?;
    Ok(found.into_iter().flatten().filter(|name| is_archive_directory(name)).collect())
}

async fn directories(bucket: &AmazonS3, prefix: String) -> Result<Vec<String>, StoreError> {
    let mut options = PaginatedListOptions { delimiter: Some("/".into()), ..Default::default() };
    let mut names = Vec::new();
    loop {
        let page = bucket.list_paginated(Some(&prefix), options.clone()).await?;
        let found = page.result.common_prefixes.iter().filter_map(Path::filename);
        names.extend(found.map(str::to_owned));
        // As in `object_store`'s own loop, which takes no partial name as a prefix, an empty token ends it.
        options.page_token = page.page_token.filter(|token| !token.is_empty());
        if options.page_token.is_none() {
            return Ok(names);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_and_web_identities_count_as_credentials() {
        let has = |keys: &[Key]| {
            let set = |builder: AmazonS3Builder, key: &Key| builder.with_config(*key, "set");
            has_credentials(&keys.iter().fold(AmazonS3Builder::new(), set))
        };
        assert!(has(&[Key::AccessKeyId, Key::SecretAccessKey]));
        assert!(has(&[Key::WebIdentityTokenFile, Key::RoleArn]));
        assert!(!has(&[]) && !has(&[Key::RoleArn, Key::Endpoint, Key::Token]));
        assert!(!has(&[Key::ContainerCredentialsRelativeUri]));
    }
}
