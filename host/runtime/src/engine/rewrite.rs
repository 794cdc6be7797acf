//! What the rewrites of guests share: their errors, and editing a binary section by section.

use std::collections::BTreeMap;

use wasm_encoder::reencode::{self, Reencode, RoundtripReencoder};
use wasm_encoder::{BlockType, Encode, RawSection, Section, SectionId, TypeSection, ValType};
use wasmtime::wasmparser::{
    BinaryReader, BinaryReaderError, FuncValidator, ModuleArity, ValidatorResources,
};

/// Components inside components.
pub(super) const NESTING: usize = 16;

/// Why a guest cannot be rewritten.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RewriteError {
    #[error(transparent)]
    Invalid(#[from] BinaryReaderError),
    #[error(transparent)]
    Unsupported(#[from] reencode::Error),
    #[error("{0}: build it from a single core module")]
    Component(String),
    #[error(
        "function {function} may need {bytes} bytes of stack, and the limit for one function is \
         {limit}: split it"
    )]
    FrameTooLarge { function: u32, bytes: u64, limit: u32 },
    #[error(
        "function {function} has {bytes} bytes with the code that counts its fuel, and the limit \
         for one function is {limit}: split it"
    )]
    FunctionTooLarge { function: u32, bytes: usize, limit: usize },
    #[error("it nests components more than {NESTING} deep: build it from a single core module")]
    TooDeeplyNested,
    #[error(
        "it may call its own functions through the canonical ABI, where Instar cannot count fuel: \
         build it from a single core module, without composing it with other components"
    )]
    Composed,
    #[error("it imports from `{0}`, a name that Instar reserves: rename that import")]
    ReservedImport(&'static str),
    #[error("it exports `{0}`, a name that Instar reserves: rename that export")]
    ReservedExport(&'static str),
}

/// The function types that a rewrite appends to a core module's own.
#[derive(Default)]
pub(super) struct AddedTypes {
    own: u32,
    section: TypeSection,
    /// The block type for the results of each function type that has several.
    block_types: BTreeMap<u32, u32>,
}

impl AddedTypes {
    pub fn after(own: u32) -> Self {
        Self { own, ..Self::default() }
    }

    /// Returns the index of the new type.
    pub fn add(&mut self, parameters: &[ValType], results: &[ValType]) -> u32 {
        self.section.ty().function(parameters.iter().copied(), results.iter().copied());
        self.own + self.section.len() - 1
    }

    /// The type of a block that can take the place of a function as a target of branches.
    pub fn results_of(
        &mut self,
        function: &FuncValidator<ValidatorResources>,
    ) -> Result<BlockType, RewriteError> {
        let own = function.type_index_of_function(function.index());
        let own = own.and_then(|index| Some((index, function.sub_type_at(index)?)));
        let (index, own) = own.expect("a valid function has a type");
        let results = own.unwrap_func().results().iter();
        let results = results.map(|kind| RoundtripReencoder.val_type(*kind));
        Ok(match results.collect::<Result<Vec<_>, _>>()?[..] {
            [] => BlockType::Empty,
            [single] => BlockType::Result(single),
            ref several => {
                let known = self.block_types.get(&index).copied();
                let added = known.unwrap_or_else(|| self.add(&[], several));
                self.block_types.insert(index, added);
                BlockType::FunctionType(added)
            }
        })
    }

    pub fn section(&self) -> &TypeSection {
        &self.section
    }
}

/// The magic number and the version.
const PREAMBLE_BYTES: usize = 8;

/// The order that the sections of a core module must have.
const ORDER: [SectionId; 13] = {
    use SectionId::*;
    [
        Type, Import, Function, Table, Memory, Tag, Global, Export, Start, Element, DataCount,
        Code, Data,
    ]
};

/// A core module or a component.
pub(crate) struct Sections {
    preamble: Vec<u8>,
    /// The ID and the content of each section.
    pub list: Vec<(u8, Vec<u8>)>,
}

impl Sections {
    pub fn parse(binary: &[u8]) -> Result<Self, BinaryReaderError> {
        let mut reader = BinaryReader::new(binary, 0);
        let preamble = reader.read_bytes(PREAMBLE_BYTES)?.to_vec();
        let mut list = Vec::new();
        while !reader.eof() {
            let (id, length) = (reader.read_u8()?, reader.read_var_u32()?);
            let content = reader.read_bytes(length as usize)?;
            // Custom sections affect no result, and some refer to offsets in the code.
            if id != SectionId::Custom as u8 {
                list.push((id, content.to_vec()));
            }
        }
        Ok(Self { preamble, list })
    }

    /// Replaces a section of a core module, or adds it.
    pub fn replace(&mut self, section: &impl Section) -> Result<(), BinaryReaderError> {
        self.list.retain(|(id, _)| *id != section.id());
        self.append(section)
    }

    /// Appends entries to a section of a core module, which is created if it is missing.
    pub fn append(&mut self, added: &impl Section) -> Result<(), BinaryReaderError> {
        let mut encoded = Vec::new();
        added.encode(&mut encoded);
        let (_size, content) = split_number(&encoded)?;
        let rank = |id: u8| ORDER.iter().position(|known| *known as u8 == id);
        let at = self.list.partition_point(|(id, _)| rank(*id) < rank(added.id()));
        let Some((_, own)) = self.list.get_mut(at).filter(|(id, _)| *id == added.id()) else {
            self.list.insert(at, (added.id(), content.to_vec()));
            return Ok(());
        };
        let ((own_count, own_entries), (count, entries)) =
            (split_number(own)?, split_number(content)?);
        let mut merged = Vec::new();
        (own_count + count).encode(&mut merged);
        *own = [&merged, own_entries, entries].concat();
        Ok(())
    }

    pub fn finish(self) -> Vec<u8> {
        let mut binary = self.preamble;
        for (id, data) in &self.list {
            RawSection { id: *id, data }.append_to(&mut binary);
        }
        binary
    }
}

fn split_number(bytes: &[u8]) -> Result<(u32, &[u8]), BinaryReaderError> {
    let mut reader = BinaryReader::new(bytes, 0);
    Ok((reader.read_var_u32()?, &bytes[reader.current_position()..]))
}
