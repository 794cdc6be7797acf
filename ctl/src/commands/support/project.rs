//! The steps that `new`, `build` and `test` share, for modules and for state machines.

use std::path::Path;
use std::process::Stdio;
use std::{fs, io};

use crate::failure::Failure;
use crate::output::{Format, Object, line};

/// Creates the directory `name` with these files, each a path in it and a text.
pub fn create(
    name: &str,
    files: impl IntoIterator<Item = (String, String)>,
) -> Result<(), Failure> {
    if Path::new(name).exists() {
        return Err(Failure::error(format!("{name} already exists")));
    }
    write_all(Path::new(name), files)
}

pub fn write_all(
    root: &Path,
    files: impl IntoIterator<Item = (String, String)>,
) -> Result<(), Failure> {
    for (path, text) in files {
        let path = root.join(path);
        let directory = path.parent().map_or(Ok(()), fs::create_dir_all);
        directory.and_then(|()| fs::write(&path, text)).map_err(cannot_write(&path))?;
    }
    Ok(())
}

/// Converts a core module, which was read from the file `built`.
pub fn to_component(built: &str, core: &[u8]) -> Result<Vec<u8>, Failure> {
    let encoder = wit_component::ComponentEncoder::default().validate(true).module(core);
    encoder.and_then(|mut encoder| encoder.encode()).map_err(|error| {
        Failure::error(format!("cannot convert {built} to a component: {error:#}"))
    })
}

pub fn cannot_write(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::error(format!("cannot write {}: {error}", path.display()))
}

/// Sends test output to stderr if stdout is reserved for JSON.
pub fn output_of_tests(format: Format) -> Stdio {
    if format == Format::Json { io::stderr().into() } else { Stdio::inherit() }
}

/// Prints what was created (JSON), or the next command (other formats).
pub fn print_result(format: Format, kind: &str, created: &str, next: &str) -> Result<(), Failure> {
    match format {
        Format::Json => line(Object::new().quoted(kind, created).end()),
        _ => line(format!("Next: {next}")),
    }
}
