//! What an operator needs after a module has gone wrong: `module rollback`, `module rows` and
//! `module acknowledge`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use instar_config::logging::shell_word;
use proto::instar::v1 as pb;

use super::{name, status};
use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::commands::support::confirm::confirm;
use crate::commands::support::progress::connect_for_long_request;
use crate::commands::{connect, rpc};
use crate::failure::Failure;
use crate::output::{Format, Reply, line, module_label, module_rows};

pub async fn rollback(mut invocation: Invocation) -> Result<(), Failure> {
    let name = name(&invocation)?;
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let (modules, module) = status(&client, &name).await?;
    // Without a target, the server says why there is none.
    if let Some(target) = &module.rollback {
        let current = module_label(&modules, &name, &module.digest);
        let previous = module_label(&modules, &name, &target.digest);
        err_line!("Plan: replace {current} with {previous}, and restore its grants and settings.");
        if !module.enabled {
            err_line!("warning: {name} is disabled, and a rollback enables it");
        }
        if target.has_migrated {
            err_line!(
                "warning: the current version has run its migration, and a rollback does not restore the \
                 private rows; check with `instarctl module rows {}` that the previous version can \
                 read them",
                shell_word(&name)
            );
            if !invocation.flag("yes") {
                confirm("Roll back?", "nothing was changed").await?;
            }
        }
    }
    let expected_previous = module.rollback.unwrap_or_default().digest;
    let request = pb::RollbackModuleRequest {
        name: name.clone(),
        expected_previous: expected_previous.clone(),
    };
    let modules = rpc!(client, Never, module.rollback(request))?;
    let active = module_label(&modules, &name, &expected_previous);
    output.print(&Reply::Modules(modules))?;
    if output.format == Format::Simple {
        line(format!("Rolled back: {active} is active now, with the settings that it had."))?;
    }
    Ok(())
}

pub async fn acknowledge(mut invocation: Invocation) -> Result<(), Failure> {
    let name = name(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let (mut modules, module) = status(&client, &name).await?;
    let mut text = format!("Nothing to acknowledge: {name} has missed no reaction.");
    if let Some(missed) = module.missed_reactions {
        text = format!("Acknowledged that {name} has {missed}");
        let request = pb::AcknowledgeReactionsRequest { name, revision: missed.last_revision };
        modules = rpc!(client, Never, module.acknowledge(request))?;
    }
    if output.format == Format::Simple {
        line(text)
    } else {
        output.print(&Reply::Modules(modules))
    }
}

pub async fn release(mut invocation: Invocation) -> Result<(), Failure> {
    let [prefix] = invocation.arguments.clone().try_into().map_err(|_| {
        Failure::arguments("module release takes one argument: the prefix that was a mount")
    })?;
    if !prefix.ends_with('/') {
        return Err(Failure::arguments(format!(
            "{prefix:?} is no mount: a mount ends with a slash"
        )));
    }
    let (client, output) = connect(&mut invocation).await?;
    let text = format!("Puts under {prefix} store ordinary keys.");
    let modules = rpc!(client, Idempotent, module.release(pb::ReleaseMountRequest { prefix }))?;
    if output.format == Format::Simple {
        line(text)
    } else {
        output.print(&Reply::Modules(modules))
    }
}

pub async fn rows(mut invocation: Invocation) -> Result<(), Failure> {
    let page_token = URL_SAFE_NO_PAD.decode(invocation.text("page")).map_err(|_| {
        Failure::arguments(
            "invalid --page: pass the token that was printed after the previous page",
        )
    })?;
    let request = pb::ModuleRowsRequest {
        name: name(&invocation)?,
        prefix: to_bytes(&invocation.text("prefix")),
        limit: u32::try_from(invocation.unsigned("limit")).unwrap_or(u32::MAX),
        page_token: page_token.into(),
    };
    let (client, output) = connect(&mut invocation).await?;
    if let format @ (Format::Fields | Format::Protobuf | Format::Table) = output.format {
        return Err(format.unsupported());
    }
    let page = rpc!(client, Read, module.rows(request))?;
    let next_page = URL_SAFE_NO_PAD.encode(&page.next_page_token);
    if output.format == Format::Json {
        return line(module_rows::json(&page, &next_page));
    }
    if page.rows.is_empty() && page.timers.is_empty() {
        return line("no rows or timers");
    }
    module_rows::text(&page).into_iter().try_for_each(line)?;
    if !next_page.is_empty() {
        line(format!("There are more: repeat this command with --page {next_page}"))?;
    }
    Ok(())
}
