//! An operator who upgrades the state machine: to a faulty one, which must be rolled back by the
//! first entry that it traps on, and to one with a new schema, which is rolled back or finalised.

use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use proto::instar::v1 as pb;
use proto::instar::v1::machine_client::MachineClient;
use rand::RngExt;
use tests::client::{Client, Service};
use tonic::{Code, Status};

use super::{Actor, operate};

/// The key-value machine, except that it traps on a request that contains `TRIGGER`.
pub static FAULTY: LazyLock<Vec<u8>> = LazyLock::new(|| hostile::kv("trap"));
const TRIGGER: &str = "provoke";

struct Operator {
    actor: Actor,
    /// Whether a switch may still be on its way. Nothing can be said about the active machine then.
    is_in_doubt: bool,
}

pub async fn run(actor: Actor) -> Result<()> {
    let mut operator = Operator { actor, is_in_doubt: false };
    while operator.actor.continues_after(Duration::from_secs(2)).await {
        let is_faulty = operator.actor.random.random();
        let component = if is_faulty { &FAULTY[..] } else { machines::KV_1_1 };
        let Ok(digest) = operator.activate(component).await else { continue };
        if is_faulty {
            operator.provoke(&digest).await?;
        } else if operator.actor.random.random() {
            operator.actor.pause(Duration::from_secs(2)).await;
            let request = pb::FinaliseRequest { expected_active: digest, force: false };
            if operate("finalise a machine", operator.client().finalise(request)).await.is_ok() {
                break;
            }
        } else {
            operator.actor.pause(Duration::from_secs(2)).await;
            let request = pb::RollbackRequest { expected_active: digest };
            let result = operate("roll back a machine", operator.client().rollback(request)).await;
            operator.note_switch(&result);
        }
    }
    Ok(())
}

/// Checks that no migration is left unfinished, whichever member led when it began.
pub async fn check_migration(actor: &mut Actor) -> Result<()> {
    let has_ended = async |client: Client| {
        let list = client.machine().list(pb::ListRequest {}).await?.into_inner();
        match list.migration {
            Some(migration) => Err(Status::unavailable(format!("it is at {migration:?}"))),
            None => Ok(()),
        }
    };
    actor.retry("see the migration end", has_ended).await
}

impl Operator {
    fn client(&mut self) -> MachineClient<Service> {
        self.actor.any_client().machine()
    }

    fn note_switch<T>(&mut self, result: &Result<T, Status>) {
        self.is_in_doubt |= result.as_ref().is_err_and(|it| it.code() != Code::FailedPrecondition);
    }

    async fn activate(&mut self, component: &'static [u8]) -> Result<Bytes, Status> {
        let upload = futures_util::stream::iter([pb::PutRequest { data: component.into() }]);
        let digest = operate("put a machine", self.client().put(upload)).await?.into_inner().digest;
        let request = pb::PrepareRequest { digest: digest.clone(), ..Default::default() };
        operate("prepare a machine", self.client().prepare(request)).await?;
        if self.actor.random.random_ratio(1, 3) {
            let request = pb::ShadowRequest { digest: digest.clone(), duration_ms: 500 };
            let mut client = self.client();
            let shadow = async {
                let mut reports = client.shadow(request).await?.into_inner();
                while reports.message().await?.is_some() {}
                Ok(())
            };
            operate("shadow a machine", shadow).await?;
        }
        let request = pb::ActivateRequest { digest: digest.clone(), ..Default::default() };
        let result = operate("activate a machine", self.client().activate(request)).await;
        self.note_switch(&result);
        result.map(|_| digest)
    }

    async fn provoke(&mut self, faulty: &Bytes) -> Result<()> {
        let client = self.actor.any_client();
        if operate("make a machine trap", client.put(TRIGGER, "")).await.is_ok()
            && let Ok(list) = operate("list machines", self.client().list(pb::ListRequest {})).await
        {
            let is_active = list.into_inner().active == faulty;
            ensure!(self.is_in_doubt || !is_active, "a machine is still active after it trapped");
        }
        Ok(())
    }
}
