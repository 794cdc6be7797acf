//! The modes in which `instarctl` runs the server's binary, outside any cluster.
//!
//! Each reads a job from standard input, and writes its results to standard output.
//!
//! Invariant: guests run on the same engine, and with the same checks, as in a member.

mod limits;
pub mod machine_test;
pub mod module_test;
pub mod replay;
