//! Adds advice to the errors that are particular to `top`.

use instar_doctor::NO_LOAD_SERVICE;

use crate::failure::{Cause, Failure};

pub fn explain(failure: Failure) -> Failure {
    if failure.is_unimplemented() {
        Failure::error(NO_LOAD_SERVICE).with_hint("name only upgraded members in --endpoints")
    } else if failure.cause == Cause::PermissionDenied {
        failure.with_hint("top needs the root role, because key names can be secrets")
    } else {
        failure
    }
}
