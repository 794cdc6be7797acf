//! Meters a component. Its core instances share one counter, which is in the host: the component
//! model gives the host no access to a global, and none to an instance at all after a trap.
//!
//! Each component, nested or not, gets an import of three functions that load and store the
//! counter, and passes it to whatever it instantiates. The engine compiles their calls to single
//! instructions. They take a native address, so the guest must never be able to call them.
//!
//! Invariant: the added items have the first indices, and each index in the guest is raised past
//! them. The guest is validated without them, so it cannot get them by name either.

use std::collections::BTreeSet;

use wasm_encoder::reencode::{self, Reencode, ReencodeComponent, component_utils};
use wasm_encoder::{
    Alias, CanonicalFunctionSection, Component, ComponentAliasSection, ComponentExportKind,
    ComponentImportSection, ComponentInstanceSection, ComponentSectionId, ComponentTypeRef,
    ComponentTypeSection, ComponentValType, ExportKind, InstanceSection, InstanceType, ModuleArg,
    NestedComponentSection, PrimitiveValType, RawSection,
};
use wasmtime::wasmparser::{
    CanonicalFunction, ComponentInstance, CustomSectionReader, Instance, Parser, Payload, Validator,
};

use super::function::{Counter, HOST_FUNCTIONS};
use super::meter_part;
use crate::engine::features::guest_features;
use crate::engine::prices::Prices;
use crate::engine::rewrite::{NESTING, RewriteError};

/// The name of the added import, in components and in their core modules.
pub(crate) const HOST_IMPORT: &str = "instar-fuel";
/// The index of the added type, instance and core instance.
const ADDED: u32 = 0;

type Error = reencode::Error<RewriteError>;

/// `original` is the guest as it was uploaded, and `rewritten` is what the earlier rewrites made of
/// it.
pub(crate) fn meter_component(
    original: &[u8],
    rewritten: &[u8],
    prices: &Prices,
) -> Result<Vec<u8>, RewriteError> {
    Validator::new_with_features(guest_features()).validate_all(original)?;
    check_composition(original)?;
    let mut rewriter = Rewriter { prices, components: 0, type_depth: 0 };
    match rewriter.component(Parser::new(0), rewritten, rewritten) {
        Ok(component) => Ok(component.finish()),
        Err(Error::UserError(error)) => Err(error),
        Err(Error::ParseError(error)) => Err(error.into()),
        Err(other) => Err(RewriteError::Component(other.to_string())),
    }
}

