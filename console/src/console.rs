//! Passes each request under `/ui` to its endpoint.

use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, LOCATION};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body::Body as _;
use instar_config::PRODUCT_VERSION;
use instar_library::LIBRARY;
use serde_json::json;

use crate::error::Error;
use crate::files::{File, Files};
use crate::member::Member;
use crate::message::{self, Body};
use crate::plans::{self, Plans};
use crate::remote::Remote;
use crate::tools::Tools;
use crate::{backup, diff, findings, format, guard, methods};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub read_only: bool,
    /// The names that requests without TLS may use, in addition to IP addresses and `localhost`.
    pub host_names: Vec<String>,
    pub member_id: u64,
    /// The git commit of the member's binary.
    pub commit: &'static str,
}

/// The connection on which a request arrived.
#[derive(Clone, Copy)]
pub struct Connection<'a> {
    pub member: &'a dyn Member,
    /// Whether it uses TLS.
    pub is_secure: bool,
    /// The common name of the client's verified certificate.
    pub certificate_name: Option<&'a str>,
}

/// The console of one member, shared by all connections.
pub struct Console {
    settings: Settings,
    files: Files,
    tools: Tools,
    plans: Plans,
}

/// Whether a request passes the console's checks of its host name and origin. `host_names` are
/// those of [`Settings`].
pub fn is_same_origin(head: &Parts, is_secure: bool, host_names: &[String]) -> bool {
    guard::check(head, is_secure, host_names).is_ok()
}

/// The response on a listener that does not serve the console.
pub fn not_served(method: &Method) -> Response<Body> {
    let text = "instar: the web console is not served at this address. By default it is served only \
        on client listeners with a loopback address; --console=on serves it on all client listeners.\n";
    let mut response = message::response(message::TEXT, text);
    *response.status_mut() = StatusCode::NOT_FOUND;
    finish(method, response)
}

impl Console {
    pub fn new(settings: Settings, files: &[File]) -> Console {
        Console { settings, files: Files::new(files), tools: Tools::new(), plans: Plans::default() }
    }

    /// Serves a request for `/ui` or a path below it.
    pub fn serve<'a>(
        &'a self,
        on: Connection<'a>,
        request: Request<Body>,
    ) -> BoxFuture<'a, Response<Body>> {
        // Boxed, so that the caller's future stays small for its other requests.
        Box::pin(self.route(on, request))
    }

    async fn route(&self, on: Connection<'_>, request: Request<Body>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let method = head.method.clone();
        let uri = head.uri.clone();
        let routed = async {
            guard::check(&head, on.is_secure, &self.settings.host_names)?;
            let path = uri.path().strip_prefix("/ui/");
            // The pages' scripts may be in a folder `api` too.
            let endpoint = path.filter(|path| !self.files.contains(path));
            match endpoint.and_then(|path| path.strip_prefix("api/")) {
                Some("backup") => {
                    require_post(&method)?;
                    backup::download(on.member, body).await
                }
                Some(name) => {
                    Ok(self.api(on, name, head, body).await.unwrap_or_else(|it| it.to_json()))
                }
                None => {
                    require_get(&method)?;
                    path.map_or_else(|| Ok(redirect()), |path| self.files.get(path, &head.headers))
                }
            }
        };
        let response = routed.await.unwrap_or_else(|error| error.to_text());
        finish(&method, response)
    }

    async fn api(
        &self,
        on: Connection<'_>,
        name: &str,
        mut head: Parts,
        body: Body,
    ) -> Result<Response<Body>, Error> {
        if name == "metrics" {
            require_get(&head.method)?;
            return Ok(on.member.metrics().await);
        }
        require_post(&head.method)?;
        // An empty token would count as an invalid one, and override the certificate.
        if head.headers.get(AUTHORIZATION).is_some_and(HeaderValue::is_empty) {
            head.headers.remove(AUTHORIZATION);
        }
        let remote =
            || Remote { member: on.member, token: head.headers.get(AUTHORIZATION).cloned() };
        match name {
            "plan" if self.settings.read_only => Err(Error::ReadOnly),
            "plan" => self.plans.respond(&remote(), body).await,
            "export" => plans::export_page(&remote(), body).await,
            "session" => message::json(&json!({
                "read_only": self.settings.read_only,
                "certificate_name": on.certificate_name.unwrap_or_default(),
                "member_id": self.settings.member_id.to_string(),
                "version": PRODUCT_VERSION,
                "commit": self.settings.commit,
            })),
            "library" => {
                let all =
                    LIBRARY.iter().map(|it| json!({ "name": it.name, "summary": it.summary }));
                message::json(&json!({ "modules": all.collect::<Vec<_>>() }))
            }
            "findings" => findings::check(on.member, head.headers.get(AUTHORIZATION)).await,
            "format" => self.tools.run(format::respond, &head.headers, body).await,
            "diff" => self.tools.run(diff::respond, &head.headers, body).await,
            _ => methods::call(on.member, name, self.settings.read_only, head, body).await,
        }
    }
}

fn require_get(method: &Method) -> Result<(), Error> {
    match *method {
        Method::GET | Method::HEAD => Ok(()),
        _ => Err(Error::WrongMethod("GET, HEAD")),
    }
}

fn require_post(method: &Method) -> Result<(), Error> {
    if method == Method::POST { Ok(()) } else { Err(Error::WrongMethod("POST")) }
}

/// Adds the slash that the page's relative URLs need. The location is relative too, so that a proxy
/// may add a prefix.
fn redirect() -> Response<Body> {
    let mut response = Response::default();
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    response.headers_mut().insert(LOCATION, HeaderValue::from_static("ui/"));
    response
}

fn finish(method: &Method, mut response: Response<Body>) -> Response<Body> {
    guard::add_headers(response.headers_mut());
    if method == Method::HEAD {
        let length = std::mem::take(response.body_mut()).size_hint().exact();
        if let Some(length) = length.filter(|length| *length > 0) {
            response.headers_mut().insert(CONTENT_LENGTH, length.into());
        }
    }
    response
}
