//! Filters a request's headers before the h2 library reads them.
//!
//! etcd ignores several headers that h2 checks. For example, gRPC's C core puts a list of addresses or
//! the path of a socket in `:authority`. Such a header is replaced or left out.
//!
//! Invariants: a request that h2 accepts keeps its method, path, authority and metadata. A request with a
//! [`Fault`] is rejected, and the connection's other requests are not.

use http::uri::{Authority, PathAndQuery};
use http::{HeaderName, Method};

use super::hpack::{self, BlockError, Decoder, Field};
use crate::limits;

/// Replaces an invalid `:authority`. No web page has this host and port, so it matches no `Origin`.
const INVALID_AUTHORITY: &[u8] = b"invalid:0";
/// Room for the usual headers of a gRPC call.
const USUAL_BLOCK_BYTES: usize = 512;

/// Why a request is rejected. A fault never holds a header's value, which could be a token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fault {
    #[error("the header {0:?} is not allowed in an HTTP/2 request")]
    Name(String),
    #[error("the header {0:?} has an invalid value")]
    Value(String),
    #[error("the header {0:?} is repeated, or follows an ordinary header")]
    Position(String),
    #[error("the header \":method\" is missing")]
    NoMethod,
    #[error("the headers have {0} bytes; keep them below {limit}", limit = limits::HEADER_LIST_BYTES)]
    TooLarge(usize),
}

pub(super) struct Reviewed {
    /// The block to send in place of the client's, if there is one.
    pub(super) replacement: Option<Vec<u8>>,
    pub(super) fault: Option<Fault>,
}

/// Decodes a header block. With `must_replace`, the result always has a replacement.
pub(super) fn review(
    decoder: &mut Decoder,
    block: &[u8],
    must_replace: bool,
) -> Result<Reviewed, BlockError> {
    let mut review = Review {
        block: Vec::with_capacity(USUAL_BLOCK_BYTES),
        is_changed: must_replace,
        ..Review::default()
    };
    let mut result = Ok(());
    let size = decoder.decode(block, |field| {
        if result.is_ok() {
            result = review.add(field);
        }
    })?;
    if let Err(fault) = result.and_then(|()| review.finish()) {
        // h2 resets the stream for this header. For some of the faults, it would end the connection.
        let mut rejected = Vec::new();
        hpack::encode(b"connection", b"close", &mut rejected);
        return Ok(Reviewed { replacement: Some(rejected), fault: Some(fault) });
    }
    // h2 answers this itself, with status 431.
    let fault = (size >= limits::HEADER_LIST_BYTES as usize).then_some(Fault::TooLarge(size));
    Ok(Reviewed { replacement: review.is_changed.then_some(review.block), fault })
}

#[derive(Debug, Clone, Copy)]
enum Pseudo {
    Method,
    Scheme,
    Authority,
    Path,
    Protocol,
}

#[derive(Default)]
struct Review {
    /// The fields that h2 should get, without compression.
    block: Vec<u8>,
    /// The same for `content-length`, which only a request that is not gRPC keeps.
    lengths: Vec<u8>,
    /// Whether h2 must get `block` in place of the client's.
    is_changed: bool,
    /// Indexed by `Pseudo`.
    has_pseudo: [bool; 5],
    has_ordinary: bool,
    is_grpc: bool,
}

impl Review {
    fn add(&mut self, field: Field<'_>) -> Result<(), Fault> {
        // While nothing is changed, every field in the client's table has passed these checks.
        let is_checked = field.is_repeated && !self.is_changed;
        if field.name.starts_with(b":") {
            self.add_pseudo(field, is_checked)
        } else {
            self.add_ordinary(field, is_checked)
        }
    }

    fn add_pseudo(&mut self, field: Field<'_>, is_checked: bool) -> Result<(), Fault> {
        let Field { name, value, .. } = field;
        let pseudo = match name {
            b":method" => Pseudo::Method,
            b":scheme" => Pseudo::Scheme,
            b":authority" => Pseudo::Authority,
            b":path" => Pseudo::Path,
            b":protocol" => Pseudo::Protocol,
            _ => return Err(Fault::Name(shown(name))),
        };
        if std::mem::replace(&mut self.has_pseudo[pseudo as usize], true) || self.has_ordinary {
            return Err(Fault::Position(shown(name)));
        }
        match pseudo {
            _ if is_checked => self.keep(field),
            Pseudo::Method if Method::from_bytes(value).is_ok() => self.keep(field),
            Pseudo::Path if is_path(value) => self.keep(field),
            Pseudo::Method | Pseudo::Path => return Err(Fault::Value(shown(name))),
            Pseudo::Scheme if matches!(value, b"http" | b"https") => self.keep(field),
            Pseudo::Scheme => self.replace(name, b"http"),
            Pseudo::Authority if Authority::try_from(value).is_ok() => self.keep(field),
            Pseudo::Authority => self.replace(name, INVALID_AUTHORITY),
            Pseudo::Protocol => self.is_changed = true,
        }
        Ok(())
    }

    fn add_ordinary(&mut self, field: Field<'_>, is_checked: bool) -> Result<(), Fault> {
        let Field { name, value, .. } = field;
        self.has_ordinary = true;
        if !is_checked && HeaderName::from_lowercase(name).is_err() {
            return Err(Fault::Name(shown(name)));
        }
        if !is_checked && value.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t') {
            return Err(Fault::Value(shown(name)));
        }
        self.is_grpc |= name == b"content-type" && value.starts_with(b"application/grpc");
        match name {
            b"connection" => return Err(Fault::Name(shown(name))),
            b"te" if value == b"trailers" => self.keep(field),
            // HTTP/2 forbids these too, but a proxy may pass them on, and etcd ignores them.
            b"te" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade" => {
                self.is_changed = true;
            }
            b"content-length" => hpack::encode(name, value, &mut self.lengths),
            _ => self.keep(field),
        }
        Ok(())
    }

    fn keep(&mut self, field: Field<'_>) {
        hpack::encode(field.name, field.value, &mut self.block);
    }

    fn replace(&mut self, name: &[u8], value: &[u8]) {
        hpack::encode(name, value, &mut self.block);
        self.is_changed = true;
    }

    fn finish(&mut self) -> Result<(), Fault> {
        if self.is_grpc {
            self.is_changed |= !self.lengths.is_empty();
        } else {
            self.block.append(&mut self.lengths);
        }
        // Trailers and CONNECT have no path, and need no scheme.
        if !self.has_pseudo[Pseudo::Path as usize] {
            return Ok(());
        }
        if !self.has_pseudo[Pseudo::Method as usize] {
            return Err(Fault::NoMethod);
        }
        if !self.has_pseudo[Pseudo::Scheme as usize] {
            let mut others = std::mem::take(&mut self.block);
            self.replace(b":scheme", b"http");
            self.block.append(&mut others);
        }
        Ok(())
    }
}

fn is_path(value: &[u8]) -> bool {
    str::from_utf8(value).is_ok_and(|it| PathAndQuery::try_from(it).is_ok())
}

/// A header's name for the log.
fn shown(name: &[u8]) -> String {
    String::from_utf8_lossy(&name[..name.len().min(limits::LOGGED_NAME_BYTES)]).into_owned()
}
