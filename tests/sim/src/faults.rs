//! The tasks that inject faults. Each injects one after another, so the faults of several overlap.
//!
//! The seed selects one to five members, their settings, and a subset of the faults and of the work. Up to three faults
//! overlap, for 10 to 30 simulated seconds. They favour the leader, and a member that has just begun an election, a
//! snapshot, a switch of state machines or a shutdown. A long run's faults end after 100 process starts, because a
//! killed member keeps its memory mappings.
//!
//! - Processes: Crashes, SIGTERM, and waits of up to 2 s for a CPU.
//! - Power loss: Of one or all members, also during an fsync. Unsynced sectors are lost, kept or reordered.
//! - Disks: Slow, hung, small and full disks, failing fsync, bit flips in the log and in one member's state.
//! - Network: Partitions, also one-way; resets, delay, throttling.
//! - Names: Slow lookups; members that restart with each other's address while their names are stale; a name that leads
//!   nowhere.
//! - The archive's bucket: Unreachable, full, slow, or losing responses.
//! - Clocks: Monotonic clocks that gain up to a tenth, wall clocks that jump by up to a day.
//! - Limits: Queues, batches, pages, windows and log segments as small as one item (`tunable!`).

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::plan::{Fault, one_of};
use crate::work::{Actor, maintenance};
use crate::world::{CLIENTS, DataFile, Death, MEMBER_HOSTS, libc_calls, world};

/// The only member whose state is ever damaged. Damage to all copies cannot be repaired.
const DAMAGED_HOST: usize = 0;

/// Some faults end before anyone notices, and some outlast the timeouts for elections and disks.
const DURATIONS_MS: [(u64, u64); 6] =
    [(0, 50), (0, 500), (0, 500), (500, 3_000), (500, 3_000), (3_000, 9_000)];

/// Injects faults until it is cancelled.
pub async fn inject(mut actor: Actor) -> Result<()> {
    let plan = &world().plan;
    while let Some(&fault) = plan.faults.choose(&mut actor.random) {
        let busy = wait_for_next_fault(&mut actor).await;
        let leader =
            if busy.is_none() && actor.random.random() { actor.leader().await } else { None };
        let host = match fault {
            Fault::StateBitFlip => DAMAGED_HOST,
            _ => busy.or(leader).unwrap_or_else(|| actor.any_host()),
        };

        let (from, to) = one_of(&mut actor.random, &DURATIONS_MS);
        let duration = Duration::from_millis(actor.random.random_range(from..to));
        let role = if leader == Some(host) { ", the leader," } else { "" };
        let name = world().members[host].name();
        world().trace.note(format_args!("FAULT {fault:?} at {name}{role} for {duration:.1?}"));
        world().count(&format!("fault: {fault:?}"), 1);
        begin(&mut actor, fault, host, duration)?;
        sleep(duration).await;
        end(&mut actor, fault, host);
    }
    Ok(())
}

/// Injects faults again, for `duration`. Returns when both they and `work` have ended.
pub async fn during<T>(
    mut actor: Actor,
    duration: Duration,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    world().trace.note(format_args!("the faults begin again"));
    actor.shared.healed.set(None);
    let injectors = try_join_all((0..world().plan.injectors).map(|_| inject(actor.fork())));
    let faults = async {
        // Without any kind of fault in the plan, the injectors end at once.
        tokio::select! {
            biased;
            Err(error) = injectors => return Err(error),
            _ = timeout(duration, world().too_many_starts.notified()) => {}
        }
        heal();
        actor.shared.healed.set(Some(actor.now()));
        Ok(())
    };
    Ok(tokio::try_join!(work, faults)?.0)
}

