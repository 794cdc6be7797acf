//! The steady updates that go on during each step of the large store, and their latencies.

use std::cell::RefCell;
use std::rc::Rc;

use anyhow::Result;
use tokio::sync::SetOnce;

use crate::api_server::traffic::Flow;
use crate::generator::open_loop;
use crate::grpc::{Api, Endpoint};
use crate::meter::Histogram;

pub struct Writes {
    flow: Flow,
    connections: Vec<Api>,
    /// Present if the only member restarts. It gets the connection to the new process.
    pub restarted: Option<SetOnce<Api>>,
    pub latencies: RefCell<Histogram>,
}

impl Writes {
    /// With `has_outage`, a write whose connection breaks waits for `restarted`.
    pub async fn connect(flow: &Flow, members: &[Endpoint], has_outage: bool) -> Result<Rc<Self>> {
        Ok(Rc::new(Self {
            flow: flow.clone(),
            connections: Api::connect_all(members, members.len()).await?,
            restarted: has_outage.then(SetOnce::new),
            latencies: RefCell::default(),
        }))
    }

    /// Updates pods until `work` has finished. An outage can last minutes, so only its first writes
    /// are sent. They wait longest, and so decide the p99.
    pub async fn during<T>(
        self: &Rc<Self>,
        may_skip: bool,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let update = |due_ns| self.clone().update(self.flow.next_object(), due_ns);
        open_loop(self.flow.writes_per_s, may_skip || self.restarted.is_some(), update, work).await
    }

    async fn update(self: Rc<Self>, number: usize, due_ns: u64) -> Result<()> {
        let (pods, api) = (&self.flow.resource, &self.connections[number % self.connections.len()]);
        match (pods.write(api, number, due_ns).await, &self.restarted) {
            (Err(error), Some(restarted)) if error.is::<h2::Error>() => {
                pods.write(restarted.wait().await, number, due_ns).await?;
            }
            (result, _) => result?,
        }
        self.latencies.borrow_mut().record_since(due_ns);
        Ok(())
    }
}
