//! Static files: the pages, and the standard modules. Browsers revalidate them on every use, so a
//! new binary takes effect at once.

use std::collections::HashMap;
use std::sync::OnceLock;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{CACHE_CONTROL, ETAG, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use instar_library::LIBRARY;

use crate::error::Error;
use crate::message::{self, Body};

/// A file of `web/`. The binary embeds them, so that editing one recompiles no library.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct File {
    /// Relative to `web/`, with `/` as the separator.
    pub path: &'static str,
    pub content: &'static [u8],
}

/// Each file's content and entity tag, by path. A tag is computed on first use, so that a member
/// whose console is never opened does not read the files into memory.
pub(crate) struct Files(HashMap<String, (&'static [u8], OnceLock<String>)>);

impl Files {
    pub(crate) fn new(web: &[File]) -> Files {
        let web = web.iter().map(|file| (file.path.to_owned(), file.content));
        let modules = LIBRARY.iter().map(|it| (format!("library/{}.wasm", it.name), it.component));
        Files(web.chain(modules).map(|(path, bytes)| (path, (bytes, OnceLock::new()))).collect())
    }

    pub(crate) fn contains(&self, path: &str) -> bool {
        self.0.contains_key(path)
    }

    pub(crate) fn get(&self, path: &str, headers: &HeaderMap) -> Result<Response<Body>, Error> {
        let path = if path.is_empty() { "index.html" } else { path };
        let (content, tag) = self.0.get(path).ok_or(Error::NotFound)?;
        let tag =
            tag.get_or_init(|| format!("\"{}\"", URL_SAFE_NO_PAD.encode(digest(&SHA256, content))));
        let mut response = if is_cached(headers, tag) {
            let mut response = Response::default();
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            response
        } else {
            message::response(content_type(path), *content)
        };
        let headers = response.headers_mut();
        headers.insert(ETAG, HeaderValue::from_str(tag).map_err(Error::internal)?);
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        Ok(response)
    }
}

/// Whether the client has the version with this tag. A proxy that compresses makes a tag weak.
fn is_cached(headers: &HeaderMap, tag: &str) -> bool {
    let lists = headers.get_all(IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
    let mut known = lists.flat_map(|list| list.split(',')).map(str::trim);
    known.any(|known| known == "*" || known.strip_prefix("W/").unwrap_or(known) == tag)
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit_once('.').map_or("", |(_, extension)| extension) {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "json" => message::JSON,
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "wasm" => "application/wasm",
        _ => "application/octet-stream",
    }
}
