//! Polls a rarely ready event source only after its waker has fired.
//!
//! A task that waits for several sources polls all of them on every wake-up. When one put wakes a
//! thousand watch streams with cold caches, most of the cost per event was checking again that no
//! request had arrived and that the server was not stopping. A `PollGate` skips those polls.
//!
//! Invariant: a gated source is polled only through its one gate. With two gates, each would miss
//! the wake-ups that go to the other.
//!
//! Without it, the benchmark `lease-keepalive` uses about 10 % more CPU per request, and
//! `watch-fanout` about 5 % more.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

#[derive(Default)]
pub(crate) struct PollGate(Option<Arc<FlagWaker>>);

struct FlagWaker {
    is_woken: AtomicBool,
    task: Waker,
}

impl FlagWaker {
    /// Also true for a different task, which may have missed the wake-up.
    fn needs_poll(&self, cx: &Context<'_>) -> bool {
        self.is_woken.load(Ordering::Acquire) || !self.task.will_wake(cx.waker())
    }
}

impl Wake for FlagWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl PollGate {
    /// Waits until the source needs polling again.
    pub(crate) async fn woken(&self) {
        poll_fn(|cx| match &self.0 {
            Some(gate) if !gate.needs_poll(cx) => Poll::Pending,
            _ => Poll::Ready(()),
        })
        .await;
    }

    /// Polls the source, unless the last poll was pending and no wake-up has arrived since.
    pub(crate) fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        poll_source: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let gate = match &self.0 {
            Some(gate) if !gate.needs_poll(cx) => return Poll::Pending,
            Some(gate) if gate.task.will_wake(cx.waker()) => {
                // Acquire, so that the poll sees whatever caused the wake-up.
                gate.is_woken.swap(false, Ordering::AcqRel);
                gate
            }
            _ => {
                let gate = FlagWaker { is_woken: AtomicBool::new(false), task: cx.waker().clone() };
                self.0.insert(Arc::new(gate))
            }
        };
        let found = poll_source(&mut Context::from_waker(&Waker::from(gate.clone())));
        if found.is_ready() {
            // More may be ready.
            gate.is_woken.store(true, Ordering::Release);
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures_util::FutureExt;
    use futures_util::task::noop_waker;
    use tokio::sync::mpsc;

    use super::*;

    /// Runs in a task, as in production. Elsewhere `will_wake` may not recognise equal wakers.
    #[tokio::test]
    async fn source_is_polled_only_after_a_wake_up() {
        let (sender, mut receiver) = mpsc::channel(2);
        let (mut gate, mut polls) = (PollGate::default(), 0);
        let mut poll_source = move |cx: &mut Context<'_>| {
            let found = gate.poll(cx, |cx| {
                polls += 1;
                receiver.poll_recv(cx)
            });
            (found, polls)
        };
        let task = async move {
            let mut next = async || poll_fn(|cx| Poll::Ready(poll_source(cx))).await;
            assert_eq!(next().await, (Poll::Pending, 1));
            assert_eq!(next().await, (Poll::Pending, 1), "no wake-up");
            sender.send(1).await.unwrap();
            sender.send(2).await.unwrap();
            assert_eq!(next().await, (Poll::Ready(Some(1)), 2));
            assert_eq!(next().await, (Poll::Ready(Some(2)), 3));
            assert_eq!(next().await, (Poll::Pending, 4), "polled again after a ready result");
            assert_eq!(next().await, (Poll::Pending, 4));
        };
        tokio::spawn(task).await.unwrap();
    }

    /// A future may move from one task to another.
    #[test]
    fn latest_waker_is_woken() {
        struct Counted(AtomicUsize);
        impl Wake for Counted {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let (sender, mut receiver) = mpsc::channel(1);
        let mut gate = PollGate::default();
        let first = noop_waker();
        let woken = Arc::new(Counted(AtomicUsize::new(0)));
        let second = Waker::from(woken.clone());
        for waker in [&first, &second] {
            let found = gate.poll(&mut Context::from_waker(waker), |cx| receiver.poll_recv(cx));
            assert_eq!(found, Poll::Pending);
        }
        sender.send(()).now_or_never().unwrap().unwrap();
        assert_eq!(woken.0.load(Ordering::Relaxed), 1);
    }
}
