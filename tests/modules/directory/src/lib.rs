//! A module that derives keys and uses leases, for the tests of pairs of features.
//!
//! - `react` keeps `/derived/names/VALUE/ID` for each `/app/users/ID`, on that key's lease, their number in
//!   `/derived/count`, and a row for each. It never ends when it sees the deletion of the value `spin`.
//! - For a put of `/claims/ID`, whose value is a lease, `react` attaches `/derived/claims/ID` to that lease.
//! - The procedure `reserve` attaches a key to a lease, `session` grants a lease with a key, and `release`
//!   revokes a lease. `remind` sets a timer. Leases are in hexadecimal.

use std::hint::black_box;

use instar_sdk::{
    ActivationStep, ConfigError, Event, Module, Moment, Rejection, Served, export, kv, lease,
    store, timer,
};

const COUNT: &str = "/derived/count";

pub struct Directory;

impl Module for Directory {
    const NAME: &'static str = "directory";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::CALL.and(Served::REACT);
    const ON_ACTIVATE: Option<ActivationStep> = Some(|_, _| {
        store::put("schema", "1")?;
        Ok(None)
    });

    fn init(_: &[u8]) -> Result<(), ConfigError> {
        Ok(())
    }

    fn call(procedure: &str, argument: &[u8], moment: Moment) -> Result<Vec<u8>, Rejection> {
        let address = format!("/derived/addresses/{}", moment.index);
        match procedure {
            "reserve" => kv::put_with_lease(address, "", parse_lease(argument)?)?,
            "release" => lease::revoke(parse_lease(argument)?)?,
            "remind" => timer::set(argument, 3_600_000, 0, "later")?,
            "session" => {
                let id = lease::grant(600)?;
                kv::put_with_lease(address, "", id)?;
                return Ok(format!("{id:x}").into_bytes());
            }
            _ => return Err(Rejection::no_procedure(procedure)),
        }
        Ok(Vec::new())
    }

    fn react(events: &[Event], _: Moment) {
        events.iter().try_for_each(derive).expect("its keys are granted, and hold what it wrote");
    }
}

fn parse_lease(text: &[u8]) -> Result<i64, Rejection> {
    let id = i64::from_str_radix(&String::from_utf8_lossy(text), 16);
    id.map_err(|_| Rejection::failed_precondition("the argument is not a lease"))
}

fn derive(Event { key, current, previous }: &Event) -> Result<(), Rejection> {
    if let (Some(id), Some(claim)) = (key.strip_prefix(b"/claims/"), current) {
        kv::put_with_lease([b"/derived/claims/", id].concat(), "", parse_lease(&claim.value)?)?;
    }
    let Some(id) = key.strip_prefix(b"/app/users/") else { return Ok(()) };
    let name = |value: &[u8]| [b"/derived/names/", value, b"/", id].concat();
    let row = [b"user/", id].concat();
    let mut count: i64 = kv::get(COUNT)?.map_or(Ok(0), |count| count.json())?;
    if let Some(user) = previous {
        while black_box(&user.value) == b"spin" {}
        kv::delete(name(&user.value))?;
        store::delete(&row)?;
        count -= 1;
    }
    if let Some(user) = current {
        kv::put_with_lease(name(&user.value), "", user.lease)?;
        store::put(&row, &user.value)?;
        count += 1;
    }
    Ok(kv::put(COUNT, count.to_string())?)
}

export!(Directory);
