//! Tests of the gates, the rate limit and the pacing of reads, with a paused clock.

use std::pin::pin;

use futures_util::FutureExt;
use futures_util::future::join_all;
use instar_config::{ClientSetting, Subject};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(7);
const LARGE_PUT: Work = Work::Write { bytes: 1 << 20, cost: WriteCost::NONE };
const SMALL_PUT: Work = Work::Write { bytes: 100, cost: WriteCost::NONE };

fn scheduler(cores: usize) -> Arc<Scheduler> {
    Scheduler::new(cores, &Caches::default(), TIMEOUT, &[], Arc::new(MemberStatus::new(0)))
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
    let all = [
        Work::HugeRead,
        Work::LargeRead,
        Work::ModuleQuery,
        Work::Backup,
        SMALL_PUT,
        LARGE_PUT,
        Work::RangeRead,
    ];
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
    let scheduler =
        Scheduler::new(1, &Caches::default(), TIMEOUT, &[limit], Arc::new(MemberStatus::new(0)));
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
fn outgrow(scheduler: &Scheduler, client: Client) -> (Read, Arc<()>) {
    let slot = scheduler.admit(client, Work::RangeRead).now_or_never().expect("no wait");
    let (mut read, caller) = scheduler.read(slot.expect("a slot"));
    assert_eq!(read.begin(), Ok(()));
    read.count(0, limits::SMALL_READ_WORK - 1, true);
    assert_eq!(read.proceed(), Ok(()));
    read.count(0, 1, true);
    (read, caller)
}

#[tokio::test]
async fn read_becomes_large_only_if_it_need_not_wait() {
    let scheduler = scheduler(2);
    let (mut read, caller) = outgrow(&scheduler, user("heavy"));
    assert_eq!(read.proceed(), Ok(()));
    let _others = take_all(&scheduler, "heavy", Work::LargeRead);
    assert_eq!(
        outgrow(&scheduler, user("heavy")).0.proceed(),
        Err(Interrupted::TooLarge(Work::LargeRead))
    );
    drop(caller);
    assert_eq!(read.proceed(), Ok(()), "until its slice ends");
    read.count(0, limits::READ_SLICE_WORK, false);
    assert_eq!(read.proceed(), Err(Interrupted::Abandoned));
}

#[tokio::test]
async fn large_read_yields_its_core_between_slices() {
    let scheduler = scheduler(1);
    let (mut read, _caller) = outgrow(&scheduler, user("heavy"));
    assert_eq!(read.proceed(), Ok(()));
    let mut page = pin!(scheduler.admit(Client::new(ClientId::Member), Work::WatchPage));
    assert!(page.as_mut().now_or_never().is_none());
    read.count(0, limits::READ_SLICE_WORK, false);
    let next_slice = std::thread::spawn(move || read.proceed());
    let page = page.await.expect("the read's core");
    assert_eq!((scheduler.reads.slices.waiting(), next_slice.is_finished()), (1, false));
    drop(page);
    assert_eq!(next_slice.join().unwrap(), Ok(()));
}

/// Runs a read with a response of this size, unless it would have to wait.
fn list(scheduler: &Scheduler, client: &Client, bytes: usize) -> Result<Unsent, Interrupted> {
    let (mut read, _caller) = outgrow(scheduler, client.clone());
    read.proceed()?;
    read.count(0, bytes - limits::SMALL_READ_WORK, true);
    read.proceed()?;
    Ok(read.finish(bytes))
}

const PAGE_BYTES: usize = limits::LARGE_READ_WORK;
const LIST_BYTES: usize = 2 * limits::IN_FLIGHT_BYTES;

#[tokio::test]
async fn slow_connection_holds_up_only_its_own_reads_of_that_size() {
    let scheduler = scheduler(2);
    let [slow, other] = [(); 2].map(|()| user("same").on(Some(Arc::default())));
    let fill = |bytes| Vec::from_iter(std::iter::from_fn(|| list(&scheduler, &slow, bytes).ok()));
    let lists = fill(LIST_BYTES);
    assert_eq!(lists.len(), limits::CONNECTION_HUGE_READS);
    let pages = fill(PAGE_BYTES);
    assert_eq!(pages.len(), limits::CONNECTION_LARGE_READS);
    assert!(outgrow(&scheduler, slow.clone()).0.finish(100).is_small());
    assert!(list(&scheduler, &other, PAGE_BYTES).is_ok());
    assert!(list(&scheduler, &other, LIST_BYTES).is_ok());
    let mut next = pin!(scheduler.resume(slow.clone(), Work::HugeRead));
    assert!(next.as_mut().now_or_never().is_none());
    drop(lists);
    assert!(next.await.is_ok());
}

#[tokio::test]
async fn many_unsent_lists_delay_only_the_huge_reads_of_their_client() {
    let scheduler = scheduler(2);
    let connect = |name| user(name).on(Some(Arc::default()));
    let unsent = std::iter::from_fn(|| list(&scheduler, &connect("heavy"), LIST_BYTES).ok());
    let unsent: Vec<_> = unsent.collect();
    assert_eq!(unsent.len(), 8);
    assert!(list(&scheduler, &connect("heavy"), PAGE_BYTES).is_ok());
    assert!(list(&scheduler, &connect("light"), LIST_BYTES).is_ok());
    let mut next = pin!(scheduler.resume(connect("heavy"), Work::HugeRead));
    assert!(next.as_mut().now_or_never().is_none());
    drop(unsent);
    assert!(next.await.is_ok());
}

/// The figures of the manual.
#[tokio::test]
async fn small_writes_have_six_mebibytes_in_flight_and_two_more_unscheduled() {
    let scheduler = scheduler(2);
    let slots = ["a", "b", "c"]
        .map(|name| take_all(&scheduler, name, Work::Write { bytes: 0, cost: WriteCost::NONE }));
    let in_flight = slots.each_ref().map(|slots| slots.len() * limits::WRITE_OVERHEAD_BYTES);
    assert_eq!(in_flight, [(2 + 4) << 20, 2 << 20, 0]);
}

#[tokio::test(start_paused = true)]
async fn writes_wait_while_applying_lags_unless_the_member_is_out_of_service() {
    let scheduler = scheduler(1);
    let status = &scheduler.status;
    status.indices.set_committed(limits::APPLY_LAG_ENTRIES);
    assert!(at_once(&scheduler, "light", SMALL_PUT).is_some());
    status.indices.set_committed(limits::APPLY_LAG_ENTRIES + 1);
    assert!(at_once(&scheduler, "light", Work::RangeRead).is_some());
    assert_eq!(scheduler.admit(user("light"), SMALL_PUT).await.err(), Some(Refused::TimedOut));
    let mut put = pin!(scheduler.admit(user("light"), SMALL_PUT));
    assert!(put.as_mut().now_or_never().is_none());
    // What is committed later does not delay it further.
    status.indices.set_committed(3 * limits::APPLY_LAG_ENTRIES);
    status.set_applied(1, None);
    assert!(put.now_or_never().is_some_and(|slot| slot.is_ok()));
    status.set_corrupt(true);
    assert!(at_once(&scheduler, "light", SMALL_PUT).is_some());
}

/// Writes at once, next to small requests, through a cluster with this round trip and throughput.
/// Returns how many timed out, and the longest time that one spent in the cluster.
async fn burst(writes: usize, bytes: usize, round_trip_ms: u64, rate: f64) -> (usize, Duration) {
    let scheduler = scheduler(2);
    let busy_until = std::cell::Cell::new(Instant::now());
    let write = async |_| {
        drop(at_once(&scheduler, "other", Work::PointRead));
        let slot = scheduler
            .admit(user("writer"), Work::Write { bytes, cost: WriteCost::NONE })
            .await
            .ok()?;
        let began = Instant::now();
        busy_until.set(busy_until.get().max(began) + Duration::from_secs_f64(bytes as f64 / rate));
        tokio::time::sleep_until(busy_until.get() + Duration::from_millis(round_trip_ms)).await;
        drop(at_once(&scheduler, "other", Work::PointRead));
        slot.applied(0);
        Some(began.elapsed())
    };
    let latencies = join_all((0..writes).map(write)).await;
    let timed_out = latencies.iter().filter(|it| it.is_none()).count();
    (timed_out, latencies.into_iter().flatten().max().unwrap_or_default())
}

#[tokio::test(start_paused = true)]
async fn more_writes_are_in_flight_only_while_the_cluster_is_idle() {
    for (writes, bytes) in [(1_000, 250_000), (200, 1_400_000), (8_000, 30_000)] {
        assert_eq!(burst(writes, bytes, 600, 1e9).await.0, 0, "{writes} of {bytes} bytes");
    }
    // 2 MiB take 0.1 s here, and a small write waits behind what is in flight.
    let (timed_out, longest) = burst(500, 250_000, 1, 20e6).await;
    assert!(timed_out == 0 && longest < Duration::from_millis(400), "{timed_out}, {longest:?}");
}

#[test]
fn small_budget_limits_large_reads_on_many_cores_and_leaves_room_beside_a_slow_connection() {
    let least = super::large_read_limits(64, limits::MIN_IN_FLIGHT_BYTES);
    assert_eq!((least.share, least.capacity), (3, 5));
    assert!(least.memory_share_bytes > limits::CONNECTION_RESPONSES_BYTES);
    let most = super::large_read_limits(64, limits::IN_FLIGHT_BYTES);
    assert_eq!(most.share, limits::LARGE_READS_SHARE);
}

#[tokio::test(start_paused = true)]
async fn costly_writes_run_one_by_one_beside_small_ones_and_none_is_refused() {
    let scheduler = scheduler(2);
    let compare = Work::Write { bytes: 50, cost: WriteCost::Rows(6 << 20) };
    drop(at_once(&scheduler, "light", SMALL_PUT));
    let held = take_all(&scheduler, "heavy", compare);
    assert_eq!(held.len(), 1);
    let write = async |_| scheduler.admit(user("heavy"), compare).await.map(drop);
    let mut waiting = pin!(join_all((0..1_000).map(write)));
    assert!(tokio::time::timeout(TIMEOUT / 100, waiting.as_mut()).await.is_err());
    assert!(at_once(&scheduler, "heavy", SMALL_PUT).is_some());
    drop(held);
    assert!(waiting.await.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn fuel_of_modules_counts_for_as_long_as_a_client_uses_it() {
    for cost in [WriteCost::Call, WriteCost::NONE] {
        let (scheduler, work) = (scheduler(2), Work::Write { bytes: 100, cost });
        let in_flight_after = |fuel| {
            for _ in 0..100 {
                scheduler.note_module_fuel(&at_once(&scheduler, "heavy", work).unwrap(), fuel);
            }
            ["heavy", "light"].map(|name| take_all(&scheduler, name, work).len())
        };
        let [many, _] = in_flight_after(1_000);
        assert_eq!(in_flight_after(50_000_000), [1, many], "{cost:?}");
        assert_eq!(in_flight_after(1_000), [many, many], "{cost:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn login_waits_for_few_of_a_flood_even_under_its_own_name() {
    let (scheduler, began) = (scheduler(2), Instant::now());
    let log_in = async |(name, host): (&str, u8)| {
        let _slots = scheduler.admit_password(name, Some([10, 0, 0, host].into())).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        began.elapsed().as_secs()
    };
    let floods = (0..200).map(|host| ("red", host)).chain([("root", 1); 200]);
    let ended = join_all(floods.chain([("blue", 1), ("root", 2)]).map(log_in)).await;
    assert!(ended[400..].iter().all(|turn| *turn < 10), "{:?}", &ended[400..]);
}

#[tokio::test(start_paused = true)]
async fn throttled_writes_hold_a_bounded_part_of_the_memory() {
    let scheduler = scheduler(2);
    let mut slow = user("slow");
    slow.rate_limit = Some(Arc::new(rate_limit::RateLimit::new(1)));
    let write = async |_| scheduler.admit(slow.clone(), LARGE_PUT).await.map(drop);
    let results = join_all((0..500).map(write)).await;
    let queued = results.iter().filter(|it| **it != Err(Refused::QueueFull)).count();
    assert_eq!(queued, 1 + (limits::IN_FLIGHT_BYTES >> 20) / 4);
    assert!(!scheduler.has_throttled_writes());
}
