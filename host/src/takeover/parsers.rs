//! Exposes the code that handles peers' messages during a take-over to the fuzz target in `tests/fuzz`.

pub use super::agreement::transfer::receive as receive_state;
pub use super::agreement::{Step, next_step};
