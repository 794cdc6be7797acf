//! What readers see: a committed state (`view`), and the uncommitted writes on top of one (`overlay`).

pub(crate) mod overlay;
pub(crate) mod rebuild;
pub(crate) mod view;
