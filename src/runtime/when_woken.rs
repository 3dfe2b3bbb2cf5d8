//! Polls one future of a task only when that future was woken.
//!
//! Why it exists: `select!` polls all its branches whenever the task runs, and a cancellation token takes two locks
//! each time. And a future that wakes itself, as hyper does for each request body, sends its task through the run queue.
//!
//! Promises: no wake-up is lost, and a future that keeps waking itself lets other tasks run.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

const IDLE: u8 = 0;
const POLLING: u8 = 1;
const WOKEN: u8 = 2;

/// The polls of a future before its task yields.
const POLLS_MAX: usize = 2;

/// A future that is polled only after it was woken, and at once if that happened during a poll. It allocates, and
/// so suits futures that live long.
#[derive(Debug)]
pub struct WhenWoken<F> {
    future: F,
    signal: Option<(Arc<Signal>, Waker)>,
}

#[derive(Debug)]
struct Signal {
    state: AtomicU8,
    task: Waker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == IDLE {
            self.task.wake_by_ref();
        }
    }
}

impl<F> WhenWoken<F> {
    /// Wraps a future.
    pub const fn new(future: F) -> Self {
        Self { future, signal: None }
    }
}

impl<F: Future + Unpin> Future for WhenWoken<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { future, signal } = self.get_mut();
        signal.take_if(|(signal, _)| !signal.task.will_wake(cx.waker()));
        let (signal, waker) = signal.get_or_insert_with(|| {
            let signal = Arc::new(Signal { state: WOKEN.into(), task: cx.waker().clone() });
            (Arc::clone(&signal), signal.into())
        });
        let state = &signal.state;
        if state.load(Ordering::Acquire) == IDLE {
            return Poll::Pending;
        }
        for _ in 0..POLLS_MAX {
            // Not a store: the poll must see what was written before the latest wake-up.
            state.swap(POLLING, Ordering::AcqRel);
            let polled = Pin::new(&mut *future).poll(&mut Context::from_waker(waker));
            if polled.is_ready()
                || state
                    .compare_exchange(POLLING, IDLE, Ordering::AcqRel, Ordering::Acquire)
                    .is_ok()
            {
                return polled;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicU8);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn future_is_polled_once_for_each_wake_up() {
        let (polls, own_wakes, stored) = (Cell::new(0), Cell::new(0_u8), Cell::new(None));
        let mut future = WhenWoken::new(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            stored.set(Some(cx.waker().clone()));
            if own_wakes.replace(own_wakes.get().saturating_sub(1)) > 0 {
                cx.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        }));
        let task = Arc::new(Task::default());
        let waker = Waker::from(Arc::clone(&task));
        let mut polls_and_wakes = |waker: &Waker| {
            assert!(Pin::new(&mut future).poll(&mut Context::from_waker(waker)).is_pending());
            (polls.take(), task.0.swap(0, Ordering::Relaxed))
        };
        assert_eq!(polls_and_wakes(Waker::noop()), (1, 0));
        assert_eq!(polls_and_wakes(&waker), (1, 0), "it has moved to another task");
        assert_eq!(polls_and_wakes(&waker), (0, 0));
        for (own, expected) in [(0, (1, 1)), (1, (2, 1)), (2, (2, 2))] {
            own_wakes.set(own);
            stored.take().unwrap().wake();
            assert_eq!(polls_and_wakes(&waker), expected, "it wakes itself {own} times");
        }
        assert_eq!(polls_and_wakes(&waker), (1, 0), "the last wake-up is not lost");
    }
}
