//! `module new`, `build` and `test`, which pass the work to the project's language.

use std::path::Path;

use instar_config::limits;

use super::build_output::write_module;
use super::{c_project, go_project, rust_project, ts_project};
use crate::command_line::Invocation;
use crate::commands::no_arguments;
use crate::commands::support::project::{create, print_result};
use crate::failure::Failure;
use crate::output::{Format, Object, line};

/// The language of a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Project {
    Rust,
    Go,
    TypeScript,
    C,
}

impl Project {
    fn parse(language: &str) -> Result<Self, Failure> {
        match language {
            "rust" => Ok(Self::Rust),
            "go" => Ok(Self::Go),
            "ts" | "typescript" => Ok(Self::TypeScript),
            "c" => Ok(Self::C),
            other => Err(Failure::arguments(format!(
                "invalid --lang {other:?}: expected rust, go, ts or c"
            ))),
        }
    }

    pub(super) fn in_current_dir() -> Result<Self, Failure> {
        if rust_project::is_project() {
            return Ok(Self::Rust);
        }
        match c_project::Sources::in_current_dir() {
            Ok(_) => Ok(Self::C),
            Err(_) if go_project::is_project() => Ok(Self::Go),
            Err(_) if ts_project::is_project() => Ok(Self::TypeScript),
            Err(none) => Err(none),
        }
    }

    /// The file that `build` writes: the name of the package or, in C, of the directory.
    pub(super) fn file(self) -> Result<String, Failure> {
        let name = match self {
            Self::Rust => rust_project::name()?,
            Self::Go => go_project::name()?,
            Self::TypeScript => ts_project::name()?,
            Self::C => {
                let directory = std::env::current_dir()?;
                let name = directory.file_name().map(|name| name.to_string_lossy().into_owned());
                name.ok_or_else(|| Failure::error("this directory has no name"))?
            }
        };
        Ok(format!("{name}.wasm"))
    }

    /// Builds the module in the current directory, and returns the name of its file.
    pub(super) fn build(self) -> Result<String, Failure> {
        let file = self.file()?;
        let path = Path::new(&file);
        match self {
            Self::Rust => rust_project::build(path)?,
            Self::Go => go_project::build(path)?,
            Self::TypeScript => ts_project::build(path)?,
            Self::C => {
                write_module(&c_project::build(&c_project::Sources::in_current_dir()?)?, path)?;
            }
        }
        Ok(file)
    }

    fn test(self, format: Format, server: &str) -> Result<(), Failure> {
        match self {
            Self::Rust => rust_project::test(format, server),
            Self::Go => go_project::test(format),
            Self::TypeScript => ts_project::test(format),
            Self::C => c_project::test(&c_project::Sources::in_current_dir()?, format),
        }
    }

    /// Returns why a project cannot have this name, if there is a reason.
    fn name_error(self, name: &str) -> Option<&'static str> {
        let is_letter = |c: char| c.is_ascii_lowercase();
        let is_part = |c: char| is_letter(c) || c.is_ascii_digit() || c == '-';
        if !name.starts_with(is_letter) || !name.chars().all(is_part) {
            return Some("use lowercase letters, digits and hyphens, and start with a letter");
        }
        if name.len() > limits::MACHINE_NAME_BYTES {
            return Some("it is too long");
        }
        if self == Self::Rust { rust_project::name_error(name) } else { None }
    }
}

pub fn new(invocation: &Invocation) -> Result<(), Failure> {
    let [name] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("module new command needs 1 argument, the module's name"));
    };
    let project = Project::parse(&invocation.text("lang"))?;
    if let Some(reason) = project.name_error(name) {
        return Err(Failure::arguments(format!("invalid module name {name:?}: {reason}")));
    }
    let format = Format::parse(&invocation.text("write-out"))?;
    let template = invocation.text("template");
    let files = match (project, invocation.text("sdk").as_str()) {
        (Project::Rust, "") => rust_project::files(name, &template, None),
        (Project::Rust, sdk) => {
            rust_project::files(name, &template, Some(&rust_project::sdk_at(sdk)?))
        }
        (Project::Go, "") => go_project::files(name, &template),
        (Project::TypeScript, "") => ts_project::files(name, &template),
        (Project::C, "") => c_project::files(name, &template),
        _ => return Err(Failure::arguments("--sdk applies only to --lang rust")),
    };
    let files = files
        .ok_or_else(|| Failure::arguments("unknown template: expected call, admit or react"))?;
    create(name, files)?;
    let next = format!("cd {name} && instarctl module test && instarctl module dev");
    print_result(format, "directory", name, &next)
}

/// Runs the tests in the current directory. With `-w json`, prints whether they passed.
pub fn test(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation)?;
    let format = Format::parse(&invocation.text("write-out"))?;
    let tested =
        Project::in_current_dir().and_then(|it| it.test(format, &invocation.text("server")));
    if format == Format::Json {
        line(Object::new().raw("passed", tested.is_ok()).end())?;
    }
    tested
}

/// Builds the module in the current directory into `<name>.wasm`.
pub fn build(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation)?;
    let format = Format::parse(&invocation.text("write-out"))?;
    let file = Project::in_current_dir()?.build()?;
    let next = "instarctl module deploy --grant PREFIX, or instarctl module bench";
    print_result(format, "file", &file, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_rejected() {
        for name in ["Counter", "1st", "a_b", "", "a/b", &"a".repeat(65)] {
            assert!(Project::Go.name_error(name).is_some(), "{name}");
        }
        assert!(Project::Rust.name_error("struct").is_some());
        assert_eq!(Project::C.name_error("struct"), None);
    }
}
