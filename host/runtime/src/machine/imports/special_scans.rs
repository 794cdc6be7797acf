//! `scan` for state machines built before version 3 of the interface. They encode three other
//! requests, such as a checksum, as a scan whose range starts after its end.
//!
//! Invariant: results and fuel never change, because released logs must replay to the same digests.

use instar_storage::Checksum;

use super::{Cx, List, allows_compact_outcomes, charge_search, push_row};
use crate::engine::fuel::PER_ROW_READ;
use crate::machine::abi;
use crate::machine::codec::{CountAt, asks_for_compact_outcomes, checksum_request};
use crate::machine::host_state::HostState;
use crate::sandbox::{Abort, charge, or_abort};

pub(super) fn scan(
    mut cx: Cx,
    (table, start, end, limit, reverse): (u32, List, List, u32, bool),
) -> wasmtime::Result<(abi::Page,)> {
    let served = serve(cx.data(), table, start.as_le_slice(&cx), end.as_le_slice(&cx), limit);
    let Some(served) = served.transpose() else {
        return super::scan(cx, (table, start, end, limit, reverse));
    };
    charge_search(&mut cx, start.len() + end.len())?;
    let (rows, units) = or_abort(&mut cx, served)?;
    charge(&mut cx, units + rows.len() as u64)?;
    Ok((abi::Page { rows, more: false },))
}

/// The packed rows, and the fuel for finding them. `None` for an ordinary scan.
fn serve(
    host: &HostState,
    table: u32,
    start: &[u8],
    end: &[u8],
    limit: u32,
) -> Result<Option<(Vec<u8>, u64)>, Abort> {
    host.kind(table)?;
    let (mut page, mut units) = (Vec::new(), 0);
    if host.rules().has_checksums
        && let Some(request) = checksum_request(start, end, limit)
    {
        let Checksum { crc, rows, bytes, next } = host.tables()?.checksum(table, &request)?;
        let numbers = [&crc.to_le_bytes()[..], &bytes.to_le_bytes()].concat();
        push_row(&mut page, &numbers, &next.unwrap_or_default());
        units = u64::from(rows) * PER_ROW_READ + bytes;
    } else if host.has_past_counts
        && let Some(CountAt { revision, start, end }) = CountAt::parse(start, end, limit)
    {
        if let Some(past) = host.tables()?.count_at(table, start, end, revision)? {
            push_row(&mut page, &past.revision.to_le_bytes(), &past.rows.to_le_bytes());
            units = PER_ROW_READ;
        }
    } else if asks_for_compact_outcomes(start, end, limit) && allows_compact_outcomes(host) {
        push_row(&mut page, start, &[]);
    } else {
        return Ok(None);
    }
    Ok(Some((page, units)))
}
