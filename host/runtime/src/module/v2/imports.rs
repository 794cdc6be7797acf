//! The imports of `wit/module/2/module.wit`. Every call is charged fuel for the host's work.
//!
//! A list is passed as its address and length. A result that does not fit one integer is stored at
//! the address in the last parameter, `out`.

use wasmtime::{AsContextMut, Caller, Linker, Result};

use super::canonical::{Guest, Record, Span, abort};
use super::state::State;
use crate::Fault;
use crate::engine::fuel::{PER_KEY_READ, PER_LEASE, PER_ROW_READ, PER_ROW_WRITTEN};
use crate::limits::{MACHINE_LOG_LINE_BYTES, MODULE_RANDOM_BYTES};
use crate::module::log::Level;
use crate::module::types::{Actor, Timer};

/// Defines imports. Each body gets the guest as `$guest`, and has been charged for the call itself.
macro_rules! define {
    ($linker:ident, $module:expr, $guest:ident:
     $($name:literal ($($parameter:ident: $kind:ty),*) $body:block)*) => {$(
        $linker.func_wrap(
            $module,
            $name,
            |mut caller: Caller<'_, State>, $($parameter: $kind),*| -> Result<_> {
                let $guest = &mut Guest::new(caller.as_context_mut())?;
                $guest.charge(0)?;
                $body
            },
        )?;
    )*};
}
pub(super) use define;

pub(super) fn add_to_linker(linker: &mut Linker<State>) -> Result<()> {
    add_kv(linker)?;
    add_store(linker)?;
    add_leases_and_timers(linker)?;
    add_context(linker)
}

