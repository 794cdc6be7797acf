//! How the modules of the workloads are built, configured and installed.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use ::tests::{guests, guests_ts};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::calls::Action;
use crate::grpc::Endpoint;

/// The key that all clients of a counter increment. The C template derives it from its name.
pub const COUNTER_KEY: &str = "/bench/count";
pub const COUNTER_PREFIX: &str = "/bench/";
const C_MODULE: &str = "bench";
/// An increment by the standard module.
pub const COUNTER_CALL: Action =
    Action::Call { module: "counter", procedure: "add", argument: r#"{"key":"/bench/count"}"# };
const DOCUMENT_BYTES: usize = 1_024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Language {
    Rust,
    C,
    Go,
    TypeScript,
}

impl Language {
    /// Why a module in this language cannot be built here, if it cannot.
    pub fn missing_toolchain(self) -> Option<String> {
        match self {
            Self::Rust => None,
            Self::C => ["clang", "wasm-ld"].into_iter().find_map(|program| {
                let error = Command::new(program).arg("--version").output().err()?;
                Some(format!("cannot run {program} ({error}); install clang and lld"))
            }),
            Self::Go => guests::find_go().err().map(|error| error.to_string()),
            Self::TypeScript => guests_ts::find_node().err().map(|error| error.to_string()),
        }
    }

    /// Builds the module that increments [`COUNTER_KEY`].
    pub fn build(self, instarctl: &Path) -> Result<Vec<u8>> {
        Ok(match self {
            Self::Rust => modules::PROBE.to_vec(),
            Self::C => build_c_template(instarctl)?,
            Self::Go => guests::probe_go()?.to_vec(),
            Self::TypeScript => guests_ts::probe_ts()?.to_vec(),
        })
    }

    /// The name of that module, and the call.
    pub fn call(self) -> (&'static str, Action) {
        let (module, procedure, argument) = match self {
            Self::C => (C_MODULE, "add", "1"),
            _ => ("probe", "run", r#"[{"op":"add","key":"/bench/count"}]"#),
        };
        (module, Action::Call { module, procedure, argument })
    }
}

fn build_c_template(instarctl: &Path) -> Result<Vec<u8>> {
    let directory = tempfile::tempdir()?;
    let project = directory.path().join(C_MODULE);
    let new = ["new", C_MODULE, "--lang", "c", "--template", "call"];
    module_command(instarctl, directory.path(), &new)?;
    module_command(instarctl, &project, &["build"])?;
    std::fs::read(project.join(format!("{C_MODULE}.wasm"))).context("cannot read the module in C")
}

/// A service's configuration of [`DOCUMENT_BYTES`] bytes, which [`policy_rules`] accepts.
pub fn document() -> &'static [u8] {
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| {
        let port = |at| json!({"name": format!("port-{at}"), "port": 8080 + at, "protocol": "TCP"});
        let variable = |at| json!({"name": format!("SETTING_{at}"), "value": "a typical value"});
        let mut document = json!({
            "name": "web-frontend",
            "image": "example/web-frontend:1.24.3",
            "replicas": 3,
            "labels": {"app": "web", "team": "storefront", "tier": "frontend"},
            "ports": (0..4).map(port).collect::<Value>(),
            "env": (0..12).map(variable).collect::<Value>(),
            "description": "",
        });
        document["description"] = "x".repeat(DOCUMENT_BYTES - document.to_string().len()).into();
        document.to_string()
    });
    DOCUMENT.as_bytes()
}

/// The configuration of `policy`: one schema, which constrains every field of the document.
pub fn policy_rules() -> String {
    let object = |properties: Value| {
        let required: Vec<_> =
            properties.as_object().into_iter().flatten().map(|it| it.0).collect();
        json!({
            "type": "object",
            "required": required,
            "additionalProperties": false,
            "properties": properties,
        })
    };
    let text = json!({"type": "string", "maxLength": 256});
    let port = object(json!({
        "name": text,
        "port": {"type": "integer", "minimum": 1, "maximum": 65_535},
        "protocol": {"enum": ["TCP", "UDP"]},
    }));
    let schema = object(json!({
        "name": {"type": "string", "pattern": "^[a-z][a-z0-9-]*$"},
        "image": text,
        "replicas": {"type": "integer", "minimum": 0, "maximum": 5},
        "labels": {"type": "object", "additionalProperties": text},
        "ports": {"type": "array", "items": port},
        "env": {"type": "array", "items": object(json!({"name": text, "value": text}))},
        "description": text,
    }));
    json!({"rules": [{"name": "shape", "schema": schema}]}).to_string()
}

/// Installs a standard module. `instarctl` is the only program that contains them.
pub fn install(
    instarctl: &Path,
    member: Endpoint,
    (name, grant): (&str, &str),
    config: &str,
) -> Result<()> {
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("config"), config)?;
    let endpoints = format!("--endpoints={member}");
    let install = ["install", name, "--grant", grant, "--config", "config"];
    let connection = [&endpoints, "--dial-timeout=60s", "--command-timeout=600s"];
    module_command(instarctl, directory.path(), &[&install[..], &connection].concat())
}

pub fn mount(instarctl: &Path, member: Endpoint, name: &str, prefix: &str) -> Result<()> {
    let endpoints = format!("--endpoints={member}");
    module_command(instarctl, Path::new("."), &["configure", name, "--mount", prefix, &endpoints])
}

fn module_command(program: &Path, directory: &Path, arguments: &[&str]) -> Result<()> {
    // A relative path would be resolved in `directory`.
    let missing = || format!("{} is missing; `cargo xtask bench` builds it", program.display());
    let mut command = Command::new(program.canonicalize().with_context(missing)?);
    let output = command.arg("module").args(arguments).current_dir(directory).output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "instarctl module {}: {}", arguments.join(" "), error.trim());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn document_has_its_size_and_the_schema_covers_every_field() {
        assert_eq!(document().len(), DOCUMENT_BYTES);
        let document: Value = serde_json::from_slice(document()).expect("JSON");
        let rules: Value = serde_json::from_str(&policy_rules()).expect("JSON");
        let fields: Vec<_> = document.as_object().expect("an object").keys().collect();
        let required = rules["rules"][0]["schema"]["required"].as_array().expect("a list");
        assert!(required.iter().map(Value::as_str).eq(fields.iter().map(|it| Some(it.as_str()))));
    }
}
