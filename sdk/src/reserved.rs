//! Handles the query and the timer whose names the host reserves, before a module's own hooks.

use serde::Serialize;

use crate::error::Rejection;
use crate::module::{Module, Moment, Page, Procedure};
use crate::timer;

const DESCRIBE_QUERY: &str = "instar.describe";
pub(crate) const ACTIVATE_TIMER: &str = "instar.activate";

#[derive(Serialize)]
struct Response {
    #[serde(rename = "instar.describe")]
    description: Description,
}

#[derive(Serialize)]
struct Description {
    procedures: &'static [Procedure],
    on_activate: bool,
}

pub(crate) fn query<M: Module>(
    procedure: &str,
    argument: &[u8],
    cursor: &[u8],
    moment: Moment,
) -> Result<Page, Rejection> {
    let (procedures, on_activate) = (M::PROCEDURES, M::ON_ACTIVATE.is_some());
    if (on_activate || !procedures.is_empty()) && procedure == DESCRIBE_QUERY {
        Page::json(&Response { description: Description { procedures, on_activate } })
    } else {
        M::query(procedure, argument, cursor, moment)
    }
}

pub(crate) fn on_timer<M: Module>(
    name: &[u8],
    payload: &[u8],
    moment: Moment,
) -> Result<(), Rejection> {
    let Some(step) = M::ON_ACTIVATE.filter(|_| name == ACTIVATE_TIMER.as_bytes()) else {
        return M::on_timer(name, payload, moment);
    };
    match step(payload, moment)? {
        Some(cursor) => Ok(timer::after(ACTIVATE_TIMER, 0, cursor)?),
        None => Ok(()),
    }
}
