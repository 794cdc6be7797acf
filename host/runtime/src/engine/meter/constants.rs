//! Finds the `i32` operands of a function that count as constants. A bulk instruction with a short
//! constant length does not check the fuel, so this analysis affects results and must never change.
//!
//! An operand is a constant if SSA construction traces it to a single constant instruction at the
//! moment when it is used. The algorithm is that of Braun et al., "Simple and Efficient Construction
//! of Static Single Assignment Form", without the recursive removal of trivial phis. Nothing is
//! folded, and a value from before a loop is unknown until that loop ends.

use std::collections::HashMap;
use std::ops::Range;

use foldhash::fast::FixedState;
use wasmtime::wasmparser::{
    BinaryReaderError, BlockType, FuncValidator, FunctionBody, ModuleArity, Operator, ValType,
    ValidatorResources,
};

use super::outline::Outline;

type Function = FuncValidator<ValidatorResources>;
/// Indices into [`Graph::values`], [`Graph::blocks`] and [`Graph::variables`].
type Value = usize;
type Block = usize;
type Variable = usize;

/// Stands for every value that is computed.
const COMPUTED: Value = 0;

#[derive(Clone, Copy)]
enum Definition {
    Constant(u32),
    /// Computed, or a phi.
    Unknown,
    /// A phi that has proved trivial.
    Alias(Value),
}

#[derive(Default)]
struct BasicBlock {
    predecessors: Vec<Block>,
    /// In the header of a loop that has not ended: the phis that wait for its back edges.
    incomplete: Option<Vec<(Variable, Value)>>,
}

/// The work of a lookup, which would recurse too deeply in a long function.
enum Step {
    Read(Block),
    /// Completes a phi once all predecessors of its block have been read.
    Join(Block, Value),
}

struct Graph {
    values: Vec<Definition>,
    blocks: Vec<BasicBlock>,
    /// For each variable, its value at the end of the blocks in which that is known.
    variables: Vec<HashMap<Block, Value, FixedState>>,
}

impl Graph {
    fn value(&mut self, definition: Definition) -> Value {
        self.values.push(definition);
        self.values.len() - 1
    }

    fn block(&mut self, predecessors: &[Block]) -> Block {
        self.blocks.push(BasicBlock { predecessors: predecessors.to_vec(), incomplete: None });
        self.blocks.len() - 1
    }

    /// Adds the loop that `table.copy` stands for, and returns the block after it. No local can be
    /// traced through it.
    fn loop_with_branch(&mut self, before: Block) -> Block {
        let header = self.block(&[before]);
        let join = self.block(&[header; 2]);
        self.blocks[header].predecessors.push(join);
        self.block(&[before, join])
    }

    fn new_variables(&mut self, count: u32) -> Range<Variable> {
        let first = self.variables.len();
        self.variables.resize_with(first + count as usize, Default::default);
        first..self.variables.len()
    }

    fn resolve(&self, mut value: Value) -> Value {
        while let Definition::Alias(original) = self.values[value] {
            value = original;
        }
        value
    }

    fn read(&mut self, variable: Variable, block: Block) -> Value {
        self.run(variable, vec![Step::Read(block)])
    }

    /// Ends a loop.
    fn seal(&mut self, header: Block) {
        for (variable, phi) in self.blocks[header].incomplete.take().unwrap_or_default() {
            self.run(variable, self.steps_of(header, phi).collect());
        }
    }

    /// In the order in which they are pushed.
    fn steps_of(&self, block: Block, phi: Value) -> impl Iterator<Item = Step> {
        let reads = self.blocks[block].predecessors.iter().rev().copied().map(Step::Read);
        std::iter::once(Step::Join(block, phi)).chain(reads)
    }

    fn run(&mut self, variable: Variable, mut steps: Vec<Step>) -> Value {
        let mut results = Vec::new();
        while let Some(step) = steps.pop() {
            match step {
                Step::Read(block) => results.extend(self.look_up(variable, block, &mut steps)),
                Step::Join(block, phi) => {
                    let first = results.len() - self.blocks[block].predecessors.len();
                    let operands = results.drain(first..).map(|it| self.resolve(it));
                    let operands: Vec<_> = operands.filter(|it| *it != phi).collect();
                    if let Some((same, others)) = operands.split_first()
                        && others.iter().all(|other| other == same)
                    {
                        self.values[phi] = Definition::Alias(*same);
                    }
                    results.push(phi);
                }
            }
        }
        results.pop().unwrap_or(COMPUTED)
    }

