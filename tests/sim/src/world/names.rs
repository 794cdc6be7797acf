//! The members' IP addresses, and the name server that their peers ask for them.
//!
//! Invariant: every member's host has exactly one address.

use std::cell::Cell;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::{HOST_NAMES, MEMBER_HOSTS, Until, world};

pub struct Names {
    /// The last byte of each host's address.
    addresses: [Cell<u8>; MEMBER_HOSTS],
    /// What the name server returns instead.
    stale: [Until<u8>; MEMBER_HOSTS],
    pub lookup_time: Until<Duration>,
}

impl Default for Names {
    fn default() -> Self {
        let addresses = std::array::from_fn(|host| Cell::new(host as u8 + 1));
        Self { addresses, stale: Default::default(), lookup_time: Until::default() }
    }
}

impl Names {
    pub(super) fn host_at(&self, wanted: IpAddr) -> Option<usize> {
        self.addresses.iter().position(|it| address(it.get()) == wanted)
    }

    /// Gives two hosts each other's address. The name server follows after `delay`.
    pub fn swap(&self, one: usize, other: usize, delay: Duration) {
        for host in [one, other] {
            self.stale[host].set(self.addresses[host].get(), delay);
        }
        self.addresses[one].swap(&self.addresses[other]);
    }

    /// Makes a host's name resolve to an address that nobody has.
    pub fn misdirect(&self, host: usize, duration: Duration) {
        self.stale[host].set(0, duration);
    }

    pub(super) fn heal(&self) {
        self.stale.iter().for_each(Until::clear);
        self.lookup_time.clear();
    }
}

pub(super) async fn resolve(name: String) -> io::Result<IpAddr> {
    let lookup_time = world().network.names.lookup_time.get();
    if let Some(time) = lookup_time {
        tokio::time::sleep(time).await;
    }
    let host = HOST_NAMES[..MEMBER_HOSTS].iter().position(|it| *it == name);
    let (host, names) = (host.ok_or(io::ErrorKind::NotFound)?, &world().network.names);
    Ok(address(names.stale[host].get().unwrap_or(names.addresses[host].get())))
}

fn address(last_byte: u8) -> IpAddr {
    Ipv4Addr::new(192, 0, 2, last_byte).into()
}
