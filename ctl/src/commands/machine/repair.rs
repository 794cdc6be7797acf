//! `machine repair`: corrects the invalid rows and the wrong derived rows that a faulty state machine
//! has left.

use instar_config::logging::one_line;
use proto::instar::v1 as pb;

use crate::command_line::Invocation;
use crate::commands::support::confirm::confirm;
use crate::commands::support::progress::connect_for_long_request;
use crate::commands::{no_arguments, rpc};
use crate::failure::Failure;
use crate::output::{Format, line};

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    if let format @ (Format::Fields | Format::Protobuf | Format::Table) = output.format {
        return Err(format.unsupported());
    }
    let found = rpc!(client, Read, machine.repair(pb::RepairRequest { write: false }))?;
    let is_json = output.format == Format::Json;
    if !is_json {
        line(text(&found))?;
    }
    let writes = found != pb::RepairResponse::default() && !invocation.flag("dry-run");
    if writes {
        if !invocation.flag("yes") {
            let question = "Repair this? Requests wait while every member rebuilds its key index.";
            confirm(question, "nothing was written").await?;
        }
        let client = client.without_deadline();
        rpc!(client, Never, machine.repair(pb::RepairRequest { write: true }))?;
    }
    if is_json {
        let pb::RepairResponse { invalid_rows, examples, derived_fault } = found;
        let result = serde_json::json!({
            "invalid_rows": invalid_rows,
            "examples": examples,
            "derived_fault": derived_fault,
            "repaired": writes,
        });
        line(result.to_string())
    } else if writes {
        line("Repaired. Earlier backups may have the same invalid rows, so save a new backup.")
    } else {
        Ok(())
    }
}

fn text(found: &pb::RepairResponse) -> String {
    let pb::RepairResponse { invalid_rows, examples, derived_fault } = found;
    if *invalid_rows > 0 {
        let mut text = format!("Rows that a restore would refuse: {invalid_rows}");
        examples.iter().for_each(|example| text += &format!("\n  {}", one_line(example)));
        if let more @ 1.. = invalid_rows.saturating_sub(examples.len() as u64) {
            text += &format!("\n  and {more} more");
        }
        text
    } else if derived_fault.is_empty() {
        "All rows are valid, and the derived tables match them: nothing to repair.".to_owned()
    } else {
        format!("The derived tables must be rebuilt: {}", one_line(derived_fault))
    }
}
