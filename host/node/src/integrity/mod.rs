//! Detects a diverged or damaged state: digest comparison, etcd's hash checks, and the checksum
//! scrub.

pub mod hash_checks;
pub mod monitor;

pub mod scrub;
