//! `alarm list` and `alarm disarm`.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::{AlarmKind, LOST_WRITES_ADVICE};

use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::{connect, no_arguments, rpc};
use crate::failure::Failure;
use crate::output::Reply;

pub async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let listed = all(&client).await?;
    if listed.alarms.iter().any(|it| it.alarm == AlarmKind::LostWrites.number()) {
        err_line!("Note on LOST_WRITES: {LOST_WRITES_ADVICE}.");
    }
    output.print(&Reply::Alarm(listed))
}

/// Disarms all active alarms.
pub async fn disarm(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let listed = all(&client).await?;
    let mut disarmed = pb::AlarmResponse::default();
    for alarm in listed.alarms {
        let request = pb::AlarmRequest {
            action: AlarmAction::Deactivate as i32,
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        let response = rpc!(client, Never, maintenance.alarm(request))?;
        disarmed.alarms.extend(response.alarms);
    }
    output.print(&Reply::Alarm(disarmed))
}

pub async fn all(client: &Client) -> Result<pb::AlarmResponse, Failure> {
    let request = pb::AlarmRequest {
        action: AlarmAction::Get as i32,
        member_id: 0,
        alarm: pb::AlarmType::None as i32,
    };
    rpc!(client, Read, maintenance.alarm(request))
}