    /// Returns `None` if it has added the steps that will give the value.
    fn look_up(&mut self, variable: Variable, from: Block, steps: &mut Vec<Step>) -> Option<Value> {
        let (mut block, mut passed) = (from, Vec::new());
        let mut known = self.variables[variable].get(&block).copied();
        while known.is_none()
            && self.blocks[block].incomplete.is_none()
            && let [only] = self.blocks[block].predecessors[..]
        {
            passed.push(block);
            block = only;
            known = self.variables[variable].get(&block).copied();
        }
        let value = known.unwrap_or_else(|| self.value(Definition::Unknown));
        self.variables[variable].extend(passed.into_iter().chain([block]).map(|it| (it, value)));
        if known.is_some() {
            return known;
        }
        if let Some(incomplete) = &mut self.blocks[block].incomplete {
            incomplete.push((variable, value));
            return Some(value);
        }
        steps.extend(self.steps_of(block, value));
        None
    }
}

/// A block that branches go to, and the variables that hold their arguments.
#[derive(Clone)]
struct Label {
    block: Block,
    variables: Range<Variable>,
}

/// A `block`, `loop` or `if` that has not ended, or the function.
struct Frame {
    end: Label,
    /// The label of the loop's header. `None` unless this is a `loop`.
    header: Option<Label>,
    /// In an `if` before its `else`: the block that tests the condition, and the parameters.
    alternative: Option<(Block, Vec<Value>)>,
    /// The height of the operand stack at the start of the block, without the block's parameters.
    height: usize,
}

/// Follows the validation of a function.
pub(super) struct Constants<'a> {
    outline: &'a Outline<'a>,
    graph: Graph,
    /// `None` in unreachable code.
    current: Option<Block>,
    stack: Vec<Value>,
    frames: Vec<Frame>,
    /// The frames that have begun in unreachable code.
    dead_frames: u32,
}

impl<'a> Constants<'a> {
    /// `function` must have read its locals.
    pub fn new(
        outline: &'a Outline<'a>,
        function: &Function,
        body: &FunctionBody<'_>,
    ) -> Result<Self, BinaryReaderError> {
        let values = vec![Definition::Unknown];
        let mut graph = Graph { values, blocks: Vec::new(), variables: Vec::new() };
        let entry = graph.block(&[]);
        let groups = body.get_locals_reader()?.into_iter().collect::<Result<Vec<_>, _>>()?;
        graph.new_variables(function.len_locals() - groups.iter().map(|it| it.0).sum::<u32>());
        for (count, _) in groups {
            let zero = graph.value(Definition::Constant(0));
            for local in graph.new_variables(count) {
                graph.variables[local].insert(entry, zero);
            }
        }
        let end = Label { block: graph.block(&[]), variables: 0..0 };
        let frames = vec![Frame { end, header: None, alternative: None, height: 0 }];
        Ok(Self { outline, graph, current: Some(entry), stack: Vec::new(), frames, dead_frames: 0 })
    }

    /// The operand on top of the stack, if it is a constant.
    pub fn top(&self) -> Option<u32> {
        match self.graph.values[self.graph.resolve(*self.stack.last()?)] {
            Definition::Constant(value) => Some(value),
            _ => None,
        }
    }

    /// Validates the next instruction, and follows it.
    pub fn validate(
        &mut self,
        function: &mut Function,
        offset: usize,
        operator: &Operator<'_>,
        always_traps: bool,
    ) -> Result<(), BinaryReaderError> {
        use Operator as Op;
        let (operands, results) = operator.operator_arity(function).unwrap_or_default();
        let constant = self.constant_of(function, operator);
        function.op(offset, operator)?;
        match (operator, self.current) {
            (Op::Block { .. } | Op::Loop { .. } | Op::If { .. }, None) => self.dead_frames += 1,
            (Op::End, None) if self.dead_frames > 0 => self.dead_frames -= 1,
            (Op::Else, _) if self.dead_frames == 0 => self.begin_else(),
            (Op::End, _) => self.end(),
            (_, None) => {}
            (Op::Block { blockty } | Op::Loop { blockty } | Op::If { blockty }, Some(current)) => {
                self.begin(function, operator, *blockty, current);
            }
            (Op::Br { .. } | Op::BrIf { .. } | Op::BrTable { .. }, _) => self.branch(operator)?,
            (Op::Return | Op::ReturnCall { .. } | Op::ReturnCallIndirect { .. }, _)
            | (Op::Unreachable, _) => self.current = None,
            _ if always_traps => self.current = None,
            (Op::LocalGet { local_index }, Some(current))
                if function.get_local_type(*local_index) == Some(ValType::I32) =>
            {
                self.stack.push(self.graph.read(*local_index as usize, current));
            }
            (Op::LocalSet { local_index } | Op::LocalTee { local_index }, Some(current)) => {
                let value = self.stack.pop().unwrap_or(COMPUTED);
                self.graph.variables[*local_index as usize].insert(current, value);
                self.stack.extend(std::iter::repeat_n(value, results as usize));
            }
            (Op::TableCopy { .. }, Some(current)) => {
                self.stack.truncate(self.stack.len().saturating_sub(operands as usize));
                self.current = Some(self.graph.loop_with_branch(current));
            }
            _ => {
                let value = constant.map(|it| self.graph.value(Definition::Constant(it)));
                self.stack.truncate(self.stack.len().saturating_sub(operands as usize));
                self.stack.extend(std::iter::repeat_n(value.unwrap_or(COMPUTED), results as usize));
            }
        }
        Ok(())
    }

