//! The threads of one process, and their scheduler.
//!
//! Each thread is a coroutine, so it can block anywhere: between two steps, on a channel, or in the
//! middle of an fsync. The scheduler is a task of the host. It resumes one runnable thread at a
//! time, chosen by the seed, and lets the host's other tasks run in between.
//!
//! A task cannot be suspended. If it blocks, the threads run at once until it can continue, and
//! their disk operations take no time.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::ptr::NonNull;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use futures_util::task::AtomicWaker;
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::time::Instant;

use super::world;

/// Enough for the compiler and for a guest. Only the pages in use take memory.
const STACK_BYTES: usize = 8 << 20;

/// What a thread waits for.
#[derive(Clone, Copy)]
enum Wait {
    /// The disk or the CPU is busy until then.
    Busy(Instant),
    /// The number of changes to differ from this one, or the deadline.
    Change(u64, Option<Instant>),
    /// The waker of a future.
    Woken,
    /// Its future belongs to a runtime that is gone.
    Nothing,
}

struct Thread {
    coroutine: RefCell<Coroutine<(), Wait, ()>>,
    wait: Cell<Wait>,
    signal: Arc<Signal>,
    /// Whether it is in `block_on`.
    has_future: Cell<bool>,
}

struct Signal {
    is_woken: AtomicBool,
    scheduler: Arc<AtomicWaker>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
        self.scheduler.wake();
    }
}

#[derive(Default)]
pub struct Threads {
    all: RefCell<Vec<Rc<Thread>>>,
    running: RefCell<Option<Rc<Thread>>>,
    /// Suspends the running thread. It lives on that thread's stack.
    yielder: Cell<Option<NonNull<Yielder<(), Wait>>>>,
    /// Counts what blocked threads may be waiting for.
    changes: Cell<u64>,
    scheduler: Arc<AtomicWaker>,

    is_task_blocked: Cell<bool>,
    is_dead: Cell<bool>,
}

impl Threads {
    /// Adds a thread that starts after `delay`.
    pub fn spawn(&'static self, delay: Duration, work: impl FnOnce() + 'static) {
        let stack = DefaultStack::new(STACK_BYTES).expect("there is address space for a stack");
        let coroutine = Coroutine::with_stack(stack, move |yielder, ()| {
            self.yielder.set(Some(NonNull::from(yielder)));
            work();
        });
        let signal = Signal { is_woken: false.into(), scheduler: self.scheduler.clone() };
        let wait = Cell::new(Wait::Busy(Instant::now() + delay));
        let thread = Thread {
            coroutine: coroutine.into(),
            wait,
            signal: Arc::new(signal),
            has_future: Cell::new(false),
        };
        self.all.borrow_mut().push(Rc::new(thread));
        self.scheduler.wake();
    }

    /// Stops scheduling. The threads are not unwound, because a killed process runs no destructors.
    pub fn kill(&self) {
        self.is_dead.set(true);
    }

    pub fn is_dead(&self) -> bool {
        self.is_dead.get()
    }

    /// Whether the caller is a thread that can be made to wait.
    pub fn can_wait(&self) -> bool {
        self.yielder.get().is_some() && !self.is_task_blocked.get()
    }

    pub fn notify(&self) {
        self.changes.update(|changes| changes + 1);
        self.scheduler.wake();
    }

    /// Called when the host's runtime has been replaced.
    pub fn forget_futures(&self) {
        for thread in self.all.borrow().iter().filter(|it| it.has_future.get()) {
            thread.wait.set(Wait::Nothing);
        }
        self.notify();
    }

    /// Keeps the calling thread busy. Other threads may run even if `duration` is zero.
    pub fn pause(&self, duration: Duration) {
        if self.can_wait() {
            self.suspend(Wait::Busy(Instant::now() + duration));
        }
    }

