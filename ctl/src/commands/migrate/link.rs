//! A connection for periodic requests, which must fail rather than wait while a cluster is down.

use std::cell::Cell;
use std::time::Duration;

use crate::client::Client;
use crate::failure::Failure;
use crate::settings::Settings;

/// The timeout grows by this after each failure, because the cluster may only be slow.
const TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT_MAX: Duration = Duration::from_secs(10);

pub struct Link<'a> {
    settings: &'a Settings,
    client: Cell<Option<Client>>,
    timeout: Cell<Duration>,
}

impl<'a> Link<'a> {
    pub fn new(settings: &'a Settings) -> Self {
        Self { settings, client: Cell::default(), timeout: Cell::new(TIMEOUT) }
    }

    /// After a failure, the next call connects again, to any member that responds.
    pub async fn call<T>(
        &self,
        requests: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let attempt = async {
            let client = match self.client.take() {
                Some(client) => client,
                None => Client::connect(self.settings, None).await?,
            };
            let response = requests(&client).await?;
            self.client.set(Some(client));
            Ok(response)
        };
        let result = tokio::time::timeout(self.timeout.get(), attempt).await;
        let result = result.unwrap_or_else(|_| Err(Failure::deadline()));
        let longer = (self.timeout.get() + TIMEOUT).min(TIMEOUT_MAX);
        self.timeout.set(if result.is_ok() { TIMEOUT } else { longer });
        result
    }
}
