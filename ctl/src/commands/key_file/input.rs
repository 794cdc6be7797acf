//! Opens the key file that an argument names.

use std::fs::File;
use std::io;

use instar_plan::Storage;
use instar_plan::file::KeyFile;

use crate::command_line::bytes::is_text;
use crate::failure::Failure;
use crate::go;

/// Other arguments may have any bytes.
pub fn file_name(argument: &str) -> Result<String, Failure> {
    if argument.is_empty() || !is_text(argument) {
        return Err(Failure::arguments("the file's name is empty, or is not valid UTF-8"));
    }
    Ok(argument.to_owned())
}

/// Reads stdin for `-`.
pub fn read(argument: &str) -> Result<KeyFile, Failure> {
    let name = file_name(argument)?;
    if name == "-" {
        return Ok(KeyFile::read(io::stdin(), Storage::Disk)?);
    }
    let file =
        File::open(&name).map_err(|error| Failure::error(go::path_error("open", &name, &error)))?;
    Ok(KeyFile::read(file, Storage::Disk)?)
}
