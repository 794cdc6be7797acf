//! The fuel that each instruction costs. Nothing here may change without a new
//! [`instar_config::Environment`].
//!
//! The prices of bounded guests come from the benchmark in `module/v2/tests/operators/`, and a test
//! there fails if an instruction that guests may use is missing. With its worst operands, an
//! instruction takes at most about two nanoseconds per unit, and a load from anywhere in the largest
//! memory up to four.
//! Loads are most of what ordinary code pays for, so a higher price would only call for higher
//! budgets.
//!
//! Code is generated for the architecture's baseline, so on x86-64 rounding and shuffles are calls
//! into the host. Multiplying, dividing and taking the root of floats cost more than was measured,
//! because some CPUs handle denormal numbers in microcode.
//!
//! | Instructions | Module | State machine |
//! |---|--:|--:|
//! | `nop`, `drop`, `block`, `loop`, `else`, `end`, `return`, `unreachable` | 0 | 0 |
//! | Most others on integers, locals and globals, and branches | 1 | 1 |
//! | A direct call | 2 | 2 |
//! | An indirect call | 4 | 4 |
//! | Integer division | 12 | 4 or 8 |
//! | On floats and vectors | 1 to 32 | 1 to 32 |
//! | A plain load | 100 | 1 |
//! | A plain store | 8 | 1 |
//! | Each byte of `memory.copy`, `memory.fill` and `memory.init` | 1 | 1 |
//! | Each element of `table.copy` and `table.init` | 8 | 8 |
//! | Each element of `table.fill` and `table.grow` | 2 | 2 |
//! | `memory.grow` | 200 | 200 |
//! | Each page that `memory.grow` asks for, granted or not | 200, except in a version 2 module | 200 |

use wasmtime::wasmparser::{Operator, for_each_operator};

use super::ruleset::Ruleset;

/// Charged on entering a function.
pub(super) const PER_FUNCTION: u64 = 1;
/// A bulk instruction does not check the fuel if its length is a constant that costs at most this.
pub(super) const UNCHECKED_BULK_FUEL: u64 = 128;
const PER_BYTE: u64 = 1;
const PER_PAGE: u64 = 200;

macro_rules! opcodes {
    ($(@$proposal:ident $name:ident $({ $($fields:tt)* })? => $visit:ident $arity:tt)*) => {
        /// An instruction without its immediates.
        #[derive(Clone, Copy)]
        enum Opcode {
            $($name,)*
        }

        const OPCODES: usize = [$(Opcode::$name,)*].len();

        fn opcode(operator: &Operator<'_>) -> Option<Opcode> {
            match operator {
                $(Operator::$name { .. } => Some(Opcode::$name),)*
                _ => None,
            }
        }

        #[cfg(test)]
        impl Prices {
            /// The same prices for wasmtime's own fuel, with which the releases counted.
            pub fn for_wasmtime(&self) -> wasmtime::OperatorCost {
                let variable = wasmtime::VariableOperatorCost {
                    memory_grow_per_page: PER_PAGE as u8,
                    table_copy_per_element: self.per_element_copied as u8,
                    table_init_per_element: self.per_element_copied as u8,
                    table_fill_per_element: self.per_element_filled as u8,
                    table_grow_per_element: self.per_element_filled as u8,
                    ..wasmtime::VariableOperatorCost::new()
                };
                wasmtime::OperatorCost { $($name: self.units[Opcode::$name as usize],)* variable }
            }
        }
    };
}
for_each_operator!(opcodes);

/// The prices for one kind of guest under one ruleset.
pub(crate) struct Prices {
    units: [u8; OPCODES],
    /// For `table.copy` and `table.init`.
    pub(super) per_element_copied: u64,
    /// For `table.fill` and `table.grow`.
    per_element_filled: u64,
}

impl Prices {
    pub fn of_machines(ruleset: Ruleset) -> Self {
        match ruleset {
            Ruleset::Original => original_for_machines(),
            Ruleset::Bounded => bounded_for_machines(),
        }
    }

    pub fn of_modules(ruleset: Ruleset) -> Self {
        match ruleset {
            Ruleset::Original => original_for_modules(),
            Ruleset::Bounded => bounded_for_modules(),
        }
    }

    pub(super) fn of(&self, operator: &Operator<'_>) -> u64 {
        opcode(operator).map_or(1, |opcode| self.units[opcode as usize].into())
    }

