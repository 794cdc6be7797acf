//! The exports of a state machine with its own [`Rules`], for `export_machine!`.

use std::marker::PhantomData;

use super::bindings::{self as wit, Guest};
use super::{HostAnswer, HostTables, Machine, rejection, report_panics};
use crate::custom::Rules;
use crate::{RequestLimits, Route};

/// Implements the exports of the WIT interface with the rules `R`.
pub struct Custom<R>(PhantomData<R>);

impl<R: Rules> Guest for Custom<R> {
    fn describe() -> wit::Description {
        wit::Description { version: R::VERSION.to_owned(), ..Machine::describe() }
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
            R::apply(tables, entry)
        })
    }

    fn query(request: Vec<u8>) -> Result<wit::Answered, wit::Rejection> {
        report_panics();
        let answered =
            R::query(&HostTables::default(), &mut HostAnswer, &request).map_err(rejection)?;
        Ok(wit::Answered { revision: answered.revision, next: answered.next })
    }

    fn figures() -> Vec<wit::Figure> {
        Machine::figures()
    }

    fn next_task() -> Option<Vec<u8>> {
        Machine::next_task()
    }

    fn rebuild(cursor: Vec<u8>) -> wit::Progress {
        Machine::rebuild(cursor)
    }

    fn migrate(from_schema: u32, cursor: Vec<u8>) -> Result<wit::Progress, String> {
        Machine::migrate(from_schema, cursor)
    }

    fn check(cursor: Vec<u8>) -> Result<wit::Progress, String> {
        Machine::check(cursor)
    }
}
