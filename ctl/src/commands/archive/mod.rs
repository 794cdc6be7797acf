//! `archive`: `status`, `export` and `verify` read an archive without a cluster. `check` and `base`
//! (`live`) ask a running one.

mod arguments;
pub mod export;
pub mod keygen;
pub mod live;
pub mod status;
pub mod verify;
