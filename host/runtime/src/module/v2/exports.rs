//! Calls the exports of `wit/module/2/module.wit`. Each returns the address of its result.

use wasmtime::{Instance, Result, Store, TypedFunc, WasmParams, WasmResults};

use super::canonical::{Guest, Record, Span, abort};
use super::instrument::START;
use super::state::State;
use super::validate::invalid;
use crate::engine::ruleset::Ruleset;
use crate::limits::{
    LOG_LINES_PER_CALL, MODULE_CURSOR_BYTES, MODULE_RESULT_BYTES, REJECTION_MESSAGE_BYTES,
};
use crate::module::types::{Hook, Hooks, ModuleDescription, Moment, Operation, Reply, TouchedKey};
use crate::{Fault, Rejection, RuntimeError};

/// Exports that take two lists and a `moment`.
type TwoLists = TypedFunc<(u32, u32, u32, u32, u64, u64, u64), u32>;

pub(super) struct Exports {
    /// The start function and `_initialize`, where they exist.
    initialisers: Vec<TypedFunc<(), ()>>,
    describe: TypedFunc<(), u32>,
    init: TypedFunc<(u32, u32), u32>,
    call: TwoLists,
    query: TypedFunc<(u32, u32, u32, u32, u32, u32, u64, u64, u64), u32>,
    admit: TypedFunc<(u32, u32, u64, u64, u64), u32>,
    react: TypedFunc<(u32, u32, u64, u64, u64), ()>,
    on_timer: TwoLists,
}

/// Looks up an exported function and checks its type.
pub(super) fn find<P: WasmParams, R: WasmResults>(
    instance: &Instance,
    store: &mut Store<State>,
    name: &str,
) -> Result<TypedFunc<P, R>, RuntimeError> {
    instance.get_typed_func(store, name).map_err(|error| {
        invalid(format!("it does not export `{name}` as instar:module@2.0.0 defines it: {error:#}"))
    })
}

impl Exports {
    pub fn find(instance: &Instance, store: &mut Store<State>) -> Result<Self, RuntimeError> {
        let mut initialisers = Vec::new();
        for name in [START, "_initialize"] {
            if instance.get_export(&mut *store, name).is_some() {
                initialisers.push(find(instance, store, name)?);
            }
        }
        Ok(Exports {
            initialisers,
            describe: find(instance, store, "describe")?,
            init: find(instance, store, "init")?,
            call: find(instance, store, "call")?,
            query: find(instance, store, "query")?,
            admit: find(instance, store, "admit")?,
            react: find(instance, store, "react")?,
            on_timer: find(instance, store, "on-timer")?,
        })
    }

    fn start(&self, guest: &mut Guest<'_>) -> Result<()> {
        self.initialisers.iter().try_for_each(|it| it.call(&mut guest.cx, ()))
    }

    /// Starts a new instance and calls `describe`.
    pub fn describe(&self, guest: &mut Guest<'_>) -> Result<ModuleDescription> {
        self.start(guest)?;
        let at = self.describe.call(&mut guest.cx, ())?;
        let text =
            |what, offset| guest.text(guest.span_at(at, offset)?, what, REJECTION_MESSAGE_BYTES);
        let flags = guest.u8_at(at, 16)?;
        let serves = Hooks { call: flags & 1 != 0, admit: flags & 2 != 0, react: flags & 4 != 0 };
        let (name, version) = (text("name", 0)?, text("version", 8)?);
        Ok(ModuleDescription {
            name,
            version,
            serves,
            interface: 2,
            queries_ignore_time: false,
            notices_enabling: false,
        })
    }

    /// Starts a new instance and calls `init`. Returns the module's objection, if it has one.
    pub fn init(
        &self,
        guest: &mut Guest<'_>,
        config: &[u8],
        ruleset: Ruleset,
    ) -> Result<Result<(), String>> {
        self.start(guest)?;
        if config.is_empty() && ruleset == Ruleset::Bounded {
            // Most allocators grow the memory for their first block. Every call would repeat that.
            guest.list(&[0])?;
        }
        let Span(config, config_bytes) = guest.list(config)?;
        let at = self.init.call(&mut guest.cx, (config, config_bytes))?;
        if is_ok(guest, at)? { Ok(Ok(())) } else { message(guest, guest.span_at(at, 4)?).map(Err) }
    }

