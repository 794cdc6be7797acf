//! The world as the server sees it: the implementation of `instar_env::Simulator`.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::task::{Context, Poll};
use std::time::Duration;

use instar_env::file::{Allocation, SimulatedFile, Space};
use instar_env::simulator::{Connection, Listener, Pending};
use instar_env::{Bug, RarePath, Simulator};
use rand::RngExt;

use super::member::Process;
use super::{Member, World, names, network};

/// The longest time that compiling a component takes. Its code really comes from a cache.
const COMPILE_TIME: Duration = Duration::from_millis(300);

impl World {
    fn member(&self) -> &Member {
        self.current_member().expect("only members use the environment")
    }

    fn process(&self) -> &'static Process {
        self.member().process().expect("the member's code is running")
    }
}

impl Simulator for World {
    fn spawn(&self, name: &str, work: Box<dyn FnOnce() + Send>) {
        let delay = match name {
            "compile" => COMPILE_TIME.mul_f64(self.random.borrow_mut().random()),
            _ => self.cpu_delay(),
        };
        self.process().threads.spawn(delay, work);
    }

    fn cores(&self) -> usize {
        self.plan.cores
    }

    fn step_ended(&self) {
        self.process().threads.pause(self.cpu_delay());
    }

    fn cpu_delay(&self) -> Duration {
        let (chance, longest) = match self.member().slow_cpu.get() {
            Some(longest) => (0.5, longest),
            None => (self.plan.preemption_chance, Duration::from_millis(5)),
        };
        let mut random = self.random.borrow_mut();
        if random.random_bool(chance) { longest.mul_f64(random.random()) } else { Duration::ZERO }
    }

    fn block_until(&self, timeout: Duration, is_done: &mut dyn FnMut() -> bool) -> bool {
        self.process().threads.block_until(timeout, is_done)
    }

    fn notify(&self) {
        if let Some(process) = self.current_member().and_then(Member::process) {
            process.threads.notify();
        }
    }

    fn block_on(&self, poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>) {
        self.process().threads.block_on(poll, || self.cpu_delay());
    }

    fn cancel_tasks(&self) {
        self.member().cancel_tasks();
    }

    fn stop_signal(&self) -> Pending<'static, ()> {
        let signal = self.process().stop_signal.clone();
        Box::pin(async move { signal.notified().await })
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
        network::listen(address.port())
    }

    fn resolve(&self, host: &str) -> Pending<'static, io::Result<IpAddr>> {
        Box::pin(names::resolve(host.to_owned()))
    }

    fn connect(&self, address: SocketAddr) -> Pending<'static, io::Result<Box<dyn Connection>>> {
        let host = self.network.names.host_at(address.ip()).ok_or(io::ErrorKind::HostUnreachable);
        Box::pin(async move { network::connect(host?, address.port()).await })
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn SimulatedFile>> {
        self.member().disk.open(path)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        self.member().disk.sync(file)
    }

    fn allocation(&self, path: &Path) -> io::Result<Box<dyn Allocation>> {
        self.member().disk.allocation(path)
    }

    fn disk_space(&self) -> Option<Space> {
        Some(self.current_member()?.disk.space())
    }

    fn limit(&self, name: &str) -> Option<u64> {
        self.plan.limits.get(name).copied()
    }

    fn planted_bug(&self) -> Option<Bug> {
        self.bug
    }

    fn reached(&self, path: RarePath) {
        self.reached.borrow_mut().insert(path);
    }
}
