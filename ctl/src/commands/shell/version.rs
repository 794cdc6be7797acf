//! `version`.

use instar_config::{ETCD_VERSION, PRODUCT_VERSION};

use crate::client::API_VERSION;
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::output::write_out;

const COMMIT: &str = instar_commit::commit!();

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    let etcd = |name| format!("{name} version: {ETCD_VERSION}\nAPI version: {API_VERSION}\n");
    let text = match invocation.root.name {
        // The commit comes last, because scripts select the other lines by position.
        "instarctl" => {
            format!("instarctl version: {PRODUCT_VERSION}\n{}Git SHA: {COMMIT}\n", etcd("etcdctl"))
        }
        name => etcd(name),
    };
    write_out(text.as_bytes())
}
