//! Helpers for host functions: charging fuel and aborting the call.

use wasmtime::StoreContextMut;

use super::call_state::{Abort, StoreData};
use crate::runtime::engine::fuel::PER_IMPORT;

/// On an error, records the reason and aborts the call.
pub(crate) fn or_abort<R, S: StoreData>(
    cx: &mut StoreContextMut<'_, S>,
    result: Result<R, Abort>,
) -> wasmtime::Result<R> {
    result.map_err(|abort| {
        cx.data_mut().call_state().set_abort(abort);
        wasmtime::Error::msg("the host ends the call")
    })
}

/// Charges the per-call cost of an import plus `units` of fuel.
pub(crate) fn charge<S>(cx: &mut StoreContextMut<'_, S>, units: u64) -> wasmtime::Result<()> {
    spend(cx, PER_IMPORT.saturating_add(units))
}

/// Charges exactly `units` of fuel.
pub(crate) fn spend<S>(cx: &mut StoreContextMut<'_, S>, units: u64) -> wasmtime::Result<()> {
    match cx.get_fuel()?.checked_sub(units) {
        Some(left) => cx.set_fuel(left),
        None => Err(wasmtime::Trap::OutOfFuel.into()),
    }
}
