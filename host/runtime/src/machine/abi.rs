//! The types of `wit/3/machine.wit` in their canonical ABI form. Private to `runtime`.

#![expect(dead_code, reason = "some variants are only constructed by generated code")]

use wasmtime::component::{ComponentType, Lift, Lower};

pub(crate) use crate::sandbox::abi::{LogLevel, Rejection};

#[derive(Clone, Copy, PartialEq, Eq, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
pub(crate) enum TableKind {
    #[component(name = "durable")]
    Durable,
    #[component(name = "derived")]
    Derived,
}

#[derive(ComponentType, Lift)]
#[component(record)]
pub(crate) struct TableDescription {
    pub table: u32,
    pub name: String,
    pub kind: TableKind,
}

#[derive(ComponentType, Lift)]
#[component(record)]
pub(crate) struct Description {
    pub name: String,
    pub version: String,
    #[component(name = "schema-version")]
    pub schema_version: u32,
    pub tables: Vec<TableDescription>,
}

#[derive(ComponentType, Lower)]
#[component(record)]
pub(crate) struct Entry {
    pub index: u64,
    #[component(name = "time-ms")]
    pub time_ms: u64,
    pub command: Vec<u8>,
}

#[derive(ComponentType, Lift)]
#[component(record)]
pub(crate) struct Row {
    pub table: u32,
    pub key: Vec<u8>,
}

#[derive(ComponentType, Lift)]
#[component(record)]
pub(crate) struct Outcome {
    pub response: Result<Vec<u8>, Rejection>,
    pub revision: u64,
    pub events: Vec<Row>,
    #[component(name = "task-pending")]
    pub task_pending: bool,
}

#[derive(Clone, Copy, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
pub(crate) enum Route {
    #[component(name = "write")]
    Write,
    #[component(name = "read")]
    Read,
    #[component(name = "local-read")]
    LocalRead,
}

#[derive(Clone, Copy, ComponentType, Lift)]
#[component(record)]
pub(crate) struct Admission {
    pub route: Route,
    pub heavy: bool,
}

#[derive(Clone, Copy, ComponentType, Lower)]
#[component(record)]
pub(crate) struct RequestLimits {
    pub operations: u32,
}

#[derive(ComponentType, Lift)]
#[component(record)]
pub(crate) struct Answered {
    pub revision: u64,
    pub next: Option<Vec<u8>>,
}

#[derive(ComponentType, Lift)]
#[component(record)]
pub(crate) struct Figure {
    pub name: String,
    pub help: String,
    pub value: i64,
}

#[derive(ComponentType, Lift)]
#[component(variant)]
pub(crate) enum Progress {
    #[component(name = "more")]
    More(Vec<u8>),
    #[component(name = "done")]
    Done,
}

#[derive(ComponentType, Lower)]
#[component(record)]
pub(crate) struct Page {
    pub rows: Vec<u8>,
    pub more: bool,
}

#[derive(ComponentType, Lower)]
#[component(record)]
pub(crate) struct PastCount {
    pub revision: u64,
    pub rows: u64,
}

#[derive(ComponentType, Lower)]
#[component(record)]
pub(crate) struct RangeChecksum {
    pub crc: u32,
    pub bytes: u64,
    pub next: Option<Vec<u8>>,
}
