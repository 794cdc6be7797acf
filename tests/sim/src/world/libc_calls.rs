//! Replaces libc's clocks and entropy in this program, so that `std`, `tokio`, `rand` and every
//! dependency see simulated ones. Other threads, and the runner, get the real ones.
//!
//! mad-turmoil does the same, but its clock cannot be real in the runner, differ from host to host,
//! or advance while code runs.

#![expect(unsafe_code, reason = "it defines C functions, which take raw pointers")]

use std::cell::Cell;
use std::ffi::{c_int, c_uint, c_void};
use std::time::{Duration, Instant};

use super::HOSTS;

/// The monotonic clock at the start. Code may subtract durations from it.
const UPTIME: Duration = Duration::from_secs(1_000_000);
/// The wall clock at the start: January 2030.
const EPOCH: Duration = Duration::from_secs(1_893_456_000);
/// Each reading advances a host's clock, so that running code takes time.
const READING: Duration = Duration::from_micros(1);
/// How far running code may move a clock ahead of its host's timers.
const MAX_LEAD: Duration = Duration::from_millis(5);

// No destructors, because libc's functions may be called while a thread ends.
thread_local! {
    static ENTROPY: Cell<Option<u64>> = const { Cell::new(None) };
    /// The `Instant` of `UPTIME`, once clocks are simulated.
    static ORIGIN: Cell<Option<Instant>> = const { Cell::new(None) };
    static IS_SIMULATED: Cell<bool> = const { Cell::new(false) };
    static CURRENT_HOST: Cell<Option<usize>> = const { Cell::new(None) };
    /// Whether the current host's runtime is running, and can be asked for the time.
    static IS_TICKING: Cell<bool> = const { Cell::new(false) };
    static CLOCKS: [Cell<Duration>; HOSTS] = const { [const { Cell::new(Duration::ZERO) }; HOSTS] };
    static WALL_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static WALL_ERRORS_S: [Cell<i64>; HOSTS] = const { [const { Cell::new(0) }; HOSTS] };
}

/// Lets a closed pipe end this process quietly, as in `cargo xtask sim --seed 1 | head`.
pub fn exit_on_closed_pipe() {
    // SAFETY: the default action needs no handler.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
}

/// Derives the calling thread's entropy from a seed.
pub fn simulate_entropy(seed: u64) {
    ENTROPY.set(Some(seed));
}

pub(super) fn simulate_clocks() {
    IS_SIMULATED.set(true);
    ORIGIN.set(Some(Instant::now()));
}

pub(super) fn current_host() -> Option<usize> {
    CURRENT_HOST.get()
}

pub(super) fn set_current_host(host: Option<usize>, is_ticking: bool) {
    CURRENT_HOST.set(host);
    IS_TICKING.set(is_ticking);
}

pub(super) fn set_wall_time(elapsed: Duration) {
    WALL_TIME.set(elapsed);
}

/// Makes a host's wall clock wrong by this many seconds.
pub fn set_wall_error(host: usize, seconds: i64) {
    WALL_ERRORS_S.with(|errors| errors[host].set(seconds));
}

/// Advances the current host's clock as if its code had been busy, and returns it. The clock is
/// never behind the host's timers.
pub(super) fn spend(duration: Duration) -> Duration {
    let (Some(host), Some(origin)) = (CURRENT_HOST.get(), ORIGIN.get()) else {
        return Duration::ZERO;
    };
    CLOCKS.with(|clocks| {
        let clock = &clocks[host];
        if IS_TICKING.get() && tokio::runtime::Handle::try_current().is_ok() {
            let timers = tokio::time::Instant::now().into_std() - origin;
            let spent = (clock.get().max(timers) + duration).min(timers + MAX_LEAD);
            clock.set(clock.get().max(spent));
        }
        clock.get()
    })
}

fn wall_time() -> Duration {
    let error_s = CURRENT_HOST.get().map_or(0, |host| WALL_ERRORS_S.with(|it| it[host].get()));
    Duration::from_secs(EPOCH.as_secs().saturating_add_signed(error_s)) + WALL_TIME.get()
}

/// # Safety
/// As in libc, `time` must be writable.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    if !IS_SIMULATED.get() {
        // SAFETY: the system call has the same contract as this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    }
    let now = match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => wall_time(),
        _ => UPTIME + spend(READING),
    };
    let (tv_sec, tv_nsec) = (now.as_secs() as i64, now.subsec_nanos().into());
    // SAFETY: the caller passes a writable pointer.
    unsafe { time.write(libc::timespec { tv_sec, tv_nsec }) };
    0
}

/// # Safety
/// As in libc, `length` bytes at `buffer` must be writable.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    let Some(mut state) = ENTROPY.get() else {
        // SAFETY: the system call has the same contract as this function.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    };
    for offset in 0..length {
        state = xxhash_rust::xxh3::xxh3_64(&state.to_le_bytes());
        // SAFETY: the offset is within the caller's buffer.
        unsafe { buffer.cast::<u8>().add(offset).write(state as u8) };
    }
    ENTROPY.set(Some(state));
    length as isize
}