/// Stores a `result` whose error is an enum. `add` appends the payload of the `ok` case.
fn store_result<T>(
    guest: &mut Guest<'_>,
    (out, alignment): (u32, usize),
    result: Result<T, u8>,
    add: impl FnOnce(&mut Guest<'_>, Record, T) -> Result<Record>,
) -> Result<()> {
    let record = match result {
        Ok(value) => add(guest, Record::default().case(0, alignment), value)?,
        Err(refusal) => Record::default().case(1, alignment).u8(refusal),
    };
    guest.store(out, record)
}

fn store_status(guest: &mut Guest<'_>, out: u32, result: Result<(), u8>) -> Result<()> {
    store_result(guest, (out, 1), result, |_, record, ()| Ok(record))
}

fn store_count(guest: &mut Guest<'_>, out: u32, result: Result<u32, u8>) -> Result<()> {
    store_result(guest, (out, 4), result, |_, record, count| Ok(record.u32(count)))
}

fn bounds(guest: &mut Guest<'_>, start: Span, end: Span) -> Result<(Vec<u8>, Vec<u8>, u64)> {
    Ok((guest.argument(start)?, guest.argument(end)?, guest.fuel()?))
}

fn add_kv(linker: &mut Linker<State>) -> Result<()> {
    define! { linker, "instar:module/kv@2.0.0", guest:
        "get"(key: u32, key_bytes: u32, out: u32) {
            let (key, fuel) = (guest.argument(Span(key, key_bytes))?, guest.fuel()?);
            let (found, used) = guest.call().session.get(&key, fuel).map_err(abort)?;
            guest.spend(used)?;
            store_result(guest, (out, 8), found.map_err(|it| it as u8), |guest, record, kv| {
                guest.optional_key_value(record, kv.as_ref())
            })
        }
        "range"(
            start: u32, start_bytes: u32, end: u32, end_bytes: u32, limit: u32, keys_only: u32,
            out: u32
        ) {
            let (start, end, fuel) = bounds(guest, Span(start, start_bytes), Span(end, end_bytes))?;
            let found = guest.call().session.range(&start, &end, limit, keys_only != 0, fuel);
            let (found, used) = found.map_err(abort)?;
            guest.spend(used)?;
            store_result(guest, (out, 4), found.map_err(|it| it as u8), |guest, record, found| {
                Ok(record.span(guest.records(&found, 8, Guest::key_value)?))
            })
        }
        "put"(key: u32, key_bytes: u32, value: u32, value_bytes: u32, lease: i64, out: u32) {
            let value = guest.argument(Span(value, value_bytes))?;
            write_key(guest, Span(key, key_bytes), Some((value, lease)), out)
        }
        "delete"(key: u32, key_bytes: u32, out: u32) {
            write_key(guest, Span(key, key_bytes), None, out)
        }
        "delete-range"(start: u32, start_bytes: u32, end: u32, end_bytes: u32, limit: u32, out: u32) {
            let (start, end, fuel) = bounds(guest, Span(start, start_bytes), Span(end, end_bytes))?;
            let deleted = guest.call().session.delete_keys(&start, &end, limit, fuel);
            let (deleted, used) = deleted.map_err(abort)?;
            guest.spend(used)?;
            store_count(guest, out, deleted.map_err(|it| it as u8))
        }
    }
    Ok(())
}

fn write_key(
    guest: &mut Guest<'_>,
    key: Span,
    value: Option<(Vec<u8>, i64)>,
    out: u32,
) -> Result<()> {
    guest.spend(PER_ROW_WRITTEN)?;
    let key = guest.argument(key)?;
    let written = guest.call().session.write_key(key, value).map_err(abort)?;
    store_status(guest, out, written.map_err(|it| it as u8))
}

fn add_store(linker: &mut Linker<State>) -> Result<()> {
    define! { linker, "instar:module/store@2.0.0", guest:
        "get"(key: u32, key_bytes: u32, out: u32) {
            let key = guest.argument(Span(key, key_bytes))?;
            let row = guest.call().session.stored(&key).map_err(abort)?;
            guest.spend(PER_ROW_READ + row.as_ref().map_or(0, |row| row.len() as u64))?;
            let record = match row {
                Some(row) => Record::default().case(1, 4).span(guest.list(&row)?),
                None => Record::default().case(0, 4),
            };
            guest.store(out, record)
        }
        "scan"(start: u32, start_bytes: u32, end: u32, end_bytes: u32, limit: u32, out: u32) {
            let (start, end, fuel) = bounds(guest, Span(start, start_bytes), Span(end, end_bytes))?;
            let rows = guest.call().session.stored_rows(&start, &end, limit, false, fuel);
            let (rows, used) = rows.map_err(abort)?;
            guest.spend(PER_ROW_READ + used)?;
            let rows = guest.records(&rows, 4, |guest, record, (key, value)| {
                Ok(record.span(guest.list(key)?).span(guest.list(value)?))
            })?;
            guest.store(out, Record::default().span(rows))
        }
        "put"(key: u32, key_bytes: u32, value: u32, value_bytes: u32, out: u32) {
            let value = guest.argument(Span(value, value_bytes))?;
            write_row(guest, Span(key, key_bytes), Some(value), out)
        }
        "delete"(key: u32, key_bytes: u32, out: u32) {
            write_row(guest, Span(key, key_bytes), None, out)
        }
        "delete-range"(start: u32, start_bytes: u32, end: u32, end_bytes: u32, limit: u32, out: u32) {
            let (start, end, fuel) = bounds(guest, Span(start, start_bytes), Span(end, end_bytes))?;
            let deleted = guest.call().session.delete_rows(&start, &end, limit, fuel);
            let (deleted, used) = deleted.map_err(abort)?;
            guest.spend(PER_ROW_READ + used)?;
            store_count(guest, out, deleted.map_err(|it| it as u8))
        }
    }
    Ok(())
}

fn write_row(guest: &mut Guest<'_>, key: Span, value: Option<Vec<u8>>, out: u32) -> Result<()> {
    guest.spend(PER_ROW_WRITTEN)?;
    let key = guest.argument(key)?;
    let written = guest.call().session.write_row(key, value).map_err(abort)?;
    store_status(guest, out, written.map_err(|it| it as u8))
}

fn add_leases_and_timers(linker: &mut Linker<State>) -> Result<()> {
    define! { linker, "instar:module/lease@2.0.0", guest:
        "grant"(ttl_s: u32, out: u32) {
            guest.spend(PER_LEASE)?;
            // Positive, like the IDs that the server chooses for clients.
            let id = ((guest.call().random.next() as u64 >> 1) as i64).max(1);
            let granted = guest.call().session.grant_lease(id, ttl_s).map_err(abort)?;
            let granted = granted.map_err(|it| it as u8);
            store_result(guest, (out, 8), granted, |_, record, ()| Ok(record.u64(id as u64)))
        }
        "revoke"(id: i64, out: u32) {
            let fuel = guest.fuel()?;
            let (revoked, used) = guest.call().session.revoke_lease(id, fuel).map_err(abort)?;
            guest.spend(PER_LEASE + used)?;
            store_status(guest, out, revoked.map_err(|it| it as u8))
        }
    }
    define! { linker, "instar:module/timer@2.0.0", guest:
        "set"(
            name: u32, name_bytes: u32, after_ms: u64, every_ms: u64, payload: u32,
            payload_bytes: u32, out: u32
        ) {
            let payload = guest.argument(Span(payload, payload_bytes))?.into();
            let timer = Timer { after_ms, every_ms, payload };
            write_timer(guest, Span(name, name_bytes), Some(timer), out)
        }
        "cancel"(name: u32, name_bytes: u32, out: u32) {
            write_timer(guest, Span(name, name_bytes), None, out)
        }
    }
    Ok(())
}

fn write_timer(guest: &mut Guest<'_>, name: Span, timer: Option<Timer>, out: u32) -> Result<()> {
    // A timer has two rows.
    guest.spend(2 * PER_ROW_WRITTEN)?;
    let name = guest.argument(name)?;
    let written = guest.call().session.write_timer(name, timer).map_err(abort)?;
    store_status(guest, out, written.map_err(|it| it as u8))
}

fn add_context(linker: &mut Linker<State>) -> Result<()> {
    define! { linker, "instar:module/context@2.0.0", guest:
        "caller"(out: u32) {
            guest.spend(PER_KEY_READ)?;
            let actor = guest.call().session.reader().map_err(abort)?.caller().map_err(abort)?;
            let record = lower_actor(guest, &actor)?;
            guest.store(out, record)
        }
        "wall-time-ms"() {
            guest.call().wall_time_ms().map_err(abort)
        }
        "random"(length: u32, out: u32) {
            let bytes = random(guest, length)?;
            let list = guest.list(&bytes)?;
            guest.store(out, Record::default().span(list))
        }
        "fuel-left"() {
            guest.fuel()
        }
    }
    define! { linker, "instar:module/log@2.0.0", guest:
        "write"(level: u32, message: u32, message_bytes: u32) {
            let levels = [Level::Debug, Level::Info, Level::Warn, Level::Error];
            let unknown = || abort(Fault::new(format!("it logged with the unknown level {level}")));
            let level = *levels.get(level as usize).ok_or_else(unknown)?;
            let kept = message_bytes.min(MACHINE_LOG_LINE_BYTES as u32);
            let message = guest.argument(Span(message, kept))?;
            guest.call().lines.push(level, &String::from_utf8_lossy(&message));
            Ok(())
        }
    }
    Ok(())
}

fn lower_actor(guest: &mut Guest<'_>, actor: &Actor) -> Result<Record> {
    let case = |case| Record::default().case(case, 4);
    Ok(match actor {
        Actor::Anonymous => case(0),
        Actor::User { name, roles } => {
            let bytes = name.len() + roles.iter().map(String::len).sum::<usize>();
            guest.spend(bytes as u64 + roles.len() as u64 * PER_ROW_READ)?;
            let roles = guest.records(roles, 4, |guest, record, role| {
                Ok(record.span(guest.list(role.as_bytes())?))
            })?;
            case(1).span(guest.list(name.as_bytes())?).span(roles)
        }
        Actor::LeaseExpiry => case(2),
        Actor::Timer(module) => case(3).span(guest.list(module.as_bytes())?),
    })
}

/// The call's next random bytes.
pub(super) fn random(guest: &mut Guest<'_>, length: u32) -> Result<Vec<u8>> {
    if length > MODULE_RANDOM_BYTES {
        let reason =
            format!("it asked for {length} random bytes, and the limit is {MODULE_RANDOM_BYTES}");
        return Err(abort(Fault::new(reason)));
    }
    guest.spend(2 * u64::from(length))?;
    Ok(guest.call().random.bytes(length as usize))
}
