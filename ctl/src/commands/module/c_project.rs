//! `module new`, `build` and `test` for modules written in C.
//!
//! Bindings for the WIT interface are generated as `module.h`, and clang compiles all C files of
//! the directory freestanding: the only C library is the few functions in `sdk/c`. Each file that
//! ends in `_test.c` is a separate native program.

use std::path::{Path, PathBuf};
use std::process::Command;

use wit_bindgen_c::Opts;
use wit_bindgen_core::Files;
use wit_bindgen_core::wit_parser::Resolve;

use super::build_output::BUILD;
use crate::commands::support::project::output_of_tests;
use crate::failure::Failure;
use crate::output::Format;

const WIT: &str = include_str!("../../../../wit/module/2/module.wit");
/// Files that are compiled with every module. They are written under [`BUILD`].
const LIBRARY: [(&str, &str); 3] = [
    ("include/stdlib.h", include_str!("../../../../sdk/c/include/stdlib.h")),
    ("include/string.h", include_str!("../../../../sdk/c/include/string.h")),
    ("library.c", include_str!("../../../../sdk/c/library.c")),
];

const HEADER: &str = "instar.h";
const HEADER_SOURCE: &str = "instar.c";
/// The SDK's helpers.
const SDK: [(&str, &str); 2] = [
    (HEADER, include_str!("../../../../sdk/c/instar.h")),
    (HEADER_SOURCE, include_str!("../../../../sdk/c/instar.c")),
];
/// A test that includes this header is linked with the module and an in-memory host.
const TEST_HEADER: &str = "instar_test.h";
const TEST_HOST_SOURCE: &str = "instar_test.c";
const TEST_HOST: [(&str, &str); 2] = [
    (TEST_HEADER, include_str!("../../../../sdk/c/instar_test.h")),
    (TEST_HOST_SOURCE, include_str!("../../../../sdk/c/instar_test.c")),
];

/// The name, the module and the test of a template.
macro_rules! template {
    ($name:literal) => {
        (
            $name,
            include_str!(concat!("../../../templates/c/", $name, "/main.c")),
            include_str!(concat!("../../../templates/c/", $name, "/main_test.c")),
        )
    };
}

const TEMPLATES: [(&str, &str, &str); 3] =
    [template!("call"), template!("admit"), template!("react")];
const GITIGNORE: &str = "target\n*.wasm\n";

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

/// Returns the path and text of each file of a new project, or `None` for an unknown template. The
/// SDK is not among them, because every build writes it under [`BUILD`].
pub(super) fn files(name: &str, template: &str) -> Option<Vec<(String, String)>> {
    let (_, module, test) = TEMPLATES.into_iter().find(|(known, ..)| *known == template)?;
    let files = [("main.c", module), ("main_test.c", test), (".gitignore", GITIGNORE)];
    Some(files.map(|(path, text)| (path.to_owned(), text.replace("{name}", name))).into())
}

/// The C files of a project.
pub(crate) struct Sources {
    module: Vec<PathBuf>,
    tests: Vec<PathBuf>,
    headers: Vec<PathBuf>,
}

impl Sources {
    /// Lists the C files in the current directory.
    pub fn in_current_dir() -> Result<Self, Failure> {
        let mut sources = Sources { module: Vec::new(), tests: Vec::new(), headers: Vec::new() };
        for entry in std::fs::read_dir(".")? {
            let path = PathBuf::from(entry?.file_name());
            match path.to_string_lossy().strip_suffix(".c") {
                Some(name) if name.ends_with("_test") => sources.tests.push(path),
                Some(_) => sources.module.push(path),
                None if path.extension().is_some_and(|it| it == "h") => sources.headers.push(path),
                None => {}
            }
        }
        sources.module.sort();
        sources.tests.sort();
        if sources.module.is_empty() {
            Err(Failure::error("there is no module in this directory").with_hint(
                "create one with `instarctl module new`, or run this in a directory of C files",
            ))
        } else {
            Ok(sources)
        }
    }

