//! Adds advice to the errors that are particular to `top`.

use instar_doctor::NO_LOAD_SERVICE;
use tonic::Code;

use crate::failure::Failure;

pub fn explain(failure: Failure) -> Failure {
    if failure.has_code(Code::Unimplemented) {
        Failure::error(NO_LOAD_SERVICE).with_hint("name only upgraded members in --endpoints")
    } else if failure.message.ends_with("permission denied") {
        failure.with_hint("top needs the root role, because key names can be secrets")
    } else {
        failure
    }
}