/// Pauses. Often that ends early when a member begins something, such as installing a snapshot, and
/// returns its host.
async fn wait_for_next_fault(actor: &mut Actor) -> Option<usize> {
    let (mut transitions, interval) =
        (world().trace.transitions.subscribe(), world().plan.fault_interval);
    if actor.random.random() {
        actor.pause(interval).await;
        return None;
    }
    actor.pause(interval / 2).await;
    transitions.mark_unchanged();
    timeout(interval / 2, transitions.changed()).await.ok()?.ok()?;
    let host = *transitions.borrow();
    Some(host).filter(|host| world().members[*host].is_deployed())
}

fn others(host: usize) -> impl Iterator<Item = usize> {
    (0..MEMBER_HOSTS).filter(move |other| *other != host)
}

fn begin(actor: &mut Actor, fault: Fault, host: usize, duration: Duration) -> Result<()> {
    let (member, random) = (&world().members[host], &mut actor.random);
    let file = one_of(random, &DataFile::ALL);
    let millis = |random: &mut _, choices| Duration::from_millis(one_of(random, choices));
    match fault {
        Fault::Crash => member.kill(Death::Crash, duration),
        Fault::Restart => member.stop(),
        Fault::PowerLoss => member.kill(Death::PowerLoss, duration),
        Fault::PowerLossDuringFsync => member.disk.power_loss.set(Some((file, duration))),
        Fault::PowerLossOfAll => {
            let members = world().members.iter().filter(|member| member.is_deployed());
            members.for_each(|it| it.kill(Death::PowerLoss, duration.mul_f64(random.random())));
        }
        Fault::LogBitFlip if member.is_running() && !member.has_flipped_log_bit.get() => {
            member.kill(one_of(random, &[Death::Crash, Death::PowerLoss]), duration);
            member.flip_bit(DataFile::Log, random)?;
            member.has_flipped_log_bit.set(true);
        }
        Fault::LogBitFlip => {}
        Fault::StateBitFlip => {
            member.may_be_damaged.set(true);
            // Most pages are free, or are about to be.
            for _ in 0..one_of(random, &[1, 20]) {
                member.flip_bit(DataFile::State, random)?;
            }
        }
        Fault::SlowDisk => {
            member.disk.slow[file as usize].set(millis(random, &[50, 900]), duration)
        }
        Fault::HungDisk => member.disk.hung[file as usize].set((), duration * 2),
        Fault::FullDisk => member.disk.fill(duration),
        Fault::FailingFsync => member.disk.failing.set((), duration),
        Fault::SlowCpu => member.slow_cpu.set(millis(random, &[10, 200, 2_000]), duration),
        Fault::SlowCpuAndTransfer => {
            let longest = world().plan.election_timeout;
            member.slow_cpu.set(longest, duration + longest * 2);
            let mut operator = actor.fork();
            spawn_local(async move {
                // By then, work has piled up.
                sleep(longest).await;
                operator.pause(duration).await;
                if !operator.is_healed() {
                    maintenance::move_leader(&mut operator).await;
                }
            });
        }
        Fault::ClockDrift => {
            member.fast_clock.set((), duration * 3);
            libc_calls::set_wall_error(host, random.random_range(-100_000..100_000));
        }
        Fault::AddressSwap => {
            let other = actor.any_host();
            for host in BTreeSet::from([host, other]) {
                world().members[host].kill(Death::PowerLoss, duration / 4);
            }
            world().network.names.swap(host, other, duration);
        }
        Fault::LostConnection | Fault::LargeWritesStall => {
            stall_connections(actor, fault, host, duration * 2);
        }
        _ => disturb_network(actor, fault, host, duration),
    }
    Ok(())
}

