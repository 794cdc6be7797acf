//! URLs in etcd's flag syntax: only a scheme, host and port, or the path of a unix socket.

use std::ffi::OsString;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;

/// A URL of a member: `http://host:port`, `unix://path`, or one of these with TLS, `https://` and
/// `unixs://`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// The original text with the scheme in lower case. IDs are derived from it.
    text: String,
    /// Without the brackets of an IPv6 address; empty for a unix socket.
    host: String,
    /// 0 for a unix socket.
    port: u16,
    is_socket: bool,
    /// Whether the scheme uses TLS.
    is_secure: bool,
}

/// Why a URL is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    Scheme(String),
    #[error("the URL of a unix socket is unix:// and a path: {0}")]
    UnixSocket(String),
    #[error("URL address does not have the form \"host:port\": {0}")]
    Address(String),
    #[error("URL must not contain a path: {0}")]
    Path(String),
    #[error("the port of a URL must be a number of at most 65535: {0}")]
    Port(String),
}

/// A host name that has no address, at least for now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to resolve {host} ({reason})")]
pub struct Unresolved {
    host: String,
    reason: String,
}

impl Url {
    /// Whether only processes on this host can reach it.
    pub fn is_loopback(&self) -> bool {
        let is_address = || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        self.is_socket || self.host == "localhost" || is_address()
    }

    /// # Errors
    /// The scheme, address or port is invalid, or there is a path.
    pub fn parse(text: &str) -> Result<Url, UrlError> {
        let text = text.trim();
        let owned = || text.to_owned();
        let (scheme, rest) = text.split_once(':').ok_or_else(|| UrlError::Scheme(owned()))?;
        let scheme = scheme.to_ascii_lowercase();
        let (is_socket, is_secure) = match scheme.as_str() {
            "http" => (false, false),
            "https" => (false, true),
            "unix" => (true, false),
            "unixs" => (true, true),
            _ => return Err(UrlError::Scheme(owned())),
        };
        if is_socket {
            if !rest.starts_with('/') || rest == "//" {
                return Err(UrlError::UnixSocket(owned()));
            }
            let text = format!("{scheme}:{rest}");
            return Ok(Url { text, host: String::new(), port: 0, is_socket, is_secure });
        }
        let rest = rest.strip_prefix("//").ok_or_else(|| UrlError::Address(owned()))?;
        let (address, tail) = match rest.find(['/', '?', '#']) {
            Some(end) => rest.split_at(end),
            None => (rest, ""),
        };
        let (host, port) = split_address(address).ok_or_else(|| UrlError::Address(owned()))?;
        if !tail.is_empty() {
            return Err(UrlError::Path(owned()));
        }
        let digits_only = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
        let port = if digits_only { port.parse().ok() } else { None };
        let port = port.ok_or_else(|| UrlError::Port(owned()))?;
        let text = format!("{scheme}://{address}");
        Ok(Url { text, host: host.replacen("%25", "%", 1), port, is_socket, is_secure })
    }

    /// Parses the URLs of a member, and skips invalid ones.
    pub fn parse_valid(texts: &[String]) -> Vec<Url> {
        texts.iter().filter_map(|text| Url::parse(text).ok()).collect()
    }

    /// Whether a connection needs a lookup.
    pub fn has_host_name(&self) -> bool {
        !self.is_socket && self.host.parse::<IpAddr>().is_err()
    }

    /// Whether the scheme uses TLS.
    pub fn is_secure(&self) -> bool {
        self.is_secure
    }

    /// The URL as it was written: `http://host:port`.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The host name or IP address, without brackets. May be empty.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// In a listen URL, 0 means any free port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The path, if this is a unix socket.
    pub fn socket_path(&self) -> Option<&Path> {
        let (_, rest) = self.text.split_once(':')?;
        if self.is_socket { Some(Path::new(rest.strip_prefix("//").unwrap_or(rest))) } else { None }
    }

    /// The address to listen on. Returns `None` unless the host is an IP address or `localhost`
    /// (127.0.0.1).
    pub fn bind_address(&self) -> Option<SocketAddr> {
        let address = match self.host.as_str() {
            "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
            host => host.parse().ok()?,
        };
        Some(SocketAddr::new(address, self.port))
    }