    pub fn block_until(&self, timeout: Duration, is_done: &mut dyn FnMut() -> bool) -> bool {
        let deadline = Instant::now().checked_add(timeout);
        // The caller may have dropped a sender, which notifies nobody.
        self.notify();
        while !is_done() {
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return false;
            }
            match self.yielder.get() {
                Some(_) => self.suspend(Wait::Change(self.changes.get(), deadline)),
                None => self.run_for_blocked_task(),
            }
        }
        true
    }

    /// `cpu_delay` tells how long the thread waits for a CPU after it is woken.
    pub fn block_on(
        &self,
        poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>,
        cpu_delay: impl Fn() -> Duration,
    ) {
        let thread = self.running.borrow().clone().expect("a task must not block on a future");
        let waker = Waker::from(thread.signal.clone());
        thread.has_future.set(true);
        while poll(&mut Context::from_waker(&waker)).is_pending() {
            self.suspend(Wait::Woken);
            self.pause(cpu_delay());
        }
        thread.has_future.set(false);
    }

    #[expect(unsafe_code, reason = "the yielder cannot be passed through the server's code")]
    fn suspend(&self, wait: Wait) {
        let yielder = self.yielder.take().expect("a thread is running");
        // SAFETY: the pointer is set only while its coroutine runs, and that stack outlives it.
        unsafe { yielder.as_ref() }.suspend(wait);
        self.yielder.set(Some(yielder));
    }

    fn run_for_blocked_task(&self) {
        let can_help = |thread: &Thread| match thread.wait.get() {
            Wait::Busy(_) => true,
            Wait::Change(seen, _) => seen != self.changes.get(),
            Wait::Woken | Wait::Nothing => false,
        };
        let thread = self.choose(can_help).expect("deadlock: a task blocks, and so do all threads");
        self.is_task_blocked.set(true);
        self.resume(thread);
        self.is_task_blocked.set(false);
    }

    fn is_runnable(&self, thread: &Thread, now: Instant) -> bool {
        match thread.wait.get() {
            Wait::Busy(until) => until <= now,
            Wait::Change(seen, deadline) => {
                seen != self.changes.get() || deadline.is_some_and(|deadline| deadline <= now)
            }
            Wait::Woken => thread.signal.is_woken.load(Ordering::Relaxed),
            Wait::Nothing => false,
        }
    }

    fn choose(&self, is_candidate: impl Fn(&Thread) -> bool) -> Option<Rc<Thread>> {
        let all = self.all.borrow();
        let candidates: Vec<_> = all.iter().filter(|thread| is_candidate(thread)).collect();
        candidates.choose(&mut *world().random.borrow_mut()).map(|&thread| thread.clone())
    }

    fn resume(&self, thread: Rc<Thread>) {
        thread.signal.is_woken.store(false, Ordering::Relaxed);
        self.running.replace(Some(thread.clone()));
        let resumed = thread.coroutine.borrow_mut().resume(());
        self.running.take();
        match resumed {
            CoroutineResult::Yield(wait) => thread.wait.set(wait),
            CoroutineResult::Return(()) => {
                self.yielder.set(None);
                self.all.borrow_mut().retain(|other| !Rc::ptr_eq(other, &thread));
                self.notify();
            }
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        let deadline = |thread: &Rc<Thread>| match thread.wait.get() {
            Wait::Busy(until) => Some(until),
            Wait::Change(_, deadline) => deadline,
            Wait::Woken | Wait::Nothing => None,
        };
        self.all.borrow().iter().filter_map(deadline).min()
    }

    /// The scheduler. It never returns.
    pub async fn run(&self) {
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        let schedule = poll_fn(|cx| {
            let now = Instant::now();
            while !self.is_dead()
                && let Some(thread) = self.choose(|thread| self.is_runnable(thread, now))
            {
                self.resume(thread);
                if world().random.borrow_mut().random_ratio(1, 4) {
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
            self.scheduler.register(cx.waker());
            if let Some(deadline) = self.next_deadline().filter(|_| !self.is_dead()) {
                timer.as_mut().reset(deadline);
                if timer.as_mut().poll(cx).is_ready() {
                    cx.waker().wake_by_ref();
                }
            }
            Poll::Pending
        });
        tokio::task::unconstrained(schedule).await
    }
}