    /// For a bulk instruction, the further price of each byte, page or element. Their number is its
    /// last operand.
    pub(super) fn per_unit_of_length(&self, operator: &Operator<'_>) -> Option<u64> {
        use Operator as Op;
        Some(match operator {
            Op::MemoryCopy { .. } | Op::MemoryFill { .. } | Op::MemoryInit { .. } => PER_BYTE,
            Op::MemoryGrow { .. } => PER_PAGE,
            Op::TableCopy { .. } | Op::TableInit { .. } => self.per_element_copied,
            Op::TableFill { .. } | Op::TableGrow { .. } => self.per_element_filled,
            _ => return None,
        })
    }
}

macro_rules! set {
    ($prices:ident; $($units:literal: $($operator:ident)*;)*) => {
        $($($prices.units[Opcode::$operator as usize] = $units;)*)*
    };
}

/// One unit for most instructions, and none for those that generate no code.
fn original_for_machines() -> Prices {
    let mut prices = Prices { units: [1; OPCODES], per_element_copied: 1, per_element_filled: 1 };
    set! { prices;
        0: Unreachable Nop Block Loop Else End Return Drop;
        2: Call ReturnCall;
        4: CallIndirect ReturnCallIndirect I32DivS I32DivU I32RemS I32RemU;
        8: I64DivS I64DivU I64RemS I64RemU;
        200: MemoryGrow;
    }
    prices
}

/// About nanoseconds: 100 for a load that misses the cache, and the full latency for a division or
/// square root. Most instructions on floats and vectors are too cheap.
fn original_for_modules() -> Prices {
    let mut prices = original_for_machines();
    set! { prices;
        8: I32Store I64Store F32Store F64Store I32Store8 I32Store16 I64Store8 I64Store16 I64Store32
            V128Store V128Store8Lane V128Store16Lane V128Store32Lane V128Store64Lane BrTable;
        12: I32DivS I32DivU I32RemS I32RemU I64DivS I64DivU I64RemS I64RemU;
        16: F32Sqrt F64Sqrt F32Div F64Div F32x4Sqrt F64x2Sqrt F32x4Div F64x2Div;
        100: I32Load I64Load F32Load F64Load I32Load8S I32Load8U I32Load16S I32Load16U I64Load8S
            I64Load8U I64Load16S I64Load16U I64Load32S I64Load32U V128Load V128Load8x8S V128Load8x8U
            V128Load16x4S V128Load16x4U V128Load32x2S V128Load32x2U V128Load8Splat V128Load16Splat
            V128Load32Splat V128Load64Splat V128Load32Zero V128Load64Zero V128Load8Lane
            V128Load16Lane V128Load32Lane V128Load64Lane;
    }
    prices
}

macro_rules! prices {
    ($($units:literal: $($operator:ident)*;)*) => {
        #[cfg(test)]
        pub(crate) const PRICES: &[(&str, u8)] = &[$($((stringify!($operator), $units),)*)*];

        fn listed() -> Prices {
            let mut prices =
                Prices { units: [1; OPCODES], per_element_copied: 8, per_element_filled: 2 };
            set! { prices; $($units: $($operator)*;)* }
            prices
        }
    };
}

