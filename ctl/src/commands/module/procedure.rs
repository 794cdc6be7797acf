//! `module call`, `query` and `describe`. They send no admin request, so any user whom the module's
//! permissions admit can run them.

use std::io::{IsTerminal as _, Read as _};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use instar_config::logging::one_line;
use proto::instar::v1 as pb;
use serde_json::Value;

use crate::command_line::Invocation;
use crate::commands::kv::get::is_serializable;
use crate::commands::{connect, rpc};
use crate::failure::{Cause, Failure};
use crate::output::{Format, line, result_json, write_out};

/// The time for one page, unless `--command-timeout` is given. The default budget of a page allows
/// more than that flag's default.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The query in which a module lists its procedures, and the field of its response.
const DESCRIBE: &str = "instar.describe";

pub async fn describe(mut invocation: Invocation) -> Result<(), Failure> {
    let name = super::name(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let undescribed = || {
        Failure::error(format!("the module {name:?} does not list its procedures"))
            .with_hint("see its documentation; docs/modules.md says how a module lists them")
    };
    let name = name.clone();
    let procedure = DESCRIBE.to_owned();
    let request = pb::QueryModuleRequest { name, procedure, ..Default::default() };
    let page = match rpc!(client, Read, module.query(request.clone())) {
        Err(failure) if failure.is_unimplemented() => return Err(undescribed()),
        page => page?,
    };
    let response: Value = serde_json::from_slice(&page.result).map_err(|_| undescribed())?;
    let procedures = response[DESCRIBE]["procedures"].as_array().ok_or_else(undescribed)?;
    if output.format == Format::Json {
        return line(response[DESCRIBE].to_string());
    }
    let text = |it: &Value, field: &str| one_line(it[field].as_str().unwrap_or_default());
    let width = procedures.iter().map(|it| text(it, "name").chars().count()).max().unwrap_or(0);
    for procedure in procedures {
        let [kind, name, summary] = ["kind", "name", "summary"].map(|it| text(procedure, it));
        line(format!("{kind:5}  {name:width$}  {summary}").trim_end())?;
    }
    if procedures.is_empty() { line("no procedures") } else { Ok(()) }
}

pub async fn call(mut invocation: Invocation) -> Result<(), Failure> {
    let (name, mut procedure, argument) = arguments(&invocation)?;
    if invocation.is_given("request-id") {
        procedure = format!("{procedure}?id={}", invocation.text("request-id"));
    }
    let (client, output) = connect(&mut invocation).await?;
    let request = pb::CallModuleRequest { name, procedure, argument };
    let response = rpc!(client, Never, module.call(request)).map_err(without_version_hint)?;
    print(output.format, &response.result)
}

/// Prints each page of the result on a line of its own.
pub async fn query(mut invocation: Invocation) -> Result<(), Failure> {
    let serializable = is_serializable(&invocation.text("consistency"))?;
    let page_token = URL_SAFE_NO_PAD.decode(invocation.text("page-token")).map_err(|_| {
        Failure::arguments("invalid --page-token").with_hint("a query with --pages prints one")
    })?;
    let (name, procedure, argument) = arguments(&invocation)?;
    let mut request = pb::QueryModuleRequest {
        name,
        procedure,
        argument,
        revision: invocation.integer("rev").max(0),
        serializable,
        page_token: page_token.into(),
    };
    let (mut client, output) = connect(&mut invocation).await?;
    let timeout = if invocation.is_given("command-timeout") {
        invocation.duration("command-timeout")
    } else {
        PAGE_TIMEOUT
    };
    let mut pages = 0;
    loop {
        client = client.with_timeout(timeout);
        let page =
            rpc!(client, Read, module.query(request.clone())).map_err(without_version_hint)?;
        let is_last = page.next_page_token.is_empty();
        // A filter may find nothing in one part of the keys.
        if !page.result.is_empty() || (is_last && pages == 0) {
            print(output.format, &page.result)?;
        }
        pages += 1;
        if is_last {
            return Ok(());
        }
        if pages == invocation.unsigned("pages") {
            let token = URL_SAFE_NO_PAD.encode(&page.next_page_token);
            err_line!("There are more pages; continue with --page-token={token}");
            return Ok(());
        }
        request.page_token = page.next_page_token;
    }
}

/// The module, the procedure, and its argument from the command line or standard input.
fn arguments(invocation: &Invocation) -> Result<(String, String, Bytes), Failure> {
    let (name, procedure, argument) = match invocation.arguments.as_slice() {
        [name, procedure, argument] => (name, procedure, argument.clone().into_bytes()),
        // Many procedures take no argument, so do not wait for terminal input.
        [name, procedure] if std::io::stdin().is_terminal() => (name, procedure, Vec::new()),
        [name, procedure] => {
            let mut read = Vec::new();
            std::io::stdin()
                .read_to_end(&mut read)
                .map_err(|error| Failure::error(format!("cannot read standard input: {error}")))?;
            (name, procedure, read)
        }
        _ => {
            return Err(Failure::arguments(format!(
                "{} command needs a module, a procedure, and an argument or standard input",
                invocation.name()
            )));
        }
    };
    Ok((name.clone(), procedure.clone(), argument.into()))
}

/// A module rejects an unknown procedure with the same code as a server does an unknown method.
/// Only the latter is a reason to check the server's version.
fn without_version_hint(failure: Failure) -> Failure {
    if failure.is_unimplemented() && failure.cause != Cause::NoModuleService {
        failure.with_hint("")
    } else {
        failure
    }
}

/// Prints only the module's result.
fn print(format: Format, result: &[u8]) -> Result<(), Failure> {
    if format == Format::Json {
        return line(result_json(result));
    }
    write_out(result)?;
    write_out(b"\n")
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    #[test]
    fn unknown_procedure_is_not_blamed_on_the_server() {
        let hint = |message| without_version_hint(Status::unimplemented(message).into()).hint;
        assert_eq!(hint("the only procedure is `add`"), "");
        assert!(hint("unknown method Query for service instar.v1.Module").contains("version"));
    }
}
