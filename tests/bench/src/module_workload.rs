//! The workloads of version 2 modules: their kinds, their data, and how their modules are built and
//! installed.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use bytes::Bytes;
use proto::instar::v1 as pb;
use serde_json::{Value, json};

use super::error::BenchError;
use super::message::framed;
use tests::{guests, guests_ts};

/// The key that all clients of a counter increment. The C template derives it from its name.
pub const COUNTER_KEY: &str = "/bench/count";
pub const COUNTER_PREFIX: &str = "/bench/";
const C_MODULE: &str = "bench";

/// The values that `module-search` filters, and how many of them are unhealthy.
pub const HEALTHY: &[u8] =
    br#"{"status":"healthy","address":"10.0.0.1:8080","zone":"eu-west-1a","weight":100}"#;
pub const UNHEALTHY: &[u8] =
    br#"{"status":"unhealthy","address":"10.0.0.2:8080","zone":"eu-west-1b","weight":0}"#;
pub const UNHEALTHY_VALUES: u64 = 100;
/// The prefix covers the keys numbered below 100,000.
pub const FILTER: &str = r#"{"prefix":"bench/00000","where":"status == \"unhealthy\""}"#;

const DOCUMENT_BYTES: usize = 1_024;

/// What a module workload measures.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ModuleLoad {
    /// Puts that an empty `admit` sees.
    Admit,
    /// Puts that an empty `react` sees.
    React,
    /// Puts of documents that `policy` checks against a schema. etcd does not check them.
    Policy,
    /// Puts while `search` filters many values in a loop.
    Search,
    /// Increments of one key: calls of `counter`, or a compare-and-swap loop on etcd.
    Counter,
    /// Increments of one key by a module in this language.
    Call(Language),
}

impl ModuleLoad {
    /// Whether it is compared with the same server without the module.
    pub fn has_baseline(self) -> bool {
        matches!(self, Self::Admit | Self::React | Self::Search)
    }

    /// Whether it is compared with etcd.
    pub fn runs_on_etcd(self) -> bool {
        matches!(self, Self::Policy | Self::Counter)
    }
}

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
    pub fn build(self, instarctl: &Path) -> Result<Vec<u8>, BenchError> {
        let built = match self {
            Self::Rust => Ok(modules::PROBE),
            Self::C => return build_c_template(instarctl),
            Self::Go => guests::probe_go().map_err(|error| error.to_string()),
            Self::TypeScript => guests_ts::probe_ts().map_err(|error| error.to_string()),
        };
        built.map(<[u8]>::to_vec).map_err(BenchError::Load)
    }
}

fn build_c_template(instarctl: &Path) -> Result<Vec<u8>, BenchError> {
    let directory = tempfile::tempdir().map_err(BenchError::io("create a directory"))?;
    let project = directory.path().join(C_MODULE);
    let new = ["new", C_MODULE, "--lang", "c", "--template", "call"];
    module_command(instarctl, directory.path(), &new)?;
    module_command(instarctl, &project, &["build"])?;
    let built = std::fs::read(project.join(format!("{C_MODULE}.wasm")));
    built.map_err(BenchError::io("read the module in C"))
}

/// A module whose call adds 1 to [`COUNTER_KEY`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Incrementer {
    /// The standard module `counter`.
    Counter,
    Written(Language),
}

impl Incrementer {
    /// The module's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Written(Language::C) => C_MODULE,
            Self::Written(_) => "probe",
        }
    }

    /// The framed call.
    pub fn request(self) -> Bytes {
        let (procedure, argument) = match self {
            Self::Counter => ("add", json!({"key": COUNTER_KEY})),
            Self::Written(Language::C) => ("add", json!(1)),
            Self::Written(_) => ("run", json!([{"op": "add", "key": COUNTER_KEY}])),
        };
        framed(&pb::CallModuleRequest {
            name: self.name().to_owned(),
            procedure: procedure.to_owned(),
            argument: argument.to_string().into(),
        })
    }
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
    member: SocketAddr,
    (name, grant): (&str, &str),
    config: &str,
) -> Result<(), BenchError> {
    let directory = tempfile::tempdir().map_err(BenchError::io("create a directory"))?;
    let written = std::fs::write(directory.path().join("config"), config);
    written.map_err(BenchError::io("write a module's configuration"))?;
    let endpoints = format!("--endpoints={member}");
    let install = ["install", name, "--grant", grant, "--config", "config"];
    let connection = [&endpoints, "--dial-timeout=60s", "--command-timeout=600s"];
    module_command(instarctl, directory.path(), &[&install[..], &connection].concat())
}

fn module_command(program: &Path, directory: &Path, arguments: &[&str]) -> Result<(), BenchError> {
    // A relative path would be resolved in `directory`.
    let missing = |_| BenchError::NoBinary { label: "instarctl".into(), path: program.into() };
    let mut command = Command::new(program.canonicalize().map_err(missing)?);
    let output = command.arg("module").args(arguments).current_dir(directory).output();
    let output = output.map_err(BenchError::io("run instarctl"))?;
    if output.status.success() {
        return Ok(());
    }
    let error = String::from_utf8_lossy(&output.stderr);
    Err(BenchError::Load(format!("instarctl module {}: {}", arguments.join(" "), error.trim())))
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
