//! A module whose `react` does nothing, to measure what the hook itself costs.

use instar_sdk::{Module, Served, export};

pub struct EmptyReact;

impl Module for EmptyReact {
    const NAME: &'static str = "empty-react";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::REACT;
}

export!(EmptyReact);
