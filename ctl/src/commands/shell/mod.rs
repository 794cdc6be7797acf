//! Commands about the program itself: `help`, `options`, `version` and `completion`.

pub mod completion;
pub mod help;
pub mod options;
pub mod version;