fn disturb_network(actor: &mut Actor, fault: Fault, host: usize, duration: Duration) {
    let (network, random) = (&world().network, &mut actor.random);
    let is_outgoing: bool = random.random();
    let link =
        |other| if is_outgoing { network.link(host, other) } else { network.link(other, host) };
    let share = one_of(random, &[0.5, 1.0]);
    let some: Vec<usize> = others(host).filter(|_| random.random_bool(share)).collect();
    match fault {
        Fault::Isolation => others(host).for_each(|other| network.cut(host, other, duration)),
        Fault::OneWayPartition => some.iter().for_each(|it| link(*it).cut.set((), duration)),
        Fault::Split => {
            let (left, right): (Vec<_>, Vec<_>) = (0..MEMBER_HOSTS).partition(|_| random.random());
            for one in left {
                right.iter().for_each(|other| network.cut(one, *other, duration));
            }
        }
        Fault::Outage => {
            for one in 0..MEMBER_HOSTS {
                others(one).for_each(|other| network.cut(one, other, duration));
            }
            actor.shared.outages.borrow_mut().push(actor.now()..actor.now() + duration);
        }
        Fault::ConnectionReset => {
            some.iter().chain(&[CLIENTS]).for_each(|other| network.reset(host, *other));
        }
        Fault::SlowLookups => {
            network
                .names
                .lookup_time
                .set(Duration::from_millis(one_of(random, &[300, 3_000])), duration * 3);
        }
        Fault::WrongName => {
            network.names.misdirect(host, duration * 2);
            others(host).for_each(|other| network.reset(host, other));
        }
        Fault::Delay => {
            let longest = Duration::from_millis(one_of(random, &[100, 1_500]));
            some.iter().for_each(|other| network.set_latency(host, *other, longest));
        }
        Fault::SlowLink => {
            let rate = one_of(random, &[10_000, 200_000]);
            let links = some.iter().chain(&[CLIENTS]).map(|other| link(*other));
            links.for_each(|link| link.bytes_per_second.set(rate, duration * 3));
        }
        _ => unreachable!("{fault:?} is not a fault of the network"),
    }
}

/// Injects one of `Fault::OF_CONNECTIONS`.
pub fn stall_connections(actor: &mut Actor, fault: Fault, host: usize, duration: Duration) {
    let (network, random) = (&world().network, &mut actor.random);
    let is_two_way: bool = random.random();
    if fault == Fault::LargeWritesStall {
        for other in others(host) {
            network.link(host, other).drops_large_writes.set((), duration);
            if is_two_way {
                network.link(other, host).drops_large_writes.set((), duration);
            }
        }
        return;
    }
    let flows = network.stalls.flows_of(host);
    let count = one_of(random, &[1, 1, 3, flows.len() / 2]);
    for flow in flows.sample(random, count) {
        world().trace.note(format_args!("FAULT stalls {flow:?}, both ways: {is_two_way}"));
        network.stalls.stall(*flow, duration);
        if is_two_way {
            network.stalls.stall(flow.reversed(), duration);
        }
    }
}

/// What follows a fault. Most only expire.
fn end(actor: &mut Actor, fault: Fault, host: usize) {
    let (network, random) = (&world().network, &mut actor.random);
    match fault {
        // TCP gives up on some connections that have been silent.
        Fault::Isolation | Fault::OneWayPartition if random.random() => {
            others(host).for_each(|other| network.reset(host, other));
        }
        // A liveness probe or a watchdog kills the member while one file is far behind the other.
        Fault::SlowDisk | Fault::HungDisk if random.random() => {
            let (member, death) =
                (&world().members[host], one_of(random, &[Death::Crash, Death::PowerLoss]));
            world().trace.note(format_args!("FAULT {death:?} at {}", member.name()));
            member.kill(death, Duration::ZERO);
        }
        Fault::Delay => {
            let latency = world().plan.network_latency;
            others(host).for_each(|other| network.set_latency(host, other, latency));
        }
        _ => {}
    }
}

/// Cuts all links between two groups of hosts, unless the faults have ended.
pub fn separate(actor: &Actor, some: &[usize], others: &[usize], duration: Duration) {
    if actor.is_healed() {
        return;
    }
    for &one in some {
        others.iter().for_each(|other| world().network.cut(one, *other, duration));
    }
}

/// Ends all faults.
pub fn heal() {
    world().trace.note(format_args!("all faults end"));
    world().network.heal();
    world().members.iter().for_each(|member| member.heal());
}
