//! Checks on a component before it is compiled, and on the names that it declares.

use std::collections::BTreeSet;

use instar_config::limits::{
    COMPONENT_FUNCTIONS, HOST_TABLES_FROM, MACHINE_NAME_BYTES, MACHINE_TABLES,
};
use instar_storage::{TableId, TableKind, TableSpec};
use wasmtime::component::{Component, ComponentExportIndex};
use wasmtime::wasmparser::{Parser, Payload};

use crate::runtime::machine::abi;
use crate::runtime::machine::wit_version::WitVersion;
use crate::runtime::{Description, Fault, RuntimeError};

/// Rejects bytes that are not a component, with a shorter message than wasmtime's.
pub(crate) fn check_preamble(component: &[u8]) -> Result<(), RuntimeError> {
    let reason = if !component.starts_with(b"\0asm") {
        "it is no WebAssembly"
    } else if Parser::is_core_wasm(component) {
        "it is a core module, and `wasm-tools component new` makes a component of it"
    } else {
        return Ok(());
    };
    Err(RuntimeError::Invalid(reason.to_owned()))
}

/// Rejects a component with too many functions. Parse errors are left for the compiler to report.
/// Call this only for new components: one that the cluster already runs must be compiled
/// regardless.
pub(crate) fn check_functions(component: &[u8]) -> Result<(), RuntimeError> {
    let payloads = Parser::new(0).parse_all(component).map_while(Result::ok);
    let functions = payloads.map(|payload| match payload {
        Payload::FunctionSection(functions) => u64::from(functions.count()),
        _ => 0,
    });
    match functions.sum() {
        0..=COMPONENT_FUNCTIONS => Ok(()),
        functions => Err(RuntimeError::TooManyFunctions { functions }),
    }
}

/// The indices of a state machine's exported functions.
pub(crate) struct Exports {
    pub describe: ComponentExportIndex,
    pub admit: ComponentExportIndex,
    pub apply: ComponentExportIndex,
    pub query: ComponentExportIndex,
    /// Added in version 2 of the WIT interface.
    pub figures: Option<ComponentExportIndex>,
    pub next_task: ComponentExportIndex,
    pub rebuild: ComponentExportIndex,
    pub migrate: ComponentExportIndex,
    pub check: ComponentExportIndex,
}

impl Exports {
    pub fn find(component: &Component, wit_version: WitVersion) -> Result<Self, RuntimeError> {
        let find = |name| {
            component
                .get_export_index(None, name)
                .ok_or_else(|| RuntimeError::Export { name, reason: "it is missing".to_owned() })
        };
        Ok(Exports {
            describe: find("describe")?,
            admit: find("admit")?,
            apply: find("apply")?,
            query: find("query")?,
            figures: match wit_version {
                WitVersion::V1 => None,
                WitVersion::V2 => Some(find("figures")?),
            },
            next_task: find("next-task")?,
            rebuild: find("rebuild")?,
            migrate: find("migrate")?,
            check: find("check")?,
        })
    }
}

impl Description {
    /// Returns the kind of a declared table.
    pub(crate) fn kind(&self, table: TableId) -> Result<TableKind, Fault> {
        self.tables
            .iter()
            .find(|spec| spec.id == table)
            .map(|spec| spec.kind)
            .ok_or_else(|| Fault::new(format!("it named table {table}, which it does not declare")))
    }
}

impl TryFrom<abi::Description> for Description {
    type Error = RuntimeError;

    fn try_from(description: abi::Description) -> Result<Self, RuntimeError> {
        let invalid = |reason: String| Err(RuntimeError::Description(reason));
        for (what, text) in [("name", &description.name), ("version", &description.version)] {
            if !is_name(text) {
                return invalid(format!("its {what} is {text:?}"));
            }
        }
        if description.tables.len() > MACHINE_TABLES {
            let tables = description.tables.len();
            return invalid(format!("it declares {tables} tables; {MACHINE_TABLES} are allowed"));
        }
        let (mut ids, mut names) = (BTreeSet::new(), BTreeSet::new());
        for table in &description.tables {
            if !is_name(&table.name) {
                return invalid(format!("a table's name is {:?}", table.name));
            }
            if table.table >= HOST_TABLES_FROM {
                return invalid(format!("its table {} has an id of the host's", table.name));
            }
            if !ids.insert(table.table) || !names.insert(&table.name) {
                return invalid(format!(
                    "it declares table {} ({}) twice",
                    table.table, table.name
                ));
            }
        }
        let tables = description.tables.iter().map(|table| TableSpec {
            id: table.table,
            name: table.name.clone(),
            kind: match table.kind {
                abi::TableKind::Durable => TableKind::Durable,
                abi::TableKind::Derived => TableKind::Derived,
            },
        });
        Ok(Description {
            tables: tables.collect(),
            name: description.name,
            version: description.version,
            schema_version: description.schema_version,
        })
    }
}

/// Names appear in logs, metrics and terminals, so they must be short, printable ASCII without
/// spaces.
pub(crate) fn is_name(text: &str) -> bool {
    (1..=MACHINE_NAME_BYTES).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_graphic())
}
