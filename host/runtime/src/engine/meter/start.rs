//! The fuel that the instantiation of a core module in a component costs.
//!
//! Every call begins with a full budget, so this matters only where a budget is too small to
//! instantiate the guest. Initial values that can be laid out ahead of time are free.

use std::ops::Range;

use wasmtime::wasmparser::{
    BinaryReaderError, DataKind, DataSectionReader, ElementItems, ElementKind,
    ElementSectionReader, GlobalSectionReader, Operator, Payload,
};

use super::outline::{Outline, PAGE_BYTES, instructions, literal};
use crate::engine::prices::{PER_FUNCTION, Prices, UNCHECKED_BULK_FUEL};

/// Data that spans less than this is laid out ahead of time, however sparse it is.
const SPARSE_IMAGE_BYTES: u64 = 16 << 20;
/// The elements of a table that are laid out ahead of time.
const TABLE_IMAGE_ELEMENTS: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct StartCost {
    /// The fuel up to the last check.
    pub checked: u64,
    /// The fuel after that. It is charged only before a start function.
    pub unchecked: u64,
    /// The module's own start function.
    pub function: Option<u32>,
    /// Whether anything is left to do at instantiation.
    has_work: bool,
}

/// Returns `None` if instantiation is free.
pub(super) fn cost(
    outline: &Outline<'_>,
    prices: &Prices,
) -> Result<Option<StartCost>, BinaryReaderError> {
    let mut cost = StartCost { checked: PER_FUNCTION, ..StartCost::default() };
    for section in &outline.sections {
        match section {
            Payload::GlobalSection(globals) => cost.add_globals(globals.clone())?,
            Payload::StartSection { func, .. } => cost.function = Some(*func),
            Payload::ElementSection(elements) => {
                cost.add_passive_elements(elements.clone())?;
                cost.add_active_elements(elements.clone(), outline, prices)?;
            }
            Payload::DataSection(data) => cost.add_data(data.clone(), outline)?,
            _ => {}
        }
    }
    if cost.function.is_some() {
        cost.add(1);
    }
    Ok(if cost.has_work { Some(cost) } else { None })
}

impl StartCost {
    fn add(&mut self, fuel: u64) {
        self.has_work = true;
        self.unchecked += fuel;
    }

    fn check(&mut self) {
        self.checked += std::mem::take(&mut self.unchecked);
    }

    fn add_globals(&mut self, globals: GlobalSectionReader<'_>) -> Result<(), BinaryReaderError> {
        use Operator as Op;
        for global in globals {
            match &instructions(&global?.init_expr)?[..] {
                [Op::I32Const { .. } | Op::I64Const { .. }]
                | [Op::F32Const { .. } | Op::F64Const { .. } | Op::V128Const { .. }] => {}
                computed => self.add(computed.len() as u64),
            }
        }
        Ok(())
    }

    fn add_passive_elements(
        &mut self,
        segments: ElementSectionReader<'_>,
    ) -> Result<(), BinaryReaderError> {
        for segment in segments {
            let segment = segment?;
            if matches!(segment.kind, ElementKind::Passive) {
                self.add(expression_fuel(segment.items)?);
            }
        }
        Ok(())
    }

    /// Segments are free up to the first that cannot be laid out ahead of time.
    fn add_active_elements(
        &mut self,
        segments: ElementSectionReader<'_>,
        outline: &Outline<'_>,
        prices: &Prices,
    ) -> Result<(), BinaryReaderError> {
        let mut is_free = true;
        for segment in segments {
            let segment = segment?;
            let ElementKind::Active { table_index, offset_expr } = segment.kind else { continue };
            let table = table_index.unwrap_or(0) as usize;
            let (length, has_expressions) = match &segment.items {
                ElementItems::Functions(functions) => (u64::from(functions.count()), false),
                ElementItems::Expressions(_, expressions) => (expressions.count().into(), true),
            };
            let room = outline.tables[table].initial.min(TABLE_IMAGE_ELEMENTS);
            let fits = literal(&offset_expr)?.is_some_and(|at| u64::from(at) + length <= room);
            is_free &= fits && !has_expressions && table >= outline.imported_tables;
            if is_free {
                continue;
            }
            let fuel = length * prices.per_element_copied;
            self.add(instructions(&offset_expr)?.len() as u64 + fuel);
            if fuel > UNCHECKED_BULK_FUEL {
                self.check();
            }
            self.add(expression_fuel(segment.items)?);
        }
        Ok(())
    }

    /// Either all segments are laid out ahead of time, or none is.
    fn add_data(
        &mut self,
        segments: DataSectionReader<'_>,
        outline: &Outline<'_>,
    ) -> Result<(), BinaryReaderError> {
        let (mut fuel, mut placed, mut all_fit) = (0, Vec::new(), true);
        for segment in segments {
            let segment = segment?;
            let DataKind::Active { memory_index, offset_expr } = segment.kind else { continue };
            let (memory, length) = (memory_index as usize, segment.data.len() as u64);
            fuel += instructions(&offset_expr)?.len() as u64 + length;
            let room = outline.memories[memory].initial * PAGE_BYTES;
            match literal(&offset_expr)?.map(u64::from) {
                Some(at) if at + length <= room && memory >= outline.imported_memories => {
                    placed.push(at..at + length);
                }
                _ => all_fit = false,
            }
        }
        placed.retain(|range| !range.is_empty());
        if !all_fit || is_sparse(&placed) {
            self.add(fuel);
            self.check();
        } else if !placed.is_empty() {
            // The released environments lose the fuel that is unchecked at this point.
            self.unchecked = 0;
        }
        Ok(())
    }
}

/// Whether data at these addresses is too sparse to be laid out ahead of time.
fn is_sparse(segments: &[Range<u64>]) -> bool {
    let start = segments.iter().map(|it| it.start).min().unwrap_or(0);
    let end = segments.iter().map(|it| it.end).max().unwrap_or(0);
    let bytes: u64 = segments.iter().map(|it| it.end - it.start).sum();
    end - start >= SPARSE_IMAGE_BYTES.max(2 * bytes)
}

/// One unit for each instruction in the elements of a segment.
fn expression_fuel(items: ElementItems<'_>) -> Result<u64, BinaryReaderError> {
    let ElementItems::Expressions(_, expressions) = items else { return Ok(0) };
    expressions.into_iter().map(|it| Ok(instructions(&it?)?.len() as u64)).sum()
}