    pub fn run(
        &self,
        guest: &mut Guest<'_>,
        hook: Hook<'_>,
        Moment { index, time_ms, revision }: Moment,
    ) -> Result<Result<Reply, Rejection>> {
        let mut with_two_lists = |export: &TwoLists, first: &[u8], second: &[u8]| {
            let (Span(a, b), Span(c, d)) = (guest.list(first)?, guest.list(second)?);
            export.call(&mut guest.cx, (a, b, c, d, index, time_ms, revision))
        };
        let at = match hook {
            Hook::Call { procedure, argument } => {
                with_two_lists(&self.call, procedure.as_bytes(), argument)?
            }
            Hook::Timer { name, payload } => with_two_lists(&self.on_timer, name, payload)?,
            Hook::Query { procedure, argument, cursor } => {
                let Span(a, b) = guest.list(procedure.as_bytes())?;
                let (Span(c, d), Span(e, f)) = (guest.list(argument)?, guest.list(cursor)?);
                self.query.call(&mut guest.cx, (a, b, c, d, e, f, index, time_ms, revision))?
            }
            Hook::Admit(operations) => {
                let Span(list, count) = guest.records(operations, 8, operation)?;
                self.admit.call(&mut guest.cx, (list, count, index, time_ms, revision))?
            }
            Hook::React(events) => {
                let Span(list, count) = guest.records(events, 8, event)?;
                self.react.call(&mut guest.cx, (list, count, index, time_ms, revision))?;
                return Ok(Ok(Reply::default()));
            }
        };
        if is_ok(guest, at)? {
            return reply(guest, hook, at).map(Ok);
        }
        let message = message(guest, guest.span_at(at, 8)?)?;
        Ok(Err(Rejection { code: guest.u32_at(at, 4)?, message }))
    }
}

fn is_ok(guest: &Guest<'_>, result: u32) -> Result<bool> {
    match guest.u8_at(result, 0)? {
        0 => Ok(true),
        1 => Ok(false),
        _ => Err(abort(Fault::new("it returned a result that is neither `ok` nor `err`"))),
    }
}

fn message(guest: &Guest<'_>, text: Span) -> Result<String> {
    guest.text(text, "message", REJECTION_MESSAGE_BYTES)
}

/// The payload of an `ok` result.
fn reply(guest: &Guest<'_>, hook: Hook<'_>, at: u32) -> Result<Reply> {
    let mut reply = Reply::default();
    if let Hook::Call { .. } | Hook::Query { .. } = hook {
        reply.body = guest.result(guest.span_at(at, 4)?, "result", MODULE_RESULT_BYTES)?.into();
    }
    if let Hook::Query { .. } = hook {
        reply.next = guest.result(guest.span_at(at, 12)?, "cursor", MODULE_CURSOR_BYTES)?.into();
    }
    if let Hook::Admit(_) = hook {
        let Span(warnings, count) = guest.span_at(at, 4)?;
        for number in 0..count.min(LOG_LINES_PER_CALL) {
            // A warning must not fail the request, so a long one is cut.
            let Span(text, bytes) = guest.span_at(warnings, number * 8)?;
            let kept = Span(text, bytes.min(REJECTION_MESSAGE_BYTES as u32));
            reply.warnings.push(message(guest, kept)?);
        }
    }
    Ok(reply)
}

fn operation(guest: &mut Guest<'_>, record: Record, operation: &Operation) -> Result<Record> {
    Ok(match operation {
        Operation::Put { key, value, lease } => {
            record.case(0, 8).span(guest.list(key)?).span(guest.list(value)?).u64(*lease as u64)
        }
        Operation::Delete { key, range_end } => {
            let record = record.case(1, 8).span(guest.list(key)?);
            let end = guest.list(range_end.as_deref().unwrap_or_default())?;
            record.case(range_end.is_some().into(), 4).span(end).align(8)
        }
    })
}

fn event(guest: &mut Guest<'_>, record: Record, event: &TouchedKey) -> Result<Record> {
    let record = record.span(guest.list(&event.key)?);
    let record = guest.optional_key_value(record, event.current.as_ref())?;
    guest.optional_key_value(record, event.previous.as_ref())
}