    /// Whether both have the same address and TLS setting, without a DNS lookup. `localhost` equals
    /// 127.0.0.1.
    pub fn same_place(&self, other: &Url) -> bool {
        let named = |url: &Url| match url.bind_address() {
            Some(address) => address.to_string(),
            None => url.text.to_ascii_lowercase(),
        };
        self.is_secure == other.is_secure && named(self) == named(other)
    }

    /// Whether two lists have the same places, in any order.
    pub fn same_places(some: &[Url], others: &[Url]) -> bool {
        are_same(some, others, Url::same_place)
    }

    /// Like `same_places`, but resolves the host names if the lists differ as text. Blocks on DNS.
    ///
    /// # Errors
    /// A name does not resolve.
    pub fn same_addresses(some: &[Url], others: &[Url]) -> Result<bool, Unresolved> {
        if Url::same_places(some, others) {
            return Ok(true);
        }
        let could_match = |one: &Url, other: &Url| {
            !one.is_socket && (one.port, one.is_secure) == (other.port, other.is_secure)
        };
        if !are_same(some, others, could_match) {
            return Ok(false);
        }
        let resolve = |url: &Url| match (url.host(), url.port).to_socket_addrs() {
            Ok(found) => Ok(Vec::from_iter(found.map(|address| (address, url.is_secure)))),
            Err(error) => Err(Unresolved { host: url.host.clone(), reason: error.to_string() }),
        };
        let resolve_all = |urls: &[Url]| urls.iter().map(resolve).collect::<Result<Vec<_>, _>>();
        let (some, others) = (resolve_all(some)?, resolve_all(others)?);
        Ok(are_same(&some, &others, |one, other| one.iter().any(|it| other.contains(it))))
    }
}

fn are_same<T>(some: &[T], others: &[T], is_same: impl Fn(&T, &T) -> bool) -> bool {
    let covers = |some: &[T], others: &[T]| {
        some.iter().all(|one| others.iter().any(|other| is_same(one, other)))
    };
    covers(some, others) && covers(others, some)
}

/// The path of a `file:` URL. Any other text is a path already.
pub(super) fn file_path(text: &str) -> PathBuf {
    let starts = ["file://localhost", "file://", "file:"];
    let mut paths = starts.iter().filter_map(|start| text.strip_prefix(start));
    match paths.find(|path| path.starts_with('/')) {
        Some(path) => OsString::from_vec(percent_decode_str(path).collect()).into(),
        None => text.into(),
    }
}

impl fmt::Display for Url {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

/// Host and port of `host:port`, `[address]:port` or `:port`.
fn split_address(address: &str) -> Option<(&str, &str)> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    if let Some(rest) = address.strip_prefix('[') {
        let (host, port) = rest.split_once("]:")?;
        // A link-local address has a zone, as in `[fe80::1%25eth0]`.
        let (ip, zone) = host.split_once("%25").unwrap_or((host, ""));
        let valid = ip.parse::<std::net::Ipv6Addr>().is_ok() && zone.bytes().all(plain);
        return valid.then_some((host, port));
    }
    let (host, port) = address.rsplit_once(':')?;
    host.bytes().all(plain).then_some((host, port))
}

/// Parses comma-separated URLs, then sorts and deduplicates them, as etcd does.
pub(super) fn parse_list(text: &str) -> Result<Vec<Url>, UrlError> {
    let mut urls = text.split(',').map(Url::parse).collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    urls.dedup();
    Ok(urls)
}

/// Origins for CORS: `*`, or URLs.
pub(super) fn check_origins(text: &str) -> Result<(), UrlError> {
    if text.is_empty() || text == "*" {
        return Ok(());
    }
    let check = |origin: &str| {
        // Unlike other URLs, an origin needs no port.
        Url::parse(origin).or_else(|error| Url::parse(&format!("{origin}:1")).map_err(|_| error))
    };
    text.split(',').try_for_each(|origin| check(origin).map(drop))
}

