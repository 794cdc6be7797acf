//! The HTTP endpoints on the client ports, and the gateway. Paths, texts and headers match etcd
//! (server/embed/serve.go, server/etcdserver/api/etcdhttp), except for the web console.

pub(crate) mod body;
pub(crate) mod client;
mod console;
pub(crate) mod cors;
pub(crate) mod gateway;
mod health;
pub(crate) mod http2;
pub(crate) mod loopback;
mod metrics;
mod module;
mod query;
pub(crate) mod response;
mod router;
pub(crate) mod routes;
mod spelling;

pub(crate) use self::router::serve;
