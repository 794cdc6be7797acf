//! `export`, `import` and `diff`, which save, load and compare the keys under a prefix.

mod destination;
pub mod diff;
pub mod export;
pub mod import;
mod input;
