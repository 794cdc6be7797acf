//! A module whose `admit` does nothing, to measure what the hook itself costs.

use instar_sdk::{Module, Served, export};

pub struct EmptyAdmit;

impl Module for EmptyAdmit {
    const NAME: &'static str = "empty-admit";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::ADMIT;
}

export!(EmptyAdmit);
