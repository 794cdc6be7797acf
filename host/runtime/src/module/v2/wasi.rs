//! A deterministic subset of WASI preview 1, enough for the runtimes of Go, JavaScript, Rust and C.
//!
//! The real-time clock is the entry's wall-clock time. The monotonic clock starts at the entry's
//! replicated time, and advances only when it is read or slept on. Standard output and error go to
//! the module's log. Every other function fails with an error number.

use wasmtime::{AsContextMut, Caller, ExternType, Linker, Module, Result, Val, ValType};

use super::canonical::{Guest, Record, Span, abort};
use super::imports::{define, random};
use super::state::{Call, State};
use crate::Fault;
use crate::engine::fuel::PER_IMPORT;
use crate::limits::{MACHINE_LOG_LINE_BYTES, MODULE_RANDOM_BYTES};
use crate::module::log::Level;
use crate::sandbox::charge;

pub(super) const WASI: &str = "wasi_snapshot_preview1";

/// Error numbers.
const SUCCESS: i32 = 0;
const BAD_DESCRIPTOR: i32 = 8;
const INVALID: i32 = 28;
const NOT_SUPPORTED: i32 = 52;

const REAL_TIME_CLOCK: u32 = 0;
pub(super) const NANOS_PER_MS: u64 = 1_000_000;
/// The real time during initialisation: 2000-01-01.
const FIXED_TIME_MS: u64 = 946_684_800_000;
/// The step of the monotonic clock per reading. Go requires that the clock is never 0, and spins
/// until it has advanced.
const TICK_NS: u64 = 1_000;

/// The levels of standard output and standard error.
const LEVELS: [Level; 2] = [Level::Info, Level::Error];
const IO_VECTOR_BYTES: u32 = 8;
const SUBSCRIPTION_BYTES: u32 = 48;

pub(super) fn add_to_linker(linker: &mut Linker<State>) -> Result<()> {
    define! { linker, WASI, guest:
        "args_sizes_get"(count: u32, bytes: u32) { no_strings(guest, [count, bytes]) }
        "environ_sizes_get"(count: u32, bytes: u32) { no_strings(guest, [count, bytes]) }
        "args_get"(_addresses: u32, _strings: u32) { Ok(SUCCESS) }
        "environ_get"(_addresses: u32, _strings: u32) { Ok(SUCCESS) }
        "sched_yield"() { Ok(SUCCESS) }
        "clock_res_get"(_clock: u32, out: u32) {
            guest.store(out, Record::default().u64(NANOS_PER_MS)).map(|()| SUCCESS)
        }
        "clock_time_get"(clock: u32, _precision: u64, out: u32) {
            let now_ns = now_ns(guest.call(), clock)?;
            guest.store(out, Record::default().u64(now_ns)).map(|()| SUCCESS)
        }
        "random_get"(out: u32, length: u32) {
            for done in (0..length).step_by(MODULE_RANDOM_BYTES as usize) {
                let bytes = random(guest, (length - done).min(MODULE_RANDOM_BYTES))?;
                guest.write(out.saturating_add(done), &bytes)?;
            }
            Ok(SUCCESS)
        }
        "fd_write"(descriptor: u32, vectors: u32, count: u32, out: u32) {
            write(guest, descriptor, Span(vectors, count), out)
        }
        "poll_oneoff"(subscriptions: u32, events: u32, count: u32, out: u32) {
            sleep(guest, Span(subscriptions, count), events, out)
        }
        "proc_exit"(status: u32) {
            Err::<(), _>(abort(Fault::exited(status)))
        }
    }
    Ok(())
}

/// Defines the other WASI functions that `module` imports. `linker` must be this module's own.
pub(super) fn add_failing(linker: &mut Linker<State>, module: &Module) -> Result<()> {
    linker.allow_shadowing(true);
    for import in module.imports().filter(|import| import.module() == WASI) {
        let ExternType::Func(kind) = import.ty() else { continue };
        if !matches!(kind.results().collect::<Vec<_>>()[..], [ValType::I32]) {
            continue;
        }
        // Runtimes look for open directories until a descriptor is bad.
        let error = if import.name().starts_with("fd_") { BAD_DESCRIPTOR } else { NOT_SUPPORTED };
        linker.func_new(WASI, import.name(), kind, move |mut caller, _, results| {
            results.fill(Val::I32(error));
            charge(&mut caller.as_context_mut(), 0)
        })?;
    }
    Ok(())
}

