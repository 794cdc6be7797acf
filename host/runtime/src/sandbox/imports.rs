//! Helpers for host functions: charging fuel and aborting the call.

use wasmtime::StoreContextMut;

use super::call_state::{Abort, StoreData};
use crate::engine::fuel::PER_IMPORT;
use crate::engine::meter::counter_of;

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

/// The data of a store whose guest counts fuel.
pub(crate) trait Metered: Sized + 'static {
    fn fuel(cx: &mut StoreContextMut<'_, Self>) -> wasmtime::Result<u64>;
    fn set_fuel(cx: &mut StoreContextMut<'_, Self>, fuel: u64) -> wasmtime::Result<()>;
}

impl<S: StoreData> Metered for S {
    fn fuel(cx: &mut StoreContextMut<'_, S>) -> wasmtime::Result<u64> {
        Ok(cx.data_mut().call_state().fuel_left())
    }

    fn set_fuel(cx: &mut StoreContextMut<'_, S>, fuel: u64) -> wasmtime::Result<()> {
        *cx.data_mut().call_state().counter() = counter_of(fuel);
        Ok(())
    }
}

/// Charges the per-call cost of an import plus `units` of fuel.
pub(crate) fn charge(
    cx: &mut StoreContextMut<'_, impl Metered>,
    units: u64,
) -> wasmtime::Result<()> {
    spend(cx, PER_IMPORT.saturating_add(units))
}

/// Charges exactly `units` of fuel.
pub(crate) fn spend<S: Metered>(
    cx: &mut StoreContextMut<'_, S>,
    units: u64,
) -> wasmtime::Result<()> {
    match S::fuel(cx)?.checked_sub(units) {
        Some(left) => S::set_fuel(cx, left),
        None => Err(wasmtime::Trap::OutOfFuel.into()),
    }
}