/// An origin as browsers send it: in lower case, and without the scheme's default port.
pub(super) fn origin_as_sent(origin: &str) -> String {
    let origin = origin.to_ascii_lowercase();
    let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
    origin.strip_suffix(default_port).unwrap_or(&origin).to_owned()
}

/// URLs separated by commas, for messages.
pub(super) fn join(urls: &[Url]) -> String {
    urls.iter().map(Url::as_str).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_urls_parse() {
        let url = Url::parse(" http://127.0.0.1:2379 ").unwrap();
        assert_eq!(
            (url.as_str(), url.host(), url.port()),
            ("http://127.0.0.1:2379", "127.0.0.1", 2379)
        );
        assert_eq!(url.bind_address(), Some("127.0.0.1:2379".parse().unwrap()));
        let url = Url::parse("HTTP://[::1]:0").unwrap();
        assert_eq!((url.as_str(), url.host()), ("http://[::1]:0", "::1"));
        assert_eq!(url.bind_address(), Some("[::1]:0".parse().unwrap()));
        assert_eq!(
            Url::parse("http://localhost:1").unwrap().bind_address(),
            "127.0.0.1:1".parse().ok()
        );
        assert_eq!(Url::parse("http://etcd-0:1").unwrap().bind_address(), None);
        assert_eq!(Url::parse("http://[fe80::1%25eth0]:1").unwrap().host(), "fe80::1%eth0");
        assert_eq!(Url::parse("http://:2380").unwrap().host(), "");
        let socket = Url::parse("unix://localhost:1").unwrap();
        assert_eq!(socket.socket_path(), Some(Path::new("localhost:1")));
        assert_eq!((socket.as_str(), socket.bind_address()), ("unix://localhost:1", None));
        assert_eq!(Url::parse("unix:/run/x").unwrap().socket_path(), Some(Path::new("/run/x")));
        let secure = ["HTTPS://a:1", "unixs:///run/x"].map(|text| Url::parse(text).unwrap());
        assert_eq!(secure.each_ref().map(Url::as_str), ["https://a:1", "unixs:///run/x"]);
        assert!(secure.iter().all(Url::is_secure) && !socket.is_secure());
        assert_eq!(secure[1].socket_path(), Some(Path::new("/run/x")));
        assert!(!secure[0].same_place(&Url::parse("http://a:1").unwrap()));
    }

    #[test]
    fn invalid_urls_are_rejected() {
        for (text, message) in [
            ("garbage", "URL scheme must be http, https, unix, or unixs: garbage"),
            ("", "URL scheme must be http, https, unix, or unixs: "),
            ("ftp://x", "URL scheme must be http, https, unix, or unixs: ftp://x"),
            ("unix:run", "the URL of a unix socket is unix:// and a path: unix:run"),
            ("unixs://", "the URL of a unix socket is unix:// and a path: unixs://"),
            (
                "http:127.0.0.1:1",
                "URL address does not have the form \"host:port\": http:127.0.0.1:1",
            ),
            (
                "http://127.0.0.1",
                "URL address does not have the form \"host:port\": http://127.0.0.1",
            ),
            ("http://::1:1", "URL address does not have the form \"host:port\": http://::1:1"),
            ("http://u@h:1", "URL address does not have the form \"host:port\": http://u@h:1"),
            ("http://a:1/", "URL must not contain a path: http://a:1/"),
            ("http://a:1?b", "URL must not contain a path: http://a:1?b"),
            ("http://a:", "the port of a URL must be a number of at most 65535: http://a:"),
            ("http://a:+1", "the port of a URL must be a number of at most 65535: http://a:+1"),
            (
                "http://a:99999",
                "the port of a URL must be a number of at most 65535: http://a:99999",
            ),
        ] {
            assert_eq!(Url::parse(text).unwrap_err().to_string(), message, "{text}");
        }
    }

    #[test]
    fn lists_are_sorted_and_unique() {
        let list = parse_list("http://b:1,http://a:1,http://b:1").unwrap();
        assert_eq!(join(&list), "http://a:1,http://b:1");
    }
}