/// Rejects a component that may call one of its own functions through the canonical ABI. The engine
/// generates the code for such a call, which would cost no fuel.
fn check_composition(component: &[u8]) -> Result<(), RewriteError> {
    // The offsets of the modules and components that enclose a section.
    let mut enclosing = Vec::new();
    let mut with_canonical_functions = BTreeSet::new();
    let (mut has_lifted, mut has_lowered, mut instantiations) = (false, false, 0);
    for payload in Parser::new(0).parse_all(component) {
        match payload? {
            Payload::Version { range, .. } => enclosing.push(range.start),
            Payload::End(_) => drop(enclosing.pop()),
            Payload::ComponentInstanceSection(instances) => {
                for instance in instances {
                    if let ComponentInstance::Instantiate { .. } = instance? {
                        instantiations += 1;
                    }
                }
            }
            Payload::ComponentCanonicalSection(functions) => {
                with_canonical_functions.extend(enclosing.last().copied());
                for function in functions {
                    match function? {
                        CanonicalFunction::Lower { .. } if has_lifted => {
                            return Err(RewriteError::Composed);
                        }
                        CanonicalFunction::Lower { .. } => has_lowered = true,
                        CanonicalFunction::Lift { .. } => has_lifted = true,
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
    let is_nested = with_canonical_functions.iter().any(|offset| *offset > 0);
    if has_lowered && (with_canonical_functions.len() > 1 || is_nested && instantiations > 1) {
        return Err(RewriteError::Composed);
    }
    Ok(())
}

/// A component with only the added items.
fn prelude() -> Component {
    let word = ComponentValType::Primitive(PrimitiveValType::U64);
    let mut interface = InstanceType::new();
    let mut aliases = ComponentAliasSection::new();
    let mut lowered = CanonicalFunctionSection::new();
    let mut exports = Vec::new();
    for (index, function) in (0..).zip(HOST_FUNCTIONS) {
        let (name, kind) = (function.name, ComponentExportKind::Func);
        let parameters = function.parameters.iter().map(|name| (*name, word));
        let result = if function.has_result { Some(word) } else { None };
        interface.ty().function().params(parameters).result(result);
        interface.export(name, ComponentTypeRef::Func(index));
        aliases.alias(Alias::InstanceExport { instance: ADDED, kind, name });
        lowered.lower(index, []);
        exports.push((name, ExportKind::Func, index));
    }
    let mut component = Component::new();
    component
        .section(ComponentTypeSection::new().instance(&interface))
        .section(
            ComponentImportSection::new().import(HOST_IMPORT, ComponentTypeRef::Instance(ADDED)),
        )
        .section(&aliases)
        .section(&lowered)
        .section(InstanceSection::new().export_items(exports));
    component
}

struct Rewriter<'a> {
    prices: &'a Prices,
    /// The components that enclose the current item.
    components: usize,
    /// The type declarations that enclose it. Each has its own indices, with nothing added.
    type_depth: u32,
}

impl Rewriter<'_> {
    fn component(&mut self, parser: Parser, own: &[u8], whole: &[u8]) -> Result<Component, Error> {
        if self.components == NESTING {
            return Err(Error::UserError(RewriteError::TooDeeplyNested));
        }
        let mut component = prelude();
        self.components += 1;
        component_utils::parse_component(self, &mut component, parser, own, whole)?;
        self.components -= 1;
        Ok(component)
    }

    /// Raises an index of the scope that is `levels` further out past the one added item.
    fn raise(&self, levels: u32, index: u32) -> u32 {
        if levels >= self.type_depth { index + 1 } else { index }
    }
}

impl Reencode for Rewriter<'_> {
    type Error = RewriteError;

    fn function_index(&mut self, own: u32) -> Result<u32, Error> {
        Ok(Counter::Host.function_index(own))
    }
}

impl ReencodeComponent for Rewriter<'_> {
    fn component_func_index(&mut self, own: u32) -> u32 {
        Counter::Host.function_index(own)
    }

    fn component_type_index(&mut self, own: u32) -> u32 {
        self.raise(0, own)
    }

    fn outer_component_type_index(&mut self, levels: u32, own: u32) -> u32 {
        self.raise(levels, own)
    }

    fn component_instance_index(&mut self, own: u32) -> u32 {
        self.raise(0, own)
    }

    fn instance_index(&mut self, own: u32) -> u32 {
        self.raise(0, own)
    }

    fn push_depth(&mut self) {
        self.type_depth += 1;
    }

    fn pop_depth(&mut self) {
        self.type_depth -= 1;
    }

    fn parse_component_submodule(
        &mut self,
        component: &mut Component,
        _: Parser,
        core: &[u8],
    ) -> Result<(), Error> {
        let data = &meter_part(core, self.prices).map_err(Error::UserError)?;
        component.section(&RawSection { id: ComponentSectionId::CoreModule as u8, data });
        Ok(())
    }

    fn parse_component_subcomponent(
        &mut self,
        component: &mut Component,
        parser: Parser,
        own: &[u8],
        whole: &[u8],
    ) -> Result<(), Error> {
        component.section(&NestedComponentSection(&self.component(parser, own, whole)?));
        Ok(())
    }

    /// Custom sections affect no result, and some refer to indices.
    fn parse_component_custom_section(
        &mut self,
        _: &mut Component,
        _: CustomSectionReader<'_>,
    ) -> Result<(), Error> {
        Ok(())
    }

    fn parse_instance(
        &mut self,
        instances: &mut InstanceSection,
        instance: Instance<'_>,
    ) -> Result<(), Error> {
        let Instance::Instantiate { module_index, args } = instance else {
            return component_utils::parse_instance(self, instances, instance);
        };
        let mut arguments = vec![(HOST_IMPORT, ModuleArg::Instance(ADDED))];
        for argument in &args {
            let index = self.instance_index(argument.index);
            arguments.push((argument.name, ModuleArg::Instance(index)));
        }
        instances.instantiate(module_index, arguments);
        Ok(())
    }

    fn parse_component_instance(
        &mut self,
        instances: &mut ComponentInstanceSection,
        instance: ComponentInstance<'_>,
    ) -> Result<(), Error> {
        let ComponentInstance::Instantiate { component_index, args } = instance else {
            return component_utils::parse_component_instance(self, instances, instance);
        };
        let mut arguments = vec![(HOST_IMPORT, ComponentExportKind::Instance, ADDED)];
        for argument in &args {
            let index = self.component_external_index(argument.kind, argument.index);
            arguments.push((argument.name, argument.kind.into(), index));
        }
        instances.instantiate(component_index, arguments);
        Ok(())
    }
}
