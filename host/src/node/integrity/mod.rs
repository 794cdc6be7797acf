//! Detects a diverged or damaged state: digest comparison, etcd's hash checks, and the checksum
//! scrub.

pub(crate) mod hash_checks;
pub(crate) mod monitor;

pub(crate) mod scrub;
