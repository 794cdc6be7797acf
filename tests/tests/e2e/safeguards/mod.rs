//! Safeguards around modules, machines and the finalisation of an upgrade.

use tests::case::Case;

pub const CASES: &[Case] = &[];
