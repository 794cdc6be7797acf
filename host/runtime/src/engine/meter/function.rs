//! Meters the body of a function.
//!
//! The prices of a run of instructions are summed here, and deducted from a local before control
//! can leave the run. That local is loaded from the counter on entry and after a call, and saved
//! before a call, a return and `unreachable`. Any other trap leaves the counter as it was last saved.
//!
//! ```text
//! block $exhausted
//!   block $body  load, check, the function's own instructions  end
//!   save, return
//! end
//! save EXHAUSTED, unreachable
//! ```

use std::mem::take;

use wasm_encoder::{
    BlockType, CodeSection, ConstExpr, Encode, GlobalSection, GlobalType, InstructionSink, ValType,
};
use wasmtime::wasmparser::{
    FuncValidator, FunctionBody, MemArg, Operator, OperatorsReader, ValidatorResources,
    for_each_operator,
};

use super::EXHAUSTED;
use super::constants::Constants;
use super::outline::{Outline, PAGE_BYTES, Unchecked};
use super::start::StartCost;
use crate::engine::prices::{PER_FUNCTION, Prices, UNCHECKED_BULK_FUEL};
use crate::engine::rewrite::{AddedTypes, RewriteError};

/// The limits on a function that all WebAssembly engines share.
const FUNCTION_LOCALS: u32 = 50_000;
const FUNCTION_BYTES: usize = 7_654_321;
/// The size of a memory that declares no maximum.
const ADDRESSABLE_BYTES: u64 = 1 << 32;

/// The added variables: the fuel, and the length of a bulk instruction.
const VARIABLES: [ValType; 2] = [ValType::I64, ValType::I32];
pub(super) const SPARE_GLOBALS: u32 = VARIABLES.len() as u32;

/// The added variables of functions that have no room for more locals.
pub(super) fn spare_globals() -> GlobalSection {
    let mut section = GlobalSection::new();
    let zeros = [ConstExpr::i64_const(0), ConstExpr::i32_const(0)];
    for (val_type, zero) in VARIABLES.into_iter().zip(zeros) {
        section.global(GlobalType { val_type, mutable: true, shared: false }, &zero);
    }
    section
}

/// A function through which a component accesses its counter. All its values are `u64`.
pub(super) struct HostFunction {
    pub name: &'static str,
    pub parameters: &'static [&'static str],
    pub has_result: bool,
}

/// In the order of their indices.
pub(super) const HOST_FUNCTIONS: [HostFunction; 3] = [
    HostFunction { name: "store-data-address", parameters: &[], has_result: true },
    HostFunction { name: "u64-native-load", parameters: &["address"], has_result: true },
    HostFunction { name: "u64-native-store", parameters: &["address", "value"], has_result: false },
];
const ADDRESS: u32 = 0;
const LOAD: u32 = 1;
const STORE: u32 = 2;

/// Where the counter is.
#[derive(Clone, Copy)]
pub(super) enum Counter {
    Global(u32),
    /// Behind [`HOST_FUNCTIONS`].
    Host,
}

impl Counter {
    /// The new index of one of the guest's functions.
    pub fn function_index(self, own: u32) -> u32 {
        match self {
            Counter::Global(_) => own,
            Counter::Host => own + HOST_FUNCTIONS.len() as u32,
        }
    }
}

#[derive(Clone, Copy)]
enum Variable {
    Local(u32),
    Global(u32),
}

/// Meters the functions of one core module.
pub(super) struct Meter<'a> {
    pub outline: &'a Outline<'a>,
    pub prices: &'a Prices,
    pub counter: Counter,
}

