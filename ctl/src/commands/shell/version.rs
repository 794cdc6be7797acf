//! `version`.

use instar_config::ETCD_VERSION;

use crate::client::API_VERSION;
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::output::write_out;

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    let (own, name) = match invocation.root.name {
        "instarctl" => (format!("instarctl version: {}\n", env!("CARGO_PKG_VERSION")), "etcdctl"),
        name => (String::new(), name),
    };
    let etcd_versions = format!("{name} version: {ETCD_VERSION}\nAPI version: {API_VERSION}\n");
    write_out((own + &etcd_versions).as_bytes())
}