    /// The result of a constant instruction, which `function` has not validated yet.
    fn constant_of(&self, function: &Function, operator: &Operator<'_>) -> Option<u32> {
        match operator {
            Operator::I32Const { value } => Some(value.cast_unsigned()),
            Operator::GlobalGet { global_index } => {
                self.outline.constant_globals.get(global_index).copied()
            }
            Operator::TableSize { table } => {
                let table = self.outline.tables.get(*table as usize)?;
                if table.maximum == Some(table.initial) { Some(table.initial as u32) } else { None }
            }
            Operator::RefIsNull => match function.get_operand_type(0)?? {
                ValType::Ref(reference) if !reference.is_nullable() => Some(0),
                _ => None,
            },
            _ => None,
        }
    }

    fn label(&mut self, arguments: u32) -> Label {
        Label { block: self.graph.block(&[]), variables: self.graph.new_variables(arguments) }
    }

    fn begin(&mut self, function: &Function, operator: &Operator<'_>, kind: BlockType, at: Block) {
        let (parameters, results) = function.block_type_arity(kind).unwrap_or_default();
        if let Operator::If { .. } = operator {
            self.stack.pop();
        }
        let height = self.stack.len().saturating_sub(parameters as usize);
        let mut frame = Frame { end: self.label(results), header: None, alternative: None, height };
        match operator {
            Operator::If { .. } => {
                frame.alternative = Some((at, self.stack[height..].to_vec()));
                self.current = Some(self.graph.block(&[at]));
            }
            Operator::Loop { .. } => {
                let header = self.label(parameters);
                self.graph.blocks[header.block].incomplete = Some(Vec::new());
                self.jump(&header);
                self.enter(&header, height);
                // The check of the fuel is a branch, whose two paths join here.
                self.current = Some(self.graph.block(&[header.block; 2]));
                frame.header = Some(header);
            }
            _ => {}
        }
        self.frames.push(frame);
    }

    /// Does nothing, unless the innermost frame is an `if` before its `else`.
    fn begin_else(&mut self) {
        let Some(frame) = self.frames.last_mut() else { return };
        let Some((test, parameters)) = frame.alternative.take() else { return };
        let (end, height) = (frame.end.clone(), frame.height);
        self.jump(&end);
        self.stack.truncate(height);
        self.stack.extend(parameters);
        self.current = Some(self.graph.block(&[test]));
    }

    fn end(&mut self) {
        self.begin_else();
        let Some(frame) = self.frames.pop() else { return };
        self.jump(&frame.end);
        if let Some(header) = frame.header {
            self.graph.seal(header.block);
        }
        self.enter(&frame.end, frame.height);
    }

    fn branch(&mut self, operator: &Operator<'_>) -> Result<(), BinaryReaderError> {
        let mut depths = match operator {
            Operator::Br { relative_depth } | Operator::BrIf { relative_depth } => {
                vec![*relative_depth]
            }
            Operator::BrTable { targets } => {
                targets.targets().chain([Ok(targets.default())]).collect::<Result<_, _>>()?
            }
            _ => Vec::new(),
        };
        depths.sort_unstable();
        depths.dedup();
        if !matches!(operator, Operator::Br { .. }) {
            self.stack.pop();
        }
        for depth in depths {
            if let Some(frame) = self.frames.iter().rev().nth(depth as usize) {
                self.jump(&frame.header.as_ref().unwrap_or(&frame.end).clone());
            }
        }
        self.current = match (operator, self.current) {
            (Operator::BrIf { .. }, Some(current)) => Some(self.graph.block(&[current])),
            _ => None,
        };
        Ok(())
    }

    /// Adds an edge from the current block, with the top of the stack as its arguments.
    fn jump(&mut self, label: &Label) {
        let Some(current) = self.current else { return };
        self.graph.blocks[label.block].predecessors.push(current);
        for (variable, value) in label.variables.clone().rev().zip(self.stack.iter().rev()) {
            self.graph.variables[variable].insert(current, *value);
        }
    }

    /// Continues at a label, with its arguments above `height`.
    fn enter(&mut self, label: &Label, height: usize) {
        self.stack.truncate(height);
        if self.graph.blocks[label.block].predecessors.is_empty() {
            self.current = None;
            return;
        }
        self.current = Some(label.block);
        for variable in label.variables.clone() {
            self.stack.push(self.graph.read(variable, label.block));
        }
    }
}
