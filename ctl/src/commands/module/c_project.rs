//! `module build` and `module test` for modules written in C.
//!
//! Bindings for the WIT interface are generated as `module.h`, and clang compiles all C files of
//! the directory freestanding: the only C library is the few functions in `sdk/c`. Each file that
//! ends in `_test.c` is a separate native program.

use std::path::{Path, PathBuf};
use std::process::Command;

use wit_bindgen_c::Opts;
use wit_bindgen_core::Files;
use wit_bindgen_core::wit_parser::Resolve;

use super::project::{BUILD, output_of_tests};
use crate::failure::Failure;
use crate::output::Format;

const WIT: &str = include_str!("../../../../wit/module/module.wit");
/// Files that are compiled with every module. They are written under [`BUILD`].
const LIBRARY: [(&str, &str); 3] = [
    ("include/stdlib.h", include_str!("../../../../sdk/c/include/stdlib.h")),
    ("include/string.h", include_str!("../../../../sdk/c/include/string.h")),
    ("library.c", include_str!("../../../../sdk/c/library.c")),
];

const COMPILER: &str = "clang";
const FLAGS: [&str; 11] = [
    "--target=wasm32",
    "-std=c17",
    "-Os",
    "-Wall",
    "-Wextra",
    // Makes `memcpy` a single instruction.
    "-mbulk-memory",
    "-nostdlib",
    "-nostdlibinc",
    "-Wl,--no-entry,--gc-sections,--strip-debug",
    // In bytes. The linker's default is too small for a parser.
    "-Wl,-z,stack-size=131072",
    // Makes a stack overflow trap instead of overwriting data.
    "-Wl,--stack-first",
];

/// The C files of a project.
pub(crate) struct Sources {
    module: Vec<PathBuf>,
    tests: Vec<PathBuf>,
}

impl Sources {
    /// Lists the C files in the current directory.
    pub fn in_current_dir() -> Result<Self, Failure> {
        let mut sources = Sources { module: Vec::new(), tests: Vec::new() };
        for entry in std::fs::read_dir(".")? {
            let path = PathBuf::from(entry?.file_name());
            match path.to_string_lossy().strip_suffix(".c") {
                Some(name) if name.ends_with("_test") => sources.tests.push(path),
                Some(_) => sources.module.push(path),
                None => {}
            }
        }
        sources.module.sort();
        sources.tests.sort();
        match sources.module.is_empty() {
            true => Err(Failure::error("there is no module in this directory").with_hint(
                "create one with `instarctl module new`, or run this in a directory of C files",
            )),
            false => Ok(sources),
        }
    }
}

/// Builds the core module and returns its path.
pub(crate) fn build(sources: &Sources) -> Result<String, Failure> {
    let generated = Path::new(BUILD);
    let (files, compiled) = glue()?;
    for (name, bytes) in &files {
        let path = generated.join(name);
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        std::fs::write(path, bytes)?;
    }
    let core = format!("{BUILD}/core.wasm");
    let mut compiler = Command::new(COMPILER);
    compiler.args(FLAGS).arg("-isystem").arg(generated.join("include")).arg("-I").arg(generated);
    compiler.args(compiled.iter().map(|name| generated.join(name)));
    compiler.args(&sources.module).args(["-o", &core]);
    run(&mut compiler, "C modules need clang and wasm-ld (Debian packages clang and lld)")?;
    Ok(core)
}

/// Compiles and runs each test.
pub(crate) fn test(sources: &Sources, format: Format) -> Result<(), Failure> {
    if sources.tests.is_empty() {
        return Err(Failure::error(
            "no tests found: no file name in this directory ends in _test.c",
        ));
    }
    std::fs::create_dir_all(BUILD)?;
    for source in &sources.tests {
        let program = Path::new(BUILD).join(source.with_extension(""));
        let mut compiler = Command::new("cc");
        compiler.args(["-std=c17", "-g", "-Wall", "-Wextra"]).arg(source).arg("-o").arg(&program);
        run(&mut compiler, "C tests need a native compiler named `cc`")?;
        let mut test = Command::new(&program);
        run(test.stdout(output_of_tests(format)), "the test compiled, but could not be started")?;
    }
    Ok(())
}

/// Returns the support files by path under [`BUILD`], and the paths to pass to the compiler.
fn glue() -> Result<(Vec<(String, Vec<u8>)>, Vec<String>), Failure> {
    let mut generated = Files::default();
    let failed = |error| Failure::error(format!("cannot generate C bindings: {error:#}"));
    let mut resolve = Resolve::default();
    let package = resolve.push_str("module.wit", WIT);
    let world = package.and_then(|package| resolve.select_world(&[package], None));
    let write = |world| Opts::default().build().generate(&mut resolve, world, &mut generated);
    world.and_then(write).map_err(failed)?;
    let library = LIBRARY.iter().map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()));
    let generated = generated.iter().map(|(name, bytes)| (name.to_owned(), bytes.to_vec()));
    let files: Vec<_> = library.chain(generated).collect();
    let is_compiled = |name: &&String| name.ends_with(".c") || name.ends_with(".o");
    let compiled = files.iter().map(|(name, _)| name).filter(is_compiled).cloned().collect();
    Ok((files, compiled))
}

fn run(command: &mut Command, hint: &str) -> Result<(), Failure> {
    let program = command.get_program().to_string_lossy().into_owned();
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(Failure::error(format!("{program} failed; see above"))),
        Err(error) => Err(Failure::error(format!("cannot run {program}: {error}")).with_hint(hint)),
    }
}
