//! Authentication commands: `auth`, `user` and `role`.

pub mod enable;
pub mod role;
pub mod user;
