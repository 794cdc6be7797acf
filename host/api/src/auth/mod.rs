//! Credentials: password hashing and auth tokens. Users, roles and permissions live in the state
//! machine, and `identity` connects the two.

pub(crate) mod passwords;
pub(crate) mod tokens;
