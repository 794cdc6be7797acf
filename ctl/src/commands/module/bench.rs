//! `module bench`: measures a module's cost on a temporary server.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_config::limits::MODULE_DEFAULT_FUEL;
use proto::etcdserverpb as pb;
use proto::instar::v1 as module_pb;
use tokio::task::LocalSet;

use super::local_server::LocalServer;
use super::monitor::{Rate, fuel_shares, json, rates, statistics, text};
use super::project::Project;
use super::rollout::Activation;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::rpc;
use crate::failure::Failure;
use crate::output::{Format, Object, array, line};
use crate::settings::Settings;

/// The prefix for baseline puts, outside the module's grant.
const BASELINE_PREFIX: &str = "/elsewhere/";
/// The length of the default value. It is all digits, which a validating module is likely to
/// accept.
const DIGITS: usize = 64;
/// Printed if the module never ran.
const NEVER_RAN: &str = "\nThe module never ran: pass a procedure with --call, or the prefix that it handles with \
 --prefix";

pub async fn bench(mut invocation: Invocation) -> Result<(), Failure> {
    let file = match invocation.arguments.as_slice() {
        [] => Project::in_current_dir()?.file()?,
        [file] => file.clone(),
        _ => {
            return Err(Failure::arguments("module bench command accepts 1 argument, a component"));
        }
    };
    let component = std::fs::read(&file).map_err(|error| {
        Failure::error(format!("cannot read {file}: {error}"))
            .with_hint("run `instarctl module build` first")
    })?;
    let load = Load {
        key: invocation.text("prefix"),
        value: match invocation.text("value") {
            none if none.is_empty() => "1".repeat(DIGITS).into(),
            given => given.into(),
        },
        procedure: invocation.text("call"),
        argument: invocation.text("argument").into(),
        clients: usize::try_from(invocation.integer("clients")).unwrap_or(1).max(1),
        duration: invocation.duration("time"),
    };
    let mut settings = Settings::read(&mut invocation)?;
    let activation =
        Activation { grants: vec![load.key.clone().into()], ..Activation::read(&invocation)? };
    let mut server = LocalServer::start(&invocation.text("server"), 0)?;
    settings.endpoints = vec![server.endpoint.clone()];
    let client = server.ready(&settings).await?;
    let format = settings.output.format;
    // Text output is printed after each workload, JSON at the end.
    let print = |report: Report| match format {
        Format::Json => Ok(report),
        _ => line(report.to_string()).map(|()| report),
    };
    let mut reports = vec![print(load.puts(&settings, BASELINE_PREFIX).await?)?];
    let (name, _) = activation.deploy(&client, &settings.output, &component.into(), None).await?;
    let (report, mut rates) = measure(&client, load.puts(&settings, &load.key)).await?;
    reports.push(print(report)?);
    if !load.procedure.is_empty() {
        let (report, of_calls) = measure(&client, load.calls(&settings, &name)).await?;
        reports.push(print(report)?);
        rates.extend(of_calls);
    }
    let fuel = activation.settings.and_then(|it| it.fuel).filter(|fuel| *fuel != 0);
    let fuel = fuel.unwrap_or(MODULE_DEFAULT_FUEL);
    line(match format {
        Format::Json => {
            let loads = array(reports.iter().map(Report::json).collect());
            Object::new()
                .raw("loads", loads)
                .raw("modules", json(&rates))
                .raw("fuel_limit", fuel)
                .end()
        }
        _ if rates.is_empty() => NEVER_RAN.to_owned(),
        _ => format!("\n{}\n\n{}", text(&rates), fuel_shares(&rates, fuel)),
    })?;
    reports.iter().try_for_each(Report::check)
}

/// Runs a workload, and returns the cost of each module export that ran during it.
async fn measure(
    client: &Client,
    load: impl Future<Output = Result<Report, Failure>>,
) -> Result<(Report, Vec<Rate>), Failure> {
    let before = statistics(client).await?;
    let started = Instant::now();
    let report = load.await?;
    let mut rates = rates(&before, &statistics(client).await?, started.elapsed());
    rates.retain(|rate| rate.runs > 0);
    Ok((report, rates))
}

/// The parameters of the workloads.
struct Load {
    key: String,
    value: Bytes,
    procedure: String,
    argument: Bytes,
    clients: usize,
    duration: Duration,
}

/// The results of one workload.
struct Report {
    /// The workload's name.
    load: String,
    /// The latencies of successful requests, sorted.
    seconds: Vec<f64>,
    /// The first error.
    failure: Option<String>,
    failures: u64,
    took: Duration,
}

impl Report {
    fn per_s(&self) -> f64 {
        self.seconds.len() as f64 / self.took.as_secs_f64()
    }

