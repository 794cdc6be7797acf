//! `archive keygen`: creates an encryption key in the format of the `age` tool.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;

use instar_archive::envelope;

use super::arguments::arguments;
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::go;
use crate::output::line;

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    let [path] = arguments(&invocation)?;
    let (private, public) = envelope::generate_key();
    // An existing key may be the only one that decrypts an archive.
    let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
    let written =
        file.and_then(|mut it| it.write_all(private.as_bytes()).and_then(|()| it.sync_all()));
    written.map_err(|error| Failure::error(go::path_error("create", &path, &error)))?;
    line(public)
}
