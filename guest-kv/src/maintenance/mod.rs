//! Operations on the store as a whole: alarms, hashes, metrics, the consistency check, rebuilding
//! the derived tables, and validating backups.

pub mod alarm;
pub mod backup;
pub mod check;
pub mod hash;
pub mod metrics;
pub mod rebuild;
