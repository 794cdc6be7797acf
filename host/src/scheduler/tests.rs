//! Tests of the gates, the rate limit and the pacing of reads, with a paused clock.

use std::pin::pin;

use futures_util::FutureExt;
use futures_util::future::join_all;
use instar_config::{ClientSetting, Subject};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(7);
const LARGE_PUT: Work = Work::Write { bytes: 1 << 20 };
const SMALL_PUT: Work = Work::Write { bytes: 100 };

fn scheduler(cores: usize) -> Arc<Scheduler> {
    Scheduler::new(cores, TIMEOUT, &[])
}

fn user(name: &str) -> Client {
    Client::new(ClientId::User(name.into()))
}

fn at_once(scheduler: &Scheduler, name: &str, work: Work) -> Option<Slot> {
    scheduler.admit(user(name), work).now_or_never().map(|slot| slot.expect("not refused"))
}

/// All slots that a user gets without waiting.
fn take_all(scheduler: &Scheduler, name: &str, work: Work) -> Vec<Slot> {
    std::iter::from_fn(|| at_once(scheduler, name, work)).collect()
}

#[tokio::test(start_paused = true)]
async fn client_that_fills_one_gate_blocks_no_other_client_and_no_other_gate() {
    let all =
        [Work::LargeRead, Work::ModuleQuery, Work::Backup, SMALL_PUT, LARGE_PUT, Work::RangeRead];
    let scheduler = scheduler(2);
    let mut held = Vec::new();
    for work in all {
        let slots = take_all(&scheduler, "heavy", work);
        assert!(!slots.is_empty(), "{work:?}");
        assert!(at_once(&scheduler, "light", work).is_some(), "{work:?}");
        held.push(slots);
    }
    assert!(at_once(&scheduler, "heavy", Work::PointRead).is_some());
    for (work, slots) in all.into_iter().zip(held) {
        let mut next = pin!(scheduler.admit(user("heavy"), work));
        assert!(next.as_mut().now_or_never().is_none());
        drop(slots);
        assert!(next.await.is_ok_and(|slot| slot.queue_time().is_some()), "{work:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn large_writes_give_way_only_while_there_are_small_requests() {
    let scheduler = scheduler(2);
    let in_flight = || take_all(&scheduler, "same", LARGE_PUT).len() << 20;
    assert_eq!(in_flight(), limits::LARGE_WRITES_SHARE_BYTES);
    for small in [SMALL_PUT, Work::PointRead, Work::RangeRead] {
        drop(at_once(&scheduler, "same", small));
        assert_eq!(in_flight(), limits::LARGE_WRITES_BUSY_SHARE_BYTES);
        tokio::time::advance(limits::LARGE_WRITES_BUSY_TIME).await;
        assert_eq!(in_flight(), limits::LARGE_WRITES_SHARE_BYTES);
    }
}

#[tokio::test(start_paused = true)]
async fn only_writes_time_out_and_a_dropped_request_leaves_its_queue() {
    let scheduler = scheduler(1);
    let _held = [LARGE_PUT, Work::LargeRead].map(|work| take_all(&scheduler, "heavy", work));
    let began = Instant::now();
    assert_eq!(scheduler.admit(user("heavy"), LARGE_PUT).await.err(), Some(Refused::TimedOut));
    assert_eq!((began.elapsed(), scheduler.large_writes.waiting()), (TIMEOUT, 0));
    let mut read = Box::pin(scheduler.admit(user("heavy"), Work::LargeRead));
    assert!(tokio::time::timeout(100 * TIMEOUT, read.as_mut()).await.is_err());
    assert_eq!(scheduler.waiting_reads(), 1);
    drop(read);
    assert_eq!(scheduler.waiting_reads(), 0);
}

#[tokio::test]
async fn slot_of_a_request_that_is_dropped_before_it_wakes_goes_to_the_next() {
    let gate = Gate::new(Limits::new(1, 1, 2), 0, metrics().scheduler.queue("test", "test"));
    let first = gate.try_enter(user("heavy"), 1).ok();
    let [second, third] = [(); 2].map(|()| gate.enter(user("heavy"), 1));
    let light = gate.enter(user("light"), 1);
    assert_eq!(third.await.err(), Some(Refused::QueueFull));
    drop(first);
    drop(light);
    assert!(second.now_or_never().is_some_and(|slot| slot.is_ok()));
    assert!(gate.try_enter(user("heavy"), 1).is_ok());
}

#[tokio::test(start_paused = true)]
async fn rate_limit_allows_a_burst_and_then_delays() {
    let limit =
        ClientLimit { subject: Subject::User("slow".into()), setting: ClientSetting::Rate(10) };
    let scheduler = Scheduler::new(1, TIMEOUT, &[limit]);
    let admit = |name: &str, work| {
        let client = scheduler.user(name.into(), 1, |_| Err("no limit names a role"));
        scheduler.admit(client.unwrap(), work)
    };
    let began = Instant::now();
    let timed =
        |_| admit("slow", Work::PointRead).map(|slot| slot.map(|_| began.elapsed().as_millis()));
    let expected = (0..13).map(|number: u128| Ok(100 * number.saturating_sub(9)));
    assert_eq!(join_all((0..13).map(timed)).await, Vec::from_iter(expected));
    assert!(admit("other", Work::PointRead).now_or_never().is_some());
    // Requests that are dropped use none of the rate.
    (0..100).for_each(|_| assert!(admit("slow", SMALL_PUT).now_or_never().is_none()));
    assert_eq!(timed(0).await, Ok(400));
    let writes = join_all((0..100).map(|_| admit("slow", SMALL_PUT))).await;
    assert!(writes[..69].iter().all(Result::is_ok));
    assert!(writes[71..].iter().all(|slot| matches!(slot, Err(Refused::TimedOut))));
}

/// Starts a read, and lets it do all the work of a small one.
fn outgrow(scheduler: &Scheduler, name: &str, may_become_large: bool) -> (Read, Arc<()>) {
    let slot = at_once(scheduler, name, Work::RangeRead).expect("a slot");
    let (mut read, caller) = scheduler.read(slot, may_become_large);
    assert_eq!(read.begin(), Ok(()));
    read.count(0, limits::SMALL_READ_WORK - 1, true);
    assert_eq!(read.proceed(), Ok(()));
    read.count(0, 1, true);
    (read, caller)
}

#[tokio::test]
async fn read_becomes_large_only_if_it_need_not_wait() {
    let scheduler = scheduler(2);
    assert_eq!(outgrow(&scheduler, "heavy", false).0.proceed(), Err(Interrupted::TooLarge));
    let (mut read, caller) = outgrow(&scheduler, "heavy", true);
    assert_eq!(read.proceed(), Ok(()));
    let _others = take_all(&scheduler, "heavy", Work::LargeRead);
    assert_eq!(outgrow(&scheduler, "heavy", true).0.proceed(), Err(Interrupted::TooLarge));
    drop(caller);
    assert_eq!(read.proceed(), Ok(()), "until its slice ends");
    read.count(0, limits::READ_SLICE_WORK, false);
    assert_eq!(read.proceed(), Err(Interrupted::Abandoned));
}

#[tokio::test]
async fn large_read_yields_its_core_between_slices() {
    let scheduler = scheduler(1);
    let (mut read, _caller) = outgrow(&scheduler, "heavy", true);
    assert_eq!(read.proceed(), Ok(()));
    let mut page = pin!(scheduler.admit(Client::new(ClientId::Member), Work::WatchPage));
    assert!(page.as_mut().now_or_never().is_none());
    read.count(0, limits::READ_SLICE_WORK, false);
    let next_slice = std::thread::spawn(move || read.proceed());
    let page = page.await.expect("the read's core");
    assert_eq!((scheduler.slices.waiting(), next_slice.is_finished()), (1, false));
    drop(page);
    assert_eq!(next_slice.join().unwrap(), Ok(()));
}

#[tokio::test]
async fn unsent_response_delays_only_the_large_reads_of_its_client() {
    let scheduler = scheduler(2);
    assert!(outgrow(&scheduler, "heavy", true).0.finish(100).is_none());
    let response = outgrow(&scheduler, "heavy", true).0.finish(limits::RESPONSES_BYTES);
    assert!(at_once(&scheduler, "heavy", Work::RangeRead).is_some());
    assert!(at_once(&scheduler, "light", Work::LargeRead).is_some());
    let mut next = pin!(scheduler.admit(user("heavy"), Work::LargeRead));
    assert!(next.as_mut().now_or_never().is_none());
    drop(response);
    assert!(next.await.is_ok());
}
