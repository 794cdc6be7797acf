//! `init` and `provision`: write the files of a production cluster.
//!
//! ```text
//! DIRECTORY/ca/              the two CAs with their keys
//! DIRECTORY/NAME/            all that one member needs
//! DIRECTORY/clients/NAME/    all that one client needs
//! ```
//!
//! Invariants:
//! - A folder appears whole or not at all, and no file is overwritten, except a certificate by `renew`.
//! - The files are the only record. Later commands read a member's settings from its configuration.

mod authority;
pub mod client;
mod folder;
pub mod init;
pub mod member;
pub mod renew;
