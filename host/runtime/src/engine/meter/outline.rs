//! Validates the sections of a core module, and collects what metering needs to know about them.

use std::collections::BTreeMap;

use wasmtime::WasmFeatures;
use wasmtime::wasmparser::{
    BinaryReaderError, ConstExpr, FuncToValidate, FunctionBody, MemoryType, Operator, Parser,
    Payload, TableType, TypeRef, ValidPayload, Validator, ValidatorResources,
};

use crate::engine::features::guest_features;

pub(super) const PAGE_BYTES: u64 = 1 << 16;

/// A function whose body has not been validated yet.
pub(super) type Unchecked<'a> = (FuncToValidate<ValidatorResources>, FunctionBody<'a>);

/// The counts and lists include imported items, which come first.
#[derive(Default)]
pub(super) struct Outline<'a> {
    pub binary: &'a [u8],
    /// All but the code.
    pub sections: Vec<Payload<'a>>,
    pub types: u32,
    pub functions: u32,
    pub globals: u32,
    /// The immutable globals that are defined as an `i32.const`.
    pub constant_globals: BTreeMap<u32, u32>,
    pub memories: Vec<MemoryType>,
    pub imported_memories: usize,
    pub tables: Vec<TableType>,
    pub imported_tables: usize,
}

impl<'a> Outline<'a> {
    pub fn parse(binary: &'a [u8]) -> Result<(Self, Vec<Unchecked<'a>>), BinaryReaderError> {
        // The earlier rewrites use these, and have rejected a guest that does.
        let added = WasmFeatures::FUNCTION_REFERENCES | WasmFeatures::MULTI_MEMORY;
        let features = guest_features().union(added).difference(WasmFeatures::COMPONENT_MODEL);
        let mut validator = Validator::new_with_features(features);
        let mut parser = Parser::new(0);
        parser.set_features(features);
        let mut outline = Outline { binary, ..Outline::default() };
        let mut functions = Vec::new();
        for payload in parser.parse_all(binary) {
            let payload = payload?;
            match validator.payload(&payload)? {
                ValidPayload::Func(function, body) => functions.push((function, body)),
                ValidPayload::End(types) => {
                    outline.types = types.as_ref().core_type_count_in_module();
                    outline.functions = types.as_ref().function_count();
                }
                _ => {
                    outline.note(&payload)?;
                    outline.sections.push(payload);
                }
            }
        }
        Ok((outline, functions))
    }

    fn note(&mut self, payload: &Payload<'_>) -> Result<(), BinaryReaderError> {
        match payload {
            Payload::ImportSection(imports) => {
                for import in imports.clone().into_imports() {
                    match import?.ty {
                        TypeRef::Global(_) => self.globals += 1,
                        TypeRef::Memory(memory) => self.memories.push(memory),
                        TypeRef::Table(table) => self.tables.push(table),
                        _ => {}
                    }
                }
                self.imported_memories = self.memories.len();
                self.imported_tables = self.tables.len();
            }
            Payload::MemorySection(memories) => {
                for memory in memories.clone() {
                    self.memories.push(memory?);
                }
            }
            Payload::TableSection(tables) => {
                for table in tables.clone() {
                    self.tables.push(table?.ty);
                }
            }
            Payload::GlobalSection(globals) => {
                for global in globals.clone() {
                    let global = global?;
                    if !global.ty.mutable
                        && let Some(value) = literal(&global.init_expr)?
                    {
                        self.constant_globals.insert(self.globals, value);
                    }
                    self.globals += 1;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// The instructions of a constant expression, without its `end`.
pub(super) fn instructions<'a>(
    expression: &ConstExpr<'a>,
) -> Result<Vec<Operator<'a>>, BinaryReaderError> {
    let mut all = expression.get_operators_reader().into_iter().collect::<Result<Vec<_>, _>>()?;
    all.pop();
    Ok(all)
}

/// The value of an expression that is a single `i32.const`.
pub(super) fn literal(expression: &ConstExpr<'_>) -> Result<Option<u32>, BinaryReaderError> {
    Ok(match instructions(expression)?[..] {
        [Operator::I32Const { value }] => Some(value.cast_unsigned()),
        _ => None,
    })
}