fn no_strings(guest: &mut Guest<'_>, outs: [u32; 2]) -> Result<i32> {
    for out in outs {
        guest.store(out, Record::default().u32(0))?;
    }
    Ok(SUCCESS)
}

fn now_ns(call: &mut Call, clock: u32) -> Result<u64> {
    if clock != REAL_TIME_CLOCK {
        call.monotonic_ns = call.monotonic_ns.saturating_add(TICK_NS);
        return Ok(call.monotonic_ns);
    }
    let time_ms =
        if call.session.has_state() { call.wall_time_ms().map_err(abort)? } else { FIXED_TIME_MS };
    Ok(time_ms.saturating_mul(NANOS_PER_MS))
}

fn write(
    guest: &mut Guest<'_>,
    descriptor: u32,
    Span(vectors, count): Span,
    out: u32,
) -> Result<i32> {
    let (1 | 2) = descriptor else { return Ok(BAD_DESCRIPTOR) };
    let stream = descriptor as usize - 1;
    let mut written = 0_u32;
    guest.spend(u64::from(count) * PER_IMPORT)?;
    for number in 0..count {
        let part = guest.span_at(vectors, number.saturating_mul(IO_VECTOR_BYTES))?;
        // Splitting into lines is slower than copying.
        guest.spend(16 * u64::from(part.1))?;
        let bytes = guest.argument(part)?;
        written = written.saturating_add(part.1);
        let call = guest.call();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let (line, text) = (&mut call.unfinished_lines[stream], piece.strip_suffix(b"\n"));
            let room = MACHINE_LOG_LINE_BYTES - line.len();
            line.extend(text.unwrap_or(piece).iter().take(room));
            if text.is_some() {
                end_line(call, stream);
            }
        }
    }
    guest.store(out, Record::default().u32(written)).map(|()| SUCCESS)
}

/// Logs the output that has no line break yet.
pub(super) fn flush(call: &mut Call) {
    (0..LEVELS.len()).for_each(|stream| end_line(call, stream));
}

fn end_line(call: &mut Call, stream: usize) {
    let line = &mut call.unfinished_lines[stream];
    if !line.is_empty() {
        call.lines.push(LEVELS[stream], &String::from_utf8_lossy(line));
        line.clear();
    }
}

/// Returns at once, with the monotonic clock advanced to the earliest timeout. There is nothing
/// else to wait for.
fn sleep(guest: &mut Guest<'_>, Span(first, count): Span, events: u32, out: u32) -> Result<i32> {
    guest.spend(u64::from(count) * PER_IMPORT)?;
    let mut earliest: Option<(u64, u64)> = None;
    for number in 0..count {
        let at = first.saturating_add(number.saturating_mul(SUBSCRIPTION_BYTES));
        let (user_data, is_clock) = (guest.u64_at(at, 0)?, guest.u8_at(at, 8)? == 0);
        if !is_clock {
            return Ok(BAD_DESCRIPTOR);
        }
        let clock = guest.u32_at(at, 16)?;
        let mut timeout_ns = guest.u64_at(at, 24)?;
        let is_absolute = guest.u8_at(at, 40)? & 1 != 0;
        if is_absolute {
            timeout_ns = timeout_ns.saturating_sub(now_ns(guest.call(), clock)?);
        }
        earliest = earliest.into_iter().chain([(timeout_ns, user_data)]).min();
    }
    let Some((timeout_ns, user_data)) = earliest else { return Ok(INVALID) };
    guest.call().monotonic_ns = guest.call().monotonic_ns.saturating_add(timeout_ns);
    guest
        .store(events, Record::default().u64(user_data).u16(SUCCESS as u16).u8(0).u64(0).u64(0))?;
    guest.store(out, Record::default().u32(1)).map(|()| SUCCESS)
}
