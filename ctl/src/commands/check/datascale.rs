//! `check datascale`: puts many keys, and reports how much the server's memory grows.

use std::cell::Cell;
use std::rc::Rc;

use indicatif::ProgressBar;

use super::workload::{
    CLEANUP_TIMEOUT, Workload, clean_up, defragment, finish_bar, must_be_empty, put_all,
    random_key, workload,
};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::failure::{self, Failure};
use crate::http_client;
use crate::output::line;
use crate::settings::Settings;

const DATASCALE_KEY_BYTES: usize = 512;
const DATASCALE_VALUE_BYTES: usize = 512;
/// The maximum size of a metrics response, in bytes.
const METRICS_BYTES_MAX: usize = 16 << 20;

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let Workload { clients, datascale_keys: keys, .. } = workload(&invocation)?;
    let prefix = invocation.text("prefix");
    let settings = Settings::read(&mut invocation)?;
    let client = Client::connect_without_deadline(&settings).await?;
    must_be_empty(&client, &prefix, "").await?;
    let endpoint = client.endpoints().first().cloned().unwrap_or_default();
    let before = memory_or_fail(&settings, &endpoint, "before").await?;
    line(format!(
        "Start data scale check for work load [{keys} key-value pairs, {} bytes per key-value, \
         {clients} concurrent clients].",
        DATASCALE_KEY_BYTES + DATASCALE_VALUE_BYTES
    ))?;
    let bar = ProgressBar::new(keys);
    let issued = Cell::new(0);
    let key_prefix = prefix.clone();
    let next = Rc::new(move || {
        let at = issued.replace(issued.get() + 1);
        (at < keys).then(|| (None, random_key(&key_prefix, DATASCALE_KEY_BYTES)))
    });
    let shown = bar.clone();
    let done = Rc::new(move || shown.inc(1));
    let report = put_all(&settings, clients, next, DATASCALE_VALUE_BYTES, done).await?;
    finish_bar(&bar);
    let after = memory_or_fail(&settings, &endpoint, "after").await?;
    clean_up(&settings, &prefix, invocation.flag("auto-compact")).await?;
    if invocation.flag("auto-defrag") {
        defragment(&settings).await?;
    }
    let error_lines = report.error_lines();
    error_lines.iter().try_for_each(line)?;
    if !error_lines.is_empty() {
        return Err(Failure::silent(failure::ERROR));
    }
    let megabytes = (after - before) / (1024.0 * 1024.0);
    line(format!("PASS: Approximate system memory used : {megabytes:.2} MB."))
}

async fn memory_or_fail(settings: &Settings, endpoint: &str, when: &str) -> Result<f64, Failure> {
    match resident_bytes(settings, endpoint).await {
        Ok(bytes) => Ok(bytes),
        Err(why) => {
            line(format!("fetch error: {why}"))?;
            line(format!(
                "FAIL: Could not read process_resident_memory_bytes {when} the put operations."
            ))?;
            Err(Failure::silent(failure::ERROR))
        }
    }
}

/// Reads the server's resident memory from its metrics.
async fn resident_bytes(settings: &Settings, endpoint: &str) -> Result<f64, Failure> {
    let body = if settings.is_secure(endpoint) {
        let client = Client::connect(&settings.at(endpoint), Some(CLEANUP_TIMEOUT)).await?;
        client.http_get("/metrics", METRICS_BYTES_MAX).await?
    } else {
        http_client::get(settings, endpoint, "/metrics").await?.into_body().into_bytes()
    };
    let body = String::from_utf8_lossy(&body);
    let name = "process_resident_memory_bytes ";
    let found = body.lines().find_map(|row| row.strip_prefix(name)?.trim().parse().ok());
    found.ok_or_else(|| Failure::error(format!("could not find: {}", name.trim())))
}
