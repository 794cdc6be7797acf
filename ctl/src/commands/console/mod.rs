//! `console`: proxies a member's web console to a loopback port, connecting with the TLS flags of `instarctl`.
//!
//! Anyone who can use that port is authenticated by the client certificate. Every path therefore starts with a
//! random secret, which keeps out the host's other users as well as other sites in the browser.

mod proxy;

use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::Arc;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use self::proxy::{Proxy, Upstream};
use super::no_arguments;
use super::support::interrupts::Interrupts;
use crate::command_line::Invocation;
use crate::failure::{self, Cause, Failure};
use crate::output::line;
use crate::settings::Settings;
use crate::{go, probe};

/// Further connections wait. A browser opens about six.
const CONNECTIONS_MAX: usize = 128;

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let port = u16::try_from(invocation.unsigned("port"));
    let port = port.map_err(|_| Failure::arguments("--port must be at most 65535"))?;
    let mut settings = Settings::read(&mut invocation)?;
    settings.endpoints = endpoints_with_console(&settings).await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(|error| {
        Failure::error(format!("cannot listen on port {port}: {}", go::io_error(&error)))
            .with_hint("choose another with --port")
    })?;
    let mut interrupts = Interrupts::install()?;
    let proxy = Arc::new(Proxy::new(settings));
    line(format!("http://{}{}/ui/", listener.local_addr()?, proxy.prefix()))?;
    err_line!("Open this address in a browser, and keep it secret. Ctrl-C ends the console.");
    let mut connections = JoinSet::new();
    let mut fail_over = pin!(proxy.fail_over());
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                let upstream = Upstream::new(proxy.clone());
                let service = service_fn(move |request| upstream.clone().forward(request));
                let stream = TokioIo::new(accepted?.0);
                connections.spawn(http1::Builder::new().serve_connection(stream, service));
            }
            // A browser closes connections at any time, and reports their errors itself.
            Some(_) = connections.join_next() => {}
            never = &mut fail_over => match never {},
            () = interrupts.next() => return Ok(()),
        }
    }
}

/// The endpoints, without those that answer and serve no console. Fails if none serves it now.
async fn endpoints_with_console(settings: &Settings) -> Result<Vec<String>, Failure> {
    let mut serving = Vec::new();
    let mut down = Vec::new();
    let mut errors = Vec::new();
    for endpoint in &settings.endpoints {
        match tokio::time::timeout(settings.dial_timeout, proxy::has_console(settings, endpoint))
            .await
        {
            Ok(Ok(true)) => serving.push(endpoint.clone()),
            Ok(Ok(false)) => errors.push(format!("{endpoint} does not serve the console")),
            Ok(Err(error)) => {
                errors.push(format!("{endpoint}: {error}"));
                down.push(endpoint.clone());
            }
            Err(_) => {
                errors.push(format!("{endpoint}: timed out"));
                down.push(endpoint.clone());
            }
        }
    }
    if !serving.is_empty() {
        return Ok([serving, down].concat());
    }
    let hint = if down.is_empty() {
        "start the member with --console=on"
    } else {
        "check --endpoints and that the server is running"
    };
    let failure = Failure::new(failure::BAD_CONNECTION, errors.join("; ")).with_hint(hint);
    Err(probe::explain(Failure { cause: Cause::NoConnection, ..failure }, settings).await)
}
