//! `module bench`: what a module costs, found on a server of its own that is started for it and thrown away.

use std::cell::{Cell, RefCell};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::instar::v1 as module_pb;
use tokio::task::LocalSet;

use super::develop::{Rate, json, rates, statistics, text};
use super::project::package_name;
use super::{compiled, send};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::ask;
use crate::failure::Failure;
use crate::output::{Format, Object, array, line};
use crate::settings::Settings;

/// How long the server may take to start; the first time, it compiles the state machine.
const START_WITHIN: Duration = Duration::from_secs(60);
/// Where keys are put that do not concern the module.
const ELSEWHERE: &str = "/elsewhere/";
/// Such a value, where none is given, is a number: what checks values is likely to take one.
const DIGITS: usize = 64;
/// What is said where there is nothing to say of the module.
const NO_PART: &str = "\nThe module had no part in this: name a procedure with --call, or the prefix that it looks at with --prefix";

pub async fn bench(mut invocation: Invocation) -> Result<(), Failure> {
    let file = match invocation.arguments.as_slice() {
        [] => format!("{}.wasm", package_name()?),
        [file] => file.clone(),
        _ => {
            return Err(Failure::arguments("module bench command accepts 1 argument, a component"));
        }
    };
    let component = std::fs::read(&file).map_err(|error| {
        Failure::error(format!("cannot read {file}: {error}"))
            .with_hint("`instarctl module build` makes it")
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
        within: invocation.duration("time"),
    };
    let mut settings = Settings::read(&mut invocation)?;
    let server = Server::start(&invocation.text("server"))?;
    settings.endpoints = vec![server.endpoint.clone()];
    let client = server.ready(&settings).await?;
    let format = settings.output.format;
    // People are told at once.
    let told = |report: Report| match format {
        Format::Json => Ok(report),
        _ => line(report.to_string()).map(|()| report),
    };
    let mut reports = vec![told(load.puts(&settings, ELSEWHERE).await?)?];
    let name = activate(&client, component, &load.key).await?;
    let (report, mut rates) = costing(&client, load.puts(&settings, &load.key)).await?;
    reports.push(told(report)?);
    if !load.procedure.is_empty() {
        let (report, of_calls) = costing(&client, load.calls(&settings, &name)).await?;
        reports.push(told(report)?);
        rates.extend(of_calls);
    }
    line(match format {
        Format::Json => {
            let loads = array(reports.iter().map(Report::json).collect());
            Object::new().raw("loads", loads).raw("modules", json(&rates)).end()
        }
        _ if rates.is_empty() => NO_PART.to_owned(),
        _ => format!("\n{}", text(&rates)),
    })?;
    reports.iter().try_for_each(Report::check)
}

/// Does a load, and finds out what those exports cost meanwhile that had a part in it.
async fn costing(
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

/// What is done, again and again, by how many, for how long.
struct Load {
    key: String,
    value: Bytes,
    procedure: String,
    argument: Bytes,
    clients: usize,
    within: Duration,
}

/// What it was like.
struct Report {
    /// What was done.
    load: String,
    /// What each took that did not fail, in order.
    seconds: Vec<f64>,
    /// The first one.
    failure: Option<String>,
    failures: u64,
    took: Duration,
}

impl Report {
    fn per_s(&self) -> f64 {
        self.seconds.len() as f64 / self.took.as_secs_f64()
    }

    /// What so many of them took at most.
    fn ms(&self, part: f64) -> f64 {
        let index = (self.seconds.len() as f64 * part) as usize;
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

    /// Where nothing was done, nothing was measured.
    fn check(&self) -> Result<(), Failure> {
        match &self.failure {
            Some(failure) if self.seconds.is_empty() => {
                let message = format!("all {} failed: {failure}", self.load);
                Err(Failure::error(message).with_hint(
                    "give what the module takes (--value, --argument), and its prefix (--prefix)",
                ))
            }
            _ => Ok(()),
        }
    }
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (per_s, p50, p99) = (self.per_s(), self.ms(0.5), self.ms(0.99));
        write!(f, "{:27} {per_s:8.0} a second, p50 {p50:.2} ms, p99 {p99:.2} ms", self.load)?;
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
                ask!(client, Never, kv.put(request)).map(drop)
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
            async move { ask!(client, Never, module.call(request)).map(drop) }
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
        let (seconds, failures) = (Rc::new(RefCell::new(vec![])), Rc::new(RefCell::new(vec![])));
        let numbers = Rc::new(Cell::new(0));
        let tasks = LocalSet::new();
        let started = Instant::now();
        for _ in 0..self.clients {
            let client = Rc::new(Client::connect(settings, None).await?);
            let (request, numbers, within) = (request.clone(), numbers.clone(), self.within);
            let (seconds, failures) = (seconds.clone(), failures.clone());
            tasks.spawn_local(async move {
                while started.elapsed() < within {
                    let begun = Instant::now();
                    let number = numbers.replace(numbers.get() + 1);
                    match request(client.clone(), number).await {
                        Ok(()) => seconds.borrow_mut().push(begun.elapsed().as_secs_f64()),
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

/// A server that lives as long as this does, and its data no longer.
struct Server {
    process: Child,
    endpoint: String,
    _directory: tempfile::TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        // It has nothing worth an orderly end.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl Server {
    fn start(program: &str) -> Result<Self, Failure> {
        let program = server_program(program)?;
        let directory = tempfile::tempdir()?;
        let [client, peer] = [free_address()?, free_address()?];
        let endpoint = format!("http://{client}");
        let peer = format!("http://{peer}");
        let process = Command::new(&program)
            .arg("--data-dir")
            .arg(directory.path().join("data"))
            .args(["--name", "bench", "--log-level", "error"])
            .args(["--listen-client-urls", &endpoint, "--advertise-client-urls", &endpoint])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .arg("--initial-cluster")
            .arg(format!("bench={peer}"))
            .stdout(Stdio::null())
            .spawn()
            .map_err(|error| {
                Failure::error(format!("cannot start {}: {error}", program.display()))
                    .with_hint("name the program `instar` with --server")
            })?;
        Ok(Self { process, endpoint, _directory: directory })
    }

    async fn ready(&self, settings: &Settings) -> Result<Client, Failure> {
        let settings = Settings { dial_timeout: START_WITHIN, ..settings.clone() };
        let client = Client::connect(&settings, Some(START_WITHIN)).await?;
        ask!(
            client,
            Reading,
            kv.range(pb::RangeRequest { key: "x".into(), ..Default::default() })
        )?;
        Client::connect(&settings, None).await
    }
}

/// The program `instar`: the one that is asked for, or else the one beside this program, or wherever programs are found.
pub(crate) fn server_program(asked: &str) -> Result<PathBuf, Failure> {
    if !asked.is_empty() {
        return Ok(asked.into());
    }
    let own = std::env::current_exe()?;
    let beside = own.canonicalize()?.parent().map(|directory| directory.join("instar"));
    Ok(beside.filter(|path| path.is_file()).unwrap_or_else(|| Path::new("instar").to_owned()))
}

fn free_address() -> Result<std::net::SocketAddr, Failure> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}

async fn activate(client: &Client, component: Vec<u8>, grant: &str) -> Result<String, Failure> {
    let digest = send(client, &component.into(), Vec::new()).await?.digest;
    let name = match compiled(client, &digest, START_WITHIN).await? {
        None => return Err(Failure::error("the server has not compiled the module")),
        Some(component) if component.name.is_empty() => {
            return Err(Failure::error(instar_config::logging::one_line(&component.refusal)));
        }
        Some(component) => component.name,
    };
    let grants = vec![grant.to_owned().into()];
    let request = module_pb::ActivateModuleRequest {
        name: name.clone(),
        digest,
        grants,
        ..Default::default()
    };
    ask!(client, Never, module.activate(request))?;
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A module that took no number was measured by how fast it refuses, and the command had done well.
    #[test]
    fn a_load_that_was_refused_altogether_is_a_failure() {
        let (load, took) = ("puts under /a/".to_owned(), Duration::from_secs(1));
        let failure = Some("numbers only".to_owned());
        let refused = Report { load, seconds: Vec::new(), failure, failures: 3, took };
        assert!(refused.to_string().ends_with("; 3 failed: numbers only"), "{refused}");
        let error = refused.check().expect_err("nothing was put");
        assert_eq!(error.message, "all puts under /a/ failed: numbers only");
        Report { seconds: vec![0.001], ..refused }.check().expect("one was put");
    }
}
