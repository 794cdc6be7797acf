//! Port allocation for test members.
//!
//! Several test processes may run at once. Each claims ports in blocks: it listens on the first
//! port of a block until it exits, and hands out the rest.

use std::net::TcpListener;
use std::ops::Range;

use parking_lot::Mutex;
use rand::RngExt;

use super::outside;

/// Below the kernel's ephemeral port range, so that a stopped member's port is still free when it
/// restarts.
const PORTS: Range<u16> = 11_000..32_000;
const BLOCK_PORTS: u16 = 100;

struct Blocks {
    claims: Vec<TcpListener>,
    /// The unused ports of the most recent block.
    left: Range<u16>,
}

static BLOCKS: Mutex<Blocks> = Mutex::new(Blocks { claims: Vec::new(), left: 0..0 });

/// Returns a free port that will not be handed out again. An unrelated process may still bind it,
/// so code that starts a member must handle a conflict.
pub fn free_port() -> u16 {
    let mut blocks = BLOCKS.lock();
    loop {
        match blocks.left.next() {
            Some(port) if listen(port).is_some() => return port,
            Some(_) => {}
            None => blocks.claim(),
        }
    }
}

impl Blocks {
    fn claim(&mut self) {
        loop {
            let number = rand::rng().random_range(0..(PORTS.end - PORTS.start) / BLOCK_PORTS);
            let first = PORTS.start + number * BLOCK_PORTS;
            if let Some(claim) = listen(first) {
                self.claims.push(claim);
                self.left = first + 1..first + BLOCK_PORTS;
                return;
            }
        }
    }
}

fn listen(port: u16) -> Option<TcpListener> {
    // Other test processes must see a claim, also one by a case that is on hosts.
    outside(|| Ok(TcpListener::bind(("127.0.0.1", port))?)).ok()
}
