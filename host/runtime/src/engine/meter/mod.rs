//! Rewrites a guest to count its own fuel, by the rules in `docs/contributing/execution.md`. Wasmtime's own fuel
//! counting is not used, so upgrading wasmtime cannot change a result.
//!
//! This is the last rewrite: the instructions that the earlier ones add cost fuel like the guest's
//! own, and those that are added here are free.
//!
//! The *counter* holds the fuel that is left, as an `i64`. The host reads and writes it between
//! calls and in imports. A function works on a copy in a local (`function.rs`).
//!
//! Invariant: the guest's own code cannot reach the counter. The guest is validated before anything
//! is added, so it cannot refer to the index of an added item.
//!
//! Fuel is checked only at these points. A call fails if it has no fuel left at a check. A call that overdraws its
//! budget after its last check still succeeds.
//!
//! - On entering a function, and at the start of each round of a `loop`.
//! - Before a bulk instruction or `memory.grow`, with its price deducted. There is no check if the length is a constant
//!   that costs at most 128 units (`constants.rs`).
//! - In a call to the host, which fails if its price exceeds the remaining fuel.
//!
//! A call that traps is charged only for the fuel that it had used at its last call, return or `unreachable`. A load or
//! store whose constant offset exceeds the memory's maximum is such a point too.
//!
//! Instantiating a component has a separate budget of the same size, which pays for start functions and for initial
//! values that must be computed (`start.rs`).

mod component;
mod constants;
mod function;
mod outline;
mod start;
#[cfg(test)]
mod tests;

pub(crate) use component::{HOST_IMPORT, meter_component};
use function::{Counter, Meter};
use outline::Outline;
use wasm_encoder::reencode::{self, Reencode};
use wasm_encoder::{
    ConstExpr, ElementSection, EntityType, ExportKind, ExportSection, FunctionSection,
    GlobalSection, GlobalType, ImportSection, StartSection, ValType,
};
use wasmtime::wasmparser::Payload;

use super::prices::Prices;
use super::rewrite::{AddedTypes, RewriteError, Sections};

/// What a guest writes to the counter before it executes `unreachable` for lack of fuel.
pub(crate) const EXHAUSTED: i64 = i64::MIN;
/// The export of a core module's counter.
pub(crate) const COUNTER_EXPORT: &str = "instar:fuel";

/// The fuel that is left, for a value of the counter. A guest overdraws it between two checks.
pub(crate) fn fuel_of(counter: i64) -> u64 {
    u64::try_from(counter).unwrap_or(0)
}

/// The value of the counter for this much fuel.
pub(crate) fn counter_of(fuel: u64) -> i64 {
    i64::try_from(fuel).unwrap_or(i64::MAX)
}

/// Meters a core module that runs on its own. Its counter is an exported global, and starts full.
pub(crate) fn meter_module(core: &[u8], prices: &Prices) -> Result<Vec<u8>, RewriteError> {
    let (outline, functions) = Outline::parse(core)?;
    for payload in &outline.sections {
        let Payload::ExportSection(exports) = payload else { continue };
        for export in exports.clone() {
            if export?.name == COUNTER_EXPORT {
                return Err(RewriteError::ReservedExport(COUNTER_EXPORT));
            }
        }
    }
    let mut sections = Sections::parse(core)?;
    let mut types = AddedTypes::after(outline.types);
    let counter = outline.globals + function::SPARE_GLOBALS;
    let meter = Meter { outline: &outline, prices, counter: Counter::Global(counter) };
    let code = meter.rewrite_all(functions, &mut types)?;
    let mut globals = function::spare_globals();
    let kind = GlobalType { val_type: ValType::I64, mutable: true, shared: false };
    sections.append(globals.global(kind, &ConstExpr::i64_const(i64::MAX)))?;
    sections.append(ExportSection::new().export(COUNTER_EXPORT, ExportKind::Global, counter))?;
    sections.append(types.section())?;
    sections.replace(&code)?;
    Ok(sections.finish())
}

/// Meters a core module of a component. Its counter is in the host: see `component.rs`.
fn meter_part(core: &[u8], prices: &Prices) -> Result<Vec<u8>, RewriteError> {
    let (outline, functions) = Outline::parse(core)?;
    let mut sections = Sections::parse(core)?;
    let mut types = AddedTypes::after(outline.types);
    import_counter(&outline, &mut sections, &mut types)?;
    let meter = Meter { outline: &outline, prices, counter: Counter::Host };
    let mut code = meter.rewrite_all(functions, &mut types)?;
    if let Some(cost) = start::cost(&outline, prices)? {
        code.raw(&meter.start_function(&cost));
        sections.append(FunctionSection::new().function(types.add(&[], &[])))?;
        let function_index = meter.counter.function_index(outline.functions);
        sections.replace(&StartSection { function_index })?;
    }
    sections.append(&function::spare_globals())?;
    sections.append(types.section())?;
    sections.replace(&code)?;
    Ok(sections.finish())
}

/// Imports the functions that access the host's counter as the first ones, and renumbers the others
/// everywhere but in the code.
fn import_counter(
    outline: &Outline<'_>,
    sections: &mut Sections,
    types: &mut AddedTypes,
) -> Result<(), RewriteError> {
    let mut imports = ImportSection::new();
    for access in function::HOST_FUNCTIONS {
        let parameters = vec![ValType::I64; access.parameters.len()];
        let results: &[_] = if access.has_result { &[ValType::I64] } else { &[] };
        let kind = EntityType::Function(types.add(&parameters, results));
        imports.import(HOST_IMPORT, access.name, kind);
    }
    for payload in &outline.sections {
        match payload {
            Payload::ImportSection(own) => {
                for import in own.clone().into_imports() {
                    let import = import?;
                    if import.module == HOST_IMPORT {
                        return Err(RewriteError::ReservedImport(HOST_IMPORT));
                    }
                    imports.import(import.module, import.name, Renumber.entity_type(import.ty)?);
                }
            }
            Payload::GlobalSection(own) => {
                let mut globals = GlobalSection::new();
                Renumber.parse_global_section(&mut globals, own.clone())?;
                sections.replace(&globals)?;
            }
            Payload::ExportSection(own) => {
                let mut exports = ExportSection::new();
                Renumber.parse_export_section(&mut exports, own.clone())?;
                sections.replace(&exports)?;
            }
            Payload::ElementSection(own) => {
                let mut elements = ElementSection::new();
                Renumber.parse_element_section(&mut elements, own.clone())?;
                sections.replace(&elements)?;
            }
            _ => {}
        }
    }
    Ok(sections.replace(&imports)?)
}

struct Renumber;

impl Reencode for Renumber {
    type Error = std::convert::Infallible;

    fn function_index(&mut self, own: u32) -> Result<u32, reencode::Error> {
        Ok(Counter::Host.function_index(own))
    }
}