prices! {
    0: Unreachable Nop Block Loop Else End Return Drop;
    1: If Br BrIf Select LocalGet LocalSet LocalTee GlobalGet GlobalSet MemorySize I32Const I64Const
        F32Const F64Const I32Eqz I32Eq I32Ne I32LtS I32LtU I32GtS I32GtU I32LeS I32LeU I32GeS I32GeU
        I64Eqz I64Eq I64Ne I64LtS I64LtU I64GtS I64GtU I64LeS I64LeU I64GeS I64GeU I32Ctz I32Add
        I32Sub I32Mul I32And I32Or I32Xor I32Shl I32ShrS I32ShrU I32Rotl I32Rotr I64Ctz I64Add
        I64Sub I64Mul I64And I64Or I64Xor I64Shl I64ShrS I64ShrU I64Rotl I64Rotr I32WrapI64
        I64ExtendI32S I64ExtendI32U I32Extend8S I32Extend16S I64Extend8S I64Extend16S I64Extend32S
        TypedSelect RefNull RefIsNull TableSize V128Const I8x16Eq I8x16Ne I8x16LtS I8x16GtS I8x16LeS
        I8x16LeU I8x16GeS I8x16GeU I16x8Eq I16x8Ne I16x8LtS I16x8LtU I16x8GtS I16x8GtU I16x8LeS
        I16x8LeU I16x8GeS I16x8GeU I32x4Eq I32x4Ne I32x4LtS I32x4LtU I32x4GtS I32x4GtU I32x4LeS
        I32x4GeS V128Not V128And V128AndNot V128Or V128Xor V128Bitselect I8x16Abs I8x16Neg
        I8x16NarrowI16x8S I8x16NarrowI16x8U I8x16Add I8x16AddSatS I8x16AddSatU I8x16Sub I8x16SubSatS
        I8x16SubSatU I8x16MinU I8x16MaxU I8x16AvgrU I16x8Abs I16x8Neg I16x8NarrowI32x4S
        I16x8ExtendLowI8x16S I16x8ExtendHighI8x16S I16x8ExtendLowI8x16U I16x8ExtendHighI8x16U
        I16x8Add I16x8AddSatS I16x8AddSatU I16x8Sub I16x8SubSatS I16x8SubSatU I16x8MinS I16x8MinU
        I16x8MaxS I16x8MaxU I16x8AvgrU I32x4Neg I32x4ExtendLowI16x8S I32x4ExtendHighI16x8S
        I32x4ExtendLowI16x8U I32x4ExtendHighI16x8U I32x4Add I32x4Sub I64x2Neg I64x2ExtendLowI32x4S
        I64x2ExtendLowI32x4U I64x2ExtendHighI32x4U I64x2Add I64x2Sub;
    2: I32Clz I64Clz F32Abs F32Neg F64Abs F64Neg I32TruncF32S I64TruncF32S I64TruncF64S
        I32ReinterpretF32 I64ReinterpretF64 F32ReinterpretI32 F64ReinterpretI64 I32TruncSatF32S
        I64TruncSatF64S I8x16ExtractLaneS I8x16ExtractLaneU I16x8ExtractLaneS I16x8ExtractLaneU
        I16x8ReplaceLane I32x4ExtractLane I32x4ReplaceLane I64x2ExtractLane I64x2ReplaceLane
        F32x4ExtractLane F32x4ReplaceLane F64x2ExtractLane F64x2ReplaceLane I8x16Splat I16x8Splat
        I32x4Splat I64x2Splat F32x4Splat F64x2Splat I8x16LtU I8x16GtU I32x4LeU I32x4GeU I64x2Eq
        I64x2Ne I64x2LtS I64x2GtS I64x2LeS I64x2GeS F32x4Eq F32x4Ne F32x4Lt F32x4Gt F32x4Le F32x4Ge
        F64x2Eq F64x2Ne F64x2Lt F64x2Gt F64x2Le F64x2Ge I8x16Bitmask I8x16MinS I8x16MaxS
        I16x8Bitmask I16x8Shl I16x8Mul I16x8ExtMulLowI8x16S I16x8ExtMulHighI8x16S
        I16x8ExtMulLowI8x16U I16x8ExtMulHighI8x16U I32x4ExtAddPairwiseI16x8S
        I32x4ExtAddPairwiseI16x8U I32x4Abs I32x4Bitmask I32x4Shl I32x4ShrS I32x4ShrU I32x4Mul
        I32x4MinS I32x4MinU I32x4MaxS I32x4MaxU I32x4DotI16x8S I32x4ExtMulLowI16x8S
        I32x4ExtMulHighI16x8S I32x4ExtMulLowI16x8U I32x4ExtMulHighI16x8U I64x2Abs I64x2Bitmask
        I64x2ExtendHighI32x4S I64x2Shl I64x2ExtMulLowI32x4U I64x2ExtMulHighI32x4U F32x4Abs F32x4Neg
        F32x4PMin F32x4PMax F64x2Abs F64x2Neg F64x2PMin F64x2PMax F32x4ConvertI32x4S
        I32x4TruncSatF64x2SZero F64x2ConvertLowI32x4S F64x2ConvertLowI32x4U F32x4DemoteF64x2Zero
        F64x2PromoteLowF32x4 Call ReturnCall;
    3: F32Eq F32Ne F32Lt F32Gt F32Le F32Ge F64Eq F64Ne F64Lt F64Gt F64Le F64Ge I32Popcnt I64Popcnt
        F32Copysign F64Copysign I32TruncF32U I32TruncF64S I32TruncF64U I64TruncF32U I64TruncF64U
        F32ConvertI32S F32ConvertI32U F32ConvertI64S F32DemoteF64 F64ConvertI32S F64ConvertI32U
        F64ConvertI64S F64PromoteF32 I32TruncSatF32U I32TruncSatF64S I32TruncSatF64U I64TruncSatF32S
        I64TruncSatF32U I64TruncSatF64U I8x16ReplaceLane V128AnyTrue I8x16Popcnt I8x16AllTrue
        I8x16Shl I8x16ShrS I8x16ShrU I16x8ExtAddPairwiseI8x16S I16x8ExtAddPairwiseI8x16U
        I16x8Q15MulrSatS I16x8AllTrue I16x8NarrowI32x4U I16x8ShrS I16x8ShrU I32x4AllTrue
        I64x2AllTrue I64x2ShrS I64x2ShrU I64x2Mul I64x2ExtMulLowI32x4S I64x2ExtMulHighI32x4S
        F32x4Add F32x4Sub F32x4Min F64x2Add F64x2Sub F64x2Min I32x4TruncSatF32x4S;
    4: F32Add F32Sub F32Min F32Max F64Add F64Sub F64Min F64Max F32ConvertI64U F64ConvertI64U
        F32x4Max F64x2Max I32x4TruncSatF32x4U F32x4ConvertI32x4U I32x4TruncSatF64x2UZero
        CallIndirect ReturnCallIndirect;
    8: F32Ceil F32Floor F32Trunc F32Nearest F64Ceil F64Floor F64Trunc F64Nearest BrTable I32Store
        I64Store F32Store F64Store I32Store8 I32Store16 I64Store8 I64Store16 I64Store32 V128Store
        V128Store8Lane V128Store16Lane V128Store32Lane V128Store64Lane;
    12: F64x2Ceil F64x2Floor F64x2Trunc F64x2Nearest I32DivS I32DivU I32RemS I32RemU I64DivS I64DivU
        I64RemS I64RemU;
    16: I8x16Shuffle I8x16Swizzle DataDrop ElemDrop TableGet TableSet;
    24: F32x4Ceil F32x4Floor F32x4Trunc F32x4Nearest;
    32: F32Sqrt F32Mul F32Div F64Sqrt F64Mul F64Div F32x4Sqrt F32x4Mul F32x4Div F64x2Sqrt F64x2Mul
        F64x2Div;
    50: MemoryInit MemoryFill TableInit TableCopy TableFill TableGrow;
    100: RefFunc I32Load I64Load F32Load F64Load I32Load8S I32Load8U I32Load16S I32Load16U I64Load8S
        I64Load8U I64Load16S I64Load16U I64Load32S I64Load32U MemoryCopy V128Load V128Load8x8S
        V128Load8x8U V128Load16x4S V128Load16x4U V128Load32x2S V128Load32x2U V128Load8Splat
        V128Load16Splat V128Load32Splat V128Load64Splat V128Load32Zero V128Load64Zero V128Load8Lane
        V128Load16Lane V128Load32Lane V128Load64Lane;
    200: MemoryGrow;
}

