//! Where a request comes from.

use instar_config::logging::printable;
use proto::instar::v1::TopRow;

use super::prefixes::cut;
use crate::scheduler::ClientId;

/// A client as the scheduler names it. The user agent tells its programs apart.
#[derive(Debug, Clone, Hash)]
pub struct Source<'a> {
    pub client: ClientId,
    pub user_agent: &'a [u8],
}

impl Source<'_> {
    /// The client's name as operators see it.
    pub fn client_name(&self) -> String {
        match &self.client {
            ClientId::User(name) => printable(cut(name.as_bytes())),
            ClientId::Certificate(name) => format!("CN={}", printable(cut(name.as_bytes()))),
            ClientId::Address(Some(address)) => address.to_string(),
            ClientId::Address(None) => "unix".to_owned(),
            ClientId::Member => "member".to_owned(),
        }
    }

    pub fn agent_name(&self) -> String {
        printable(cut(self.user_agent))
    }

    /// A row for its calls of a method, without a key or any usage.
    pub fn row(&self, method: &str) -> TopRow {
        TopRow {
            client: self.client_name(),
            user_agent: self.agent_name(),
            method: method.to_owned(),
            ..TopRow::default()
        }
    }
}