    /// The latency at a quantile, in milliseconds.
    fn ms(&self, quantile: f64) -> f64 {
        let index = (self.seconds.len() as f64 * quantile) as usize;
        self.seconds.get(index).or(self.seconds.last()).map_or(0.0, |seconds| seconds * 1e3)
    }

    fn json(&self) -> String {
        Object::new()
            .quoted("load", &self.load)
            .raw("per_s", format_args!("{:.1}", self.per_s()))
            .raw("p50_ms", format_args!("{:.3}", self.ms(0.5)))
            .raw("p99_ms", format_args!("{:.3}", self.ms(0.99)))
            .raw("failures", self.failures)
            .quoted("failure", self.failure.as_deref().unwrap_or_default())
            .end()
    }

    /// Fails if no request succeeded, because nothing was measured then.
    fn check(&self) -> Result<(), Failure> {
        match &self.failure {
            Some(failure) if self.seconds.is_empty() => {
                let message = format!("all {} failed: {failure}", self.load);
                Err(Failure::error(message).with_hint(
                    "pass input that the module accepts (--value, --argument), and its prefix \
                     (--prefix)",
                ))
            }
            _ => Ok(()),
        }
    }
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let per_s = self.per_s();
        let p50 = self.ms(0.5);
        let p99 = self.ms(0.99);
        write!(f, "{:27} {per_s:8.0} per second, p50 {p50:.2} ms, p99 {p99:.2} ms", self.load)?;
        match &self.failure {
            Some(failure) => write!(f, "; {} failed: {failure}", self.failures),
            None => Ok(()),
        }
    }
}

impl Load {
    async fn puts(&self, settings: &Settings, prefix: &str) -> Result<Report, Failure> {
        let (prefix, value): (Rc<str>, _) = (prefix.into(), self.value.clone());
        self.run(settings, format!("puts under {prefix}"), move |client, number| {
            let key = format!("{prefix}{:06}", number % 1_000).into();
            let value = value.clone();
            async move {
                let request = pb::PutRequest { key, value, ..Default::default() };
                rpc!(client, Never, kv.put(request)).map(drop)
            }
        })
        .await
    }

    async fn calls(&self, settings: &Settings, module: &str) -> Result<Report, Failure> {
        let request = module_pb::CallModuleRequest {
            name: module.to_owned(),
            procedure: self.procedure.clone(),
            argument: self.argument.clone(),
        };
        self.run(settings, format!("calls of {}", self.procedure), move |client, _| {
            let request = request.clone();
            async move { rpc!(client, Never, module.call(request)).map(drop) }
        })
        .await
    }

    async fn run<F, A>(
        &self,
        settings: &Settings,
        load: String,
        request: F,
    ) -> Result<Report, Failure>
    where
        F: Fn(Rc<Client>, u64) -> A + 'static,
        A: Future<Output = Result<(), Failure>> + 'static,
    {
        let request = Rc::new(request);
        let seconds = Rc::new(RefCell::new(vec![]));
        let failures = Rc::new(RefCell::new(vec![]));
        let numbers = Rc::new(Cell::new(0));
        let tasks = LocalSet::new();
        let started = Instant::now();
        for _ in 0..self.clients {
            let client = Rc::new(Client::connect(settings, None).await?);
            let request = request.clone();
            let numbers = numbers.clone();
            let duration = self.duration;
            let seconds = seconds.clone();
            let failures = failures.clone();
            tasks.spawn_local(async move {
                while started.elapsed() < duration {
                    let sent_at = Instant::now();
                    let number = numbers.replace(numbers.get() + 1);
                    match request(client.clone(), number).await {
                        Ok(()) => seconds.borrow_mut().push(sent_at.elapsed().as_secs_f64()),
                        Err(failure) => failures.borrow_mut().push(failure.message),
                    }
                }
            });
        }
        tasks.await;
        let mut seconds = seconds.take();
        seconds.sort_by(f64::total_cmp);
        let failures = failures.take();
        let count = failures.len() as u64;
        let failure = failures.into_iter().next();
        Ok(Report { load, seconds, failure, failures: count, took: started.elapsed() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the benchmark would succeed and measure only how fast the module rejects requests.
    #[test]
    fn fully_rejected_workload_is_an_error() {
        let (load, took) = ("puts under /a/".to_owned(), Duration::from_secs(1));
        let failure = Some("numbers only".to_owned());
        let rejected = Report { load, seconds: Vec::new(), failure, failures: 3, took };
        assert!(rejected.to_string().ends_with("; 3 failed: numbers only"), "{rejected}");
        let error = rejected.check().expect_err("no put succeeded");
        assert_eq!(error.message, "all puts under /a/ failed: numbers only");
        Report { seconds: vec![0.001], ..rejected }.check().expect("one put succeeded");
    }
}
