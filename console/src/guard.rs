//! Keeps other sites from using the console through a user's browser.
//!
//! A page from any site can make the browser connect to a loopback address, and the browser
//! presents its client certificate automatically. These checks therefore apply whatever `--cors`
//! and `--host-whitelist` allow elsewhere. No response has CORS headers.

use std::net::IpAddr;

use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HOST, ORIGIN, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::error::Error;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";
/// The paths that a link on another site may open.
const PAGES: [&str; 3] = ["/ui", "/ui/", "/ui/index.html"];

/// Checks a request. `host_names` are accepted without TLS, in addition to IP addresses and
/// `localhost`.
pub(crate) fn check(head: &Parts, is_secure: bool, host_names: &[String]) -> Result<(), Error> {
    let header = |name: &str| head.headers.get(name).map(|it| it.to_str().unwrap_or_default());
    let authority = authority(head);
    // DNS rebinding cannot defeat TLS.
    if !is_secure && let Some(host) = unknown_host(authority, host_names) {
        return Err(Error::UnknownHost(host));
    }
    let site = header("sec-fetch-site");
    let has_valid_origin = match header(ORIGIN.as_str()) {
        Some(origin) => is_own_origin(origin, authority, is_secure),
        // A browser names the origin of every POST. Other clients send neither header.
        None => head.method.is_safe() || site.is_none(),
    };
    let opens_page = head.method.is_safe()
        && PAGES.contains(&head.uri.path())
        && header("sec-fetch-mode") == Some("navigate")
        && header("sec-fetch-dest") == Some("document");
    if has_valid_origin && (matches!(site, None | Some("same-origin")) || opens_page) {
        Ok(())
    } else {
        Err(Error::OtherOrigin)
    }
}

/// The host and port that a request is addressed to.
pub fn authority(head: &Parts) -> &str {
    let host = || head.headers.get(HOST)?.to_str().ok();
    head.uri.authority().map(Authority::as_str).or_else(host).unwrap_or_default()
}

/// The host of `authority`, if it is a name whose DNS records someone else may control.
pub fn unknown_host(authority: &str, host_names: &[String]) -> Option<String> {
    let parsed = if authority.contains('@') { None } else { authority.parse::<Authority>().ok() };
    let host = parsed.as_ref().map_or(authority, |it| it.host().trim_matches(['[', ']']));
    let mut names = host_names.iter().map(String::as_str).chain(["localhost"]);
    let is_known = host.parse::<IpAddr>().is_ok() || names.any(|it| it.eq_ignore_ascii_case(host));
    (parsed.is_none() || !is_known).then(|| host.to_owned())
}

/// Whether a page of `origin` has come from the server at `authority`.
pub fn is_own_origin(origin: &str, authority: &str, is_secure: bool) -> bool {
    let Some((scheme, host)) = origin.split_once("://") else { return false };
    // A proxy may terminate TLS, but a page that was loaded without TLS must not use a connection
    // that has it.
    (scheme == "https" || scheme == "http" && !is_secure) && host.eq_ignore_ascii_case(authority)
}

/// Adds the headers that every response has.
pub(crate) fn add_headers(headers: &mut HeaderMap) {
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // With `no-referrer`, the origin of a form would be `null`.
        (REFERRER_POLICY, "same-origin"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
}
