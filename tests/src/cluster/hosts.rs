//! Hosts with the kernel's own TCP: network namespaces that are connected to one switch.
//!
//! A case in an `on_hosts` table runs in a namespace of its own, on a host of that switch. Its
//! clients and commands therefore reach every other host, and nothing beyond the switch. The real
//! interfaces, routes and firewall never change. `packets` has the faults.

use std::cell::RefCell;
use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use anyhow::{Context, Result, ensure};
use tokio::runtime::{Builder, Runtime};

use super::namespace::Namespace;
use super::{Cluster, Member};
use crate::client::{Client, Target};

/// Every member on a host has etcd's usual ports.
pub const CLIENT_PORT: u16 = 2379;
pub const PEER_PORT: u16 = 2380;
/// The address of the case's own clients and commands. The range is reserved for tests (RFC 2544).
pub const CASE_ADDRESS: Ipv4Addr = address(1);

const fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, 0, number)
}

/// The switch of one case. Faults act there, so a sender's kernel learns nothing of them.
#[derive(Debug)]
pub struct Switch {
    pub(super) namespace: Namespace,
    hosts: AtomicU8,
}

thread_local! {
    static SWITCH: RefCell<Option<Arc<Switch>>> = const { RefCell::new(None) };
}

impl Switch {
    /// Creates a switch, and moves the calling thread to its first host. Call it before the case
    /// starts other threads. An error says what this computer lacks.
    pub fn enter() -> Result<()> {
        let namespace = Namespace::new()?;
        namespace.run("ip -batch -", "link add switch type bridge\nlink set switch up\n")?;
        namespace.run("nft -f -", "table bridge probe {}\n")?;
        let switch = Self { namespace, hosts: AtomicU8::new(1) };
        switch.connect(CASE_ADDRESS)?.enter()?;
        SWITCH.set(Some(Arc::new(switch)));
        Ok(())
    }

    pub(super) fn current() -> Result<Arc<Self>> {
        SWITCH.with_borrow(Clone::clone).context("hosts require a case in an `on_hosts` table")
    }

    /// The variables that keep a program from sending its requests to an HTTP proxy.
    pub fn variables() -> Vec<(&'static str, &'static str)> {
        match Self::current() {
            Ok(_) => vec![("NO_PROXY", "*"), ("no_proxy", "*")],
            Err(_) => Vec::new(),
        }
    }

    /// The switch's interface that leads to a host.
    pub(super) fn port(address: Ipv4Addr) -> String {
        format!("port{}", address.octets()[3])
    }

    fn connect(&self, address: Ipv4Addr) -> Result<Namespace> {
        let (host, port, number) = (Namespace::new()?, Self::port(address), address.octets()[3]);
        // The MAC address survives a power loss, as the peers' ARP caches expect.
        let cable = format!(
            "link add {port} type veth peer name eth0 address 02:00:00:00:00:{number:02x} netns {}\n\
             link set {port} master switch up\n",
            host.path()
        );
        self.namespace.run("ip -batch -", &cable)?;
        // Without segmentation offload, the switch sees the packets that a real one would.
        let interfaces = format!(
            "link set lo up\naddress add {address}/24 dev eth0\nlink set eth0 gso_max_segs 1 up\n"
        );
        host.run("ip -batch -", &interfaces)?;
        Ok(host)
    }
}

/// A host for a member, or for clients.
#[derive(Debug)]
pub struct NetworkHost {
    pub address: Ipv4Addr,
    switch: Arc<Switch>,
    /// `None` while the power is off.
    running: Option<Running>,
}

#[derive(Debug)]
struct Running {
    namespace: Namespace,
    /// Makes the connections of the host's clients, once it has some.
    clients: Option<Runtime>,
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(runtime) = self.clients.take() {
            runtime.shutdown_background();
        }
    }
}

impl NetworkHost {
    /// Connects a new host to the switch of the calling case.
    pub fn new() -> Result<Self> {
        let switch = Switch::current()?;
        let number = switch.hosts.fetch_add(1, Ordering::Relaxed) + 1;
        ensure!(number < u8::MAX, "the switch has no address left");
        let mut host = Self { address: address(number), switch, running: None };
        host.power_on()?;
        Ok(host)
    }

    pub(crate) fn launcher(&self) -> Result<[String; 4]> {
        Ok(self.namespace()?.launcher())
    }

    pub(super) fn namespace(&self) -> Result<&Namespace> {
        Ok(&self.running.as_ref().context("the host has no power")?.namespace)
    }

    /// A command that runs on this host. See also `Ctl::on`.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Result<Command> {
        Ok(self.namespace()?.command(program))
    }

    /// A client whose connection starts at this host. It stops working at `power_off`.
    pub fn client(&mut self, target: &Target) -> Result<Client> {
        let running = self.running.as_mut().context("the host has no power")?;
        let start = || Ok(Builder::new_multi_thread().worker_threads(1).enable_all().build()?);
        let runtime = match running.clients.take() {
            Some(runtime) => runtime,
            None => running.namespace.inside(start)?,
        };
        let _context = running.clients.insert(runtime).enter();
        Ok(target.connect())
    }

    /// Sets one of this host's own kernel parameters below `net`, such as `ipv4/tcp_retries2`.
    pub fn set_parameter(&self, name: &str, value: &str) -> Result<()> {
        let write = || Ok(std::fs::write(format!("/proc/sys/net/{name}"), value)?);
        self.namespace()?.inside(write).with_context(|| format!("set {name} to {value}"))
    }

    /// Removes the host from the switch, so that no peer gets a FIN or an RST. The caller then ends
    /// the commands that it has started on the host.
    pub fn power_off(&mut self) -> Result<()> {
        self.switch.namespace.run(&format!("ip link delete {}", Switch::port(self.address)), "")?;
        self.running = None;
        Ok(())
    }

    /// The host has its address again, and knows no connection.
    pub fn power_on(&mut self) -> Result<()> {
        ensure!(self.running.is_none(), "the host is already on");
        let namespace = self.switch.connect(self.address)?;
        self.running = Some(Running { namespace, clients: None });
        Ok(())
    }
}

const NO_HOST: &str = "this requires a cluster created `with_hosts`";

impl Member {
    pub fn network_host(&self) -> Result<&NetworkHost> {
        self.network_host.as_ref().context(NO_HOST)
    }

    /// Kills the member without a packet to its peers or clients. It keeps its unsynced writes.
    pub fn power_off(&mut self) -> Result<()> {
        self.network_host.as_mut().context(NO_HOST)?.power_off()?;
        self.kill();
        Ok(())
    }

    /// Starts the member's host again, but not the member.
    pub fn power_on(&mut self) -> Result<()> {
        self.network_host.as_mut().context(NO_HOST)?.power_on()
    }
}

impl Cluster {
    /// The addresses of the hosts of the members at these indexes.
    pub fn hosts(&self, members: &[usize]) -> Result<Vec<Ipv4Addr>> {
        members.iter().map(|at| Ok(self.members[*at].network_host()?.address)).collect()
    }
}
