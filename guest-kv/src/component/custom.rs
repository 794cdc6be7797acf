//! The exports of a state machine with its own [`Rules`], for `export_machine!`.

use std::marker::PhantomData;

use super::bindings::{self as wit, Guest};
use super::{HostAnswer, HostTables, Machine, figure, progress, rejection, report_panics};
use crate::custom::{Rules, own_tables};
use crate::{RequestLimits, Route};

/// Implements the exports of the WIT interface with the rules `R`.
pub struct Custom<R>(PhantomData<R>);

impl<R: Rules> Guest for Custom<R> {
    fn describe() -> wit::Description {
        let mut description = Machine::describe();
        description.version = R::VERSION.to_owned();
        description.schema_version = const { own_tables::schema_version::<R>() };
        description.tables.extend(R::TABLES.iter().map(|own| wit::TableDescription {
            table: own.table,
            name: format!("own-{}", own.name),
            kind: wit::TableKind::Durable,
        }));
        description
    }

    fn admit(
        request: Vec<u8>,
        limits: wit::RequestLimits,
    ) -> Result<wit::Admission, wit::Rejection> {
        report_panics();
        let limits = RequestLimits { operations: limits.operations };
        let admission = R::admit(&request, limits).map_err(rejection)?;
        let route = match admission.route {
            Route::Write => wit::Route::Write,
            Route::Read => wit::Route::Read,
            Route::LocalRead => wit::Route::LocalRead,
        };
        Ok(wit::Admission { route, heavy: admission.heavy })
    }

    fn apply(first: wit::Entry) {
        report_panics();
        HostTables::apply_all(&first, |tables, entry| {
            tables.allows_compact_outcomes = R::COMPACT_OUTCOMES;
            own_tables::apply::<R>(tables, entry)
        })
    }

    fn query(request: Vec<u8>) -> Result<wit::Answered, wit::Rejection> {
        report_panics();
        let answered =
            R::query(&HostTables::default(), &mut HostAnswer, &request).map_err(rejection)?;
        Ok(wit::Answered { revision: answered.revision, next: answered.next })
    }

    fn figures() -> Vec<wit::Figure> {
        let mut figures = Machine::figures();
        figures.extend(R::figures(&HostTables::default()).into_iter().map(figure));
        figures
    }

    fn next_task() -> Option<Vec<u8>> {
        Machine::next_task()
    }

    fn rebuild(cursor: Vec<u8>) -> wit::Progress {
        Machine::rebuild(cursor)
    }

    fn migrate(from_schema: u32, cursor: Vec<u8>) -> Result<wit::Progress, String> {
        report_panics();
        HostTables::with_writes(|tables| own_tables::migrate::<R>(tables, from_schema, &cursor))
            .map(progress)
    }

    fn check(cursor: Vec<u8>) -> Result<wit::Progress, String> {
        report_panics();
        own_tables::check::<R>(&HostTables::default(), &cursor).map(progress)
    }
}
