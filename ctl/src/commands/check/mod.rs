//! `check perf` and `check datascale`: load tests that report PASS or FAIL, as in etcdctl.

pub mod datascale;
pub mod perf;
mod workload;