/// The prices of modules, which assume that every access to memory misses the cache.
fn bounded_for_modules() -> Prices {
    let mut prices = listed();
    // Only added code has `call_ref`, for `memory.grow`.
    prices.units[Opcode::CallRef as usize] = prices.units[Opcode::MemoryGrow as usize];
    prices
}

/// The prices of state machines. Their scalar loads and stores, copies, branches and divisions keep
/// the prices of earlier environments: ordinary work consists of these, so the budgets would have
/// to rise with them, and would then stop a loop no sooner.
fn bounded_for_machines() -> Prices {
    let mut prices = bounded_for_modules();
    let earlier = original_for_machines().units;
    macro_rules! as_earlier {
        ($($operator:ident)*) => {
            $(prices.units[Opcode::$operator as usize] = earlier[Opcode::$operator as usize];)*
        };
    }
    as_earlier! {
        I32Load I64Load F32Load F64Load I32Load8S I32Load8U I32Load16S I32Load16U I64Load8S
        I64Load8U I64Load16S I64Load16U I64Load32S I64Load32U I32Store I64Store F32Store F64Store
        I32Store8 I32Store16 I64Store8 I64Store16 I64Store32 V128Load V128Store MemoryCopy
        MemoryFill BrTable I32DivS I32DivU I32RemS I32RemU I64DivS I64DivU I64RemS I64RemU
    }
    prices
}
