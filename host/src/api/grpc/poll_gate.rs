//! A bell for what comes rarely.
//!
//! Whoever waits for several things looks at all of them whenever one has woken it. Where one put wakes a thousand streams, and
//! the caches have forgotten them since the last one, every look costs more than it says: most of what an event took was to find
//! out again that no request had come and that the server did not stop. What has a bell is looked at when it has rung.
//!
//! Invariant: what is looked at leaves no waker anywhere but the bell's. Two bells for one thing would each miss what the other
//! hears.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

#[derive(Default)]
pub(crate) struct Doorbell(Option<Arc<Bell>>);

struct Bell {
    has_rung: AtomicBool,
    task: Waker,
}

impl Bell {
    /// Whoever has not waited before may have missed it.
    fn may_have_rung(&self, cx: &Context<'_>) -> bool {
        self.has_rung.load(Ordering::Acquire) || !self.task.will_wake(cx.waker())
    }
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.has_rung.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl Doorbell {
    /// Returns when it is time for another look.
    pub(crate) async fn rung(&self) {
        poll_fn(|cx| match &self.0 {
            Some(bell) if !bell.may_have_rung(cx) => Poll::Pending,
            _ => Poll::Ready(()),
        })
        .await;
    }

    /// Looks, unless the last look found nothing, and the bell has not rung since.
    pub(crate) fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        look: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let bell = match &self.0 {
            Some(bell) if !bell.may_have_rung(cx) => return Poll::Pending,
            Some(bell) if bell.task.will_wake(cx.waker()) => {
                // What it has rung for is to be seen by the look.
                bell.has_rung.swap(false, Ordering::AcqRel);
                bell
            }
            _ => {
                let bell = Bell { has_rung: AtomicBool::new(false), task: cx.waker().clone() };
                self.0.insert(Arc::new(bell))
            }
        };
        let found = look(&mut Context::from_waker(&Waker::from(bell.clone())));
        if found.is_ready() {
            // There may be more.
            bell.has_rung.store(true, Ordering::Release);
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

    /// In a task, as where it is used: whether two wakers are one is not always found out elsewhere.
    #[tokio::test]
    async fn only_what_has_rung_is_looked_at() {
        let (sender, mut receiver) = mpsc::channel(2);
        let (mut bell, mut looks) = (Doorbell::default(), 0);
        let mut look = move |cx: &mut Context<'_>| {
            let found = bell.poll(cx, |cx| {
                looks += 1;
                receiver.poll_recv(cx)
            });
            (found, looks)
        };
        let task = async move {
            let mut next = async || poll_fn(|cx| Poll::Ready(look(cx))).await;
            assert_eq!(next().await, (Poll::Pending, 1));
            assert_eq!(next().await, (Poll::Pending, 1), "nothing has rung");
            sender.send(1).await.unwrap();
            sender.send(2).await.unwrap();
            assert_eq!(next().await, (Poll::Ready(Some(1)), 2));
            assert_eq!(next().await, (Poll::Ready(Some(2)), 3));
            assert_eq!(next().await, (Poll::Pending, 4), "there might have been more");
            assert_eq!(next().await, (Poll::Pending, 4));
        };
        tokio::spawn(task).await.unwrap();
    }

    /// A future may be polled by one task first, and by another one after that.
    #[test]
    fn whoever_waits_last_is_woken() {
        struct Counted(AtomicUsize);
        impl Wake for Counted {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let (sender, mut receiver) = mpsc::channel(1);
        let mut bell = Doorbell::default();
        let first = noop_waker();
        let woken = Arc::new(Counted(AtomicUsize::new(0)));
        let second = Waker::from(woken.clone());
        for waker in [&first, &second] {
            let found = bell.poll(&mut Context::from_waker(waker), |cx| receiver.poll_recv(cx));
            assert_eq!(found, Poll::Pending);
        }
        sender.send(()).now_or_never().unwrap().unwrap();
        assert_eq!(woken.0.load(Ordering::Relaxed), 1);
    }
}
