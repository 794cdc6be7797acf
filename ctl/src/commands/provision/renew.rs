//! `provision renew`.

use std::path::Path;

use super::authority::Authorities;
use super::folder::{CLIENTS, folders_with};
use super::{client, member};
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::output::line;

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    let [directory] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("provision renew takes one directory"));
    };
    let directory = Path::new(directory);
    let authorities = Authorities::open(&invocation, directory)?;
    let members = member::all(directory)?;
    let clients = folders_with(&directory.join(CLIENTS), "client.key")?;
    for (folder, config) in &members {
        member::subjects(config).into_iter().try_for_each(|it| authorities.renew(folder, it))?;
    }
    for folder in &clients {
        let name = folder.file_name().unwrap_or_default().to_string_lossy();
        authorities.renew(folder, client::subject(&name))?;
    }
    line(format!(
        "Renewed the certificates of {} members and {} clients, for {} days. Copy the .crt files over \
         those on the hosts. A member needs no restart.",
        members.len(),
        clients.len(),
        invocation.unsigned("valid-days")
    ))
}
