//! What handles the messages of peers during a take-over, for the fuzz target in `tests/fuzz`.

pub use super::agreement::transfer::receive as receive_state;
pub use super::agreement::{Step, next_step};