impl Meter<'_> {
    pub fn rewrite_all(
        &self,
        functions: Vec<Unchecked<'_>>,
        types: &mut AddedTypes,
    ) -> Result<CodeSection, RewriteError> {
        let mut section = CodeSection::new();
        let mut allocations = Default::default();
        for (function, body) in functions {
            let mut function = function.into_validator(allocations);
            let code = self.rewrite(&mut function, &body, types)?;
            if code.len() > FUNCTION_BYTES {
                let (function, bytes) = (function.index(), code.len());
                let limit = FUNCTION_BYTES;
                return Err(RewriteError::FunctionTooLarge { function, bytes, limit });
            }
            section.raw(&code);
            allocations = function.into_allocations();
        }
        Ok(section)
    }

    fn rewrite(
        &self,
        function: &mut FuncValidator<ValidatorResources>,
        body: &FunctionBody<'_>,
        types: &mut AddedTypes,
    ) -> Result<Vec<u8>, RewriteError> {
        let binary = self.outline.binary;
        let mut reader = body.get_binary_reader();
        function.read_locals(&mut reader)?;
        let groups = body.get_locals_reader()?;
        let own_locals = &binary[groups.original_position()..reader.original_position()];
        let mut code = self.begin(function.len_locals(), groups.get_count(), own_locals);
        code.sink().block(types.results_of(function)?);
        code.load();
        code.pending = PER_FUNCTION;
        code.check(1);

        let mut operators = OperatorsReader::new(reader);
        let mut constants = None;
        if has_bulk_instructions(operators.clone(), self.prices) {
            constants = Some(Constants::new(self.outline, function, body)?);
        }
        while !operators.eof() {
            let (operator, offset) = operators.read_with_offset()?;
            let always_traps = self.always_traps(&operator);
            let length = constants.as_ref().and_then(Constants::top);
            match &mut constants {
                Some(constants) => constants.validate(function, offset, &operator, always_traps)?,
                None => function.op(offset, &operator)?,
            }
            code.pending += self.prices.of(&operator);
            if always_traps {
                code.save();
            } else if let Some(price) = self.prices.per_unit_of_length(&operator) {
                code.charge_length(price, length, function.control_stack_height());
            }
            let bytes = &binary[offset..operators.original_position()];
            code.add(&operator, bytes, function.control_stack_height());
        }
        operators.finish()?;
        Ok(code.finish())
    }

    /// The body of an added start function, which calls the module's own.
    pub fn start_function(&self, cost: &StartCost) -> Vec<u8> {
        let mut code = self.begin(0, 0, &[]);
        code.load();
        code.pending = cost.checked;
        code.check(0);
        if let Some(function_index) = cost.function {
            code.pending = cost.unchecked;
            code.add(&Operator::Call { function_index }, &[], 0);
        }
        code.finish()
    }

    /// Declares the locals, and opens `$exhausted`. `own` are the encoded groups of `locals`.
    fn begin(&self, locals: u32, groups: u32, own: &[u8]) -> Code {
        let has_room = locals + SPARE_GLOBALS <= FUNCTION_LOCALS;
        let added: &[_] = if has_room { &VARIABLES } else { &[] };
        let mut bytes = Vec::new();
        (groups + added.len() as u32).encode(&mut bytes);
        bytes.extend_from_slice(own);
        for kind in added {
            1_u32.encode(&mut bytes);
            kind.encode(&mut bytes);
        }
        let [fuel, length] = if has_room {
            [locals, locals + 1].map(Variable::Local)
        } else {
            [self.outline.globals, self.outline.globals + 1].map(Variable::Global)
        };
        let mut code = Code { bytes, counter: self.counter, fuel, length, pending: 0 };
        code.sink().block(BlockType::Empty);
        code
    }

    /// Whether this is a load or store whose offset alone exceeds the memory's maximum.
    fn always_traps(&self, operator: &Operator<'_>) -> bool {
        let Some(access) = memory_argument(operator) else { return false };
        let Some(memory) = self.outline.memories.get(access.memory as usize) else { return false };
        let maximum = memory.maximum.map_or(ADDRESSABLE_BYTES, |pages| pages * PAGE_BYTES);
        access.offset.saturating_add(1 << access.max_align) > maximum
    }
}

fn has_bulk_instructions(operators: OperatorsReader<'_>, prices: &Prices) -> bool {
    operators.into_iter().map_while(Result::ok).any(|it| prices.per_unit_of_length(&it).is_some())
}

#[expect(unused_variables, reason = "the macro names the fields of every instruction")]
fn memory_argument(operator: &Operator<'_>) -> Option<MemArg> {
    macro_rules! select {
        (memarg $value:ident $($others:ident)*) => {
            Some(*$value)
        };
        ($($others:ident)*) => {
            None
        };
    }
    macro_rules! find {
        ($(@$proposal:ident $name:ident $({ $($field:ident: $kind:ty),* })? => $visit:ident $arity:tt)*) => {
            match operator {
                $(Operator::$name $({ $($field),* })? => select!($($($field $field)*)?),)*
                _ => None,
            }
        };
    }
    for_each_operator!(find)
}

