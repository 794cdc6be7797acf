//! Edits a WebAssembly binary section by section. Entries are only appended, so no index changes.

use wasm_encoder::{Encode, RawSection, Section, SectionId};
use wasmtime::wasmparser::{BinaryReader, BinaryReaderError};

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

    /// Empties a section of a core module.
    pub fn clear(&mut self, id: SectionId) {
        self.list.retain(|(found, _)| *found != id as u8);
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
