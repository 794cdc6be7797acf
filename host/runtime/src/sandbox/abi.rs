//! The types that both WIT interfaces define, in their canonical ABI form.

use wasmtime::component::{ComponentType, Lift};

use crate::error;

#[derive(ComponentType, Lift)]
#[component(record)]
pub(crate) struct Rejection {
    pub code: u32,
    pub message: String,
}

#[derive(Clone, Copy, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
pub(crate) enum LogLevel {
    #[component(name = "debug")]
    Debug,
    #[component(name = "info")]
    Info,
    #[component(name = "warn")]
    Warn,
    #[component(name = "error")]
    Error,
}

impl From<Rejection> for error::Rejection {
    fn from(rejection: Rejection) -> Self {
        Self { code: rejection.code, message: rejection.message }
    }
}