/// The rewritten body so far. No method but `add` changes the operand stack.
struct Code {
    bytes: Vec<u8>,
    counter: Counter,
    fuel: Variable,
    length: Variable,
    /// The fuel that has not been deducted from `fuel` yet.
    pending: u64,
}

impl Code {
    /// Adds one of the guest's instructions, whose price is pending. `depth` is that of `$exhausted`
    /// after it.
    fn add(&mut self, operator: &Operator<'_>, bytes: &[u8], depth: u32) {
        use Operator as Op;
        match operator {
            Op::Call { .. } | Op::CallIndirect { .. } | Op::CallRef { .. } => self.save(),
            Op::ReturnCall { .. } | Op::ReturnCallIndirect { .. } => self.save(),
            Op::Return | Op::Unreachable => self.save(),
            Op::Loop { .. } | Op::If { .. } | Op::Else | Op::End => self.deduct(),
            Op::Br { .. } | Op::BrIf { .. } | Op::BrTable { .. } => self.deduct(),
            _ => {}
        }
        let counter = self.counter;
        match *operator {
            Op::Call { function_index } => {
                self.sink().call(counter.function_index(function_index));
            }
            Op::ReturnCall { function_index } => {
                self.sink().return_call(counter.function_index(function_index));
            }
            Op::RefFunc { function_index } => {
                self.sink().ref_func(counter.function_index(function_index));
            }
            _ => self.bytes.extend_from_slice(bytes),
        }
        match operator {
            Op::Call { .. } | Op::CallIndirect { .. } | Op::CallRef { .. } => self.load(),
            Op::Loop { .. } => self.check(depth),
            _ => {}
        }
    }

    /// Charges `price` times the operand on top of the stack, which is `constant` if that is known.
    fn charge_length(&mut self, price: u64, constant: Option<u32>, depth: u32) {
        match constant.map(|length| u64::from(length) * price) {
            Some(fuel) if fuel <= UNCHECKED_BULK_FUEL => self.pending += fuel,
            Some(fuel) => {
                self.pending += fuel;
                self.check(depth);
            }
            None => {
                self.set(self.length);
                self.get(self.length);
                self.get(self.fuel);
                self.get(self.length);
                self.sink().i64_extend_i32_u().i64_const(price as i64).i64_mul().i64_sub();
                self.set(self.fuel);
                self.check(depth);
            }
        }
    }

    /// Returns from the function, and closes `$exhausted`.
    fn finish(mut self) -> Vec<u8> {
        self.save();
        self.sink().return_().end().i64_const(EXHAUSTED);
        self.set(self.fuel);
        self.save();
        self.sink().unreachable().end();
        self.bytes
    }

    fn check(&mut self, depth: u32) {
        self.deduct();
        self.get(self.fuel);
        self.sink().i64_const(0).i64_le_s().br_if(depth);
    }

    fn deduct(&mut self) {
        let fuel = take(&mut self.pending);
        if fuel > 0 {
            self.get(self.fuel);
            self.sink().i64_const(fuel as i64).i64_sub();
            self.set(self.fuel);
        }
    }

    fn load(&mut self) {
        match self.counter {
            Counter::Global(index) => self.sink().global_get(index),
            Counter::Host => self.sink().call(ADDRESS).call(LOAD),
        };
        self.set(self.fuel);
    }

    fn save(&mut self) {
        self.deduct();
        match self.counter {
            Counter::Global(index) => {
                self.get(self.fuel);
                self.sink().global_set(index);
            }
            Counter::Host => {
                self.sink().call(ADDRESS);
                self.get(self.fuel);
                self.sink().call(STORE);
            }
        }
    }

    fn get(&mut self, variable: Variable) {
        match variable {
            Variable::Local(index) => self.sink().local_get(index),
            Variable::Global(index) => self.sink().global_get(index),
        };
    }

    fn set(&mut self, variable: Variable) {
        match variable {
            Variable::Local(index) => self.sink().local_set(index),
            Variable::Global(index) => self.sink().global_set(index),
        };
    }

    fn sink(&mut self) -> InstructionSink<'_> {
        InstructionSink::new(&mut self.bytes)
    }
}