    /// Sources without the SDK's header are written for version 1 of the interface, or lack its exports.
    fn check_header(&self) -> Result<(), Failure> {
        for path in self.module.iter().chain(&self.headers) {
            if self.uses(path, HEADER)? {
                return Ok(());
            }
        }
        Err(Failure::error(format!("no file of this module includes the SDK's {HEADER}")).with_hint(
            "include it in place of module.h; `instarctl module new --lang c` shows the exports",
        ))
    }

    /// Whether a file includes a header of the SDK. A project's own header of that name hides it.
    fn uses(&self, path: &Path, header: &str) -> Result<bool, Failure> {
        let source = std::fs::read(path)
            .map_err(|error| Failure::error(format!("cannot read {}: {error}", path.display())))?;
        let is_hidden = self.headers.iter().any(|own| own == Path::new(header));
        Ok(!is_hidden && includes(&String::from_utf8_lossy(&source), header))
    }
}

fn includes(source: &str, header: &str) -> bool {
    let directives = source.lines().filter_map(|line| line.trim_start().strip_prefix('#'));
    let included =
        directives.filter_map(|directive| directive.trim_start().strip_prefix("include"));
    included.filter_map(|name| name.split(['"', '<', '>']).nth(1)).any(|name| name == header)
}

/// Builds the core module and returns its path.
pub(crate) fn build(sources: &Sources) -> Result<String, Failure> {
    let generated = Path::new(BUILD);
    sources.check_header()?;
    let files = glue()?;
    write(&files)?;
    let names = files.iter().map(|(name, _)| name);
    let compiled = names.filter(|name| name.ends_with(".c") || name.ends_with(".o"));
    let core = format!("{BUILD}/core.wasm");
    let mut compiler = Command::new(COMPILER);
    compiler.args(FLAGS).arg("-isystem").arg(generated.join("include")).arg("-I").arg(generated);
    compiler.args(compiled.map(|name| generated.join(name)));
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
        if sources.uses(source, TEST_HEADER)? {
            write(&glue()?)?;
            write(&TEST_HOST)?;
            compiler.args(["-I", BUILD]).args(&sources.module);
            compiler.args([HEADER_SOURCE, TEST_HOST_SOURCE].map(|it| Path::new(BUILD).join(it)));
        }
        run(&mut compiler, "C tests need a native compiler named `cc`")?;
        let mut test = Command::new(&program);
        run(test.stdout(output_of_tests(format)), "the test compiled, but could not be started")?;
        err_line!("{}: passed", source.display());
    }
    Ok(())
}

fn write(files: &[(impl AsRef<Path>, impl AsRef<[u8]>)]) -> Result<(), Failure> {
    for (name, bytes) in files {
        let path = Path::new(BUILD).join(name);
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        std::fs::write(path, bytes)?;
    }
    Ok(())
}

/// Returns the support files of a module, by path under [`BUILD`].
fn glue() -> Result<Vec<(String, Vec<u8>)>, Failure> {
    let mut generated = Files::default();
    let failed = |error| Failure::error(format!("cannot generate C bindings: {error:#}"));
    let mut resolve = Resolve::default();
    let package = resolve.push_str("module.wit", WIT);
    let world = package.and_then(|package| resolve.select_world(&[package], None));
    let write = |world| Opts::default().build().generate(&mut resolve, world, &mut generated);
    world.and_then(write).map_err(failed)?;
    let library = LIBRARY
        .iter()
        .chain(&SDK)
        .map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()));
    let generated = generated.iter().map(|(name, bytes)| (name.to_owned(), bytes.to_vec()));
    Ok(library.chain(generated).collect())
}

fn run(command: &mut Command, hint: &str) -> Result<(), Failure> {
    let program = command.get_program().to_string_lossy().into_owned();
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(Failure::error(format!("{program} failed; see above"))),
        Err(error) => Err(Failure::error(format!("cannot run {program}: {error}")).with_hint(hint)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_include_directive_selects_a_header() {
        for source in ["#include \"instar.h\"", "int a;\n  # include <instar.h> // the SDK"] {
            assert!(includes(source, HEADER), "{source}");
        }
        for source in ["// #include \"instar.h\"", "#include \"module.h\" // not \"instar.h\""] {
            assert!(!includes(source, HEADER), "{source}");
        }
    }
}
