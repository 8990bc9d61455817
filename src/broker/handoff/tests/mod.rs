//! Which thread polls a future, and when, with channels in place of streams.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker},
};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::*;

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Relaxed);
    }
}

/// A task that runs only when the test polls it.
struct Manual(Pin<Box<dyn Future<Output = ()>>>, Arc<Wakes>);

impl Manual {
    fn start(future: impl Future<Output = ()> + 'static) -> Self {
        let mut task = Self(Box::pin(future), Arc::default());
        assert!(task.poll().is_pending());
        task
    }

    fn poll(&mut self) -> Poll<()> {
        self.1.0.store(0, Relaxed);
        self.0.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(&self.1))))
    }

    fn is_woken(&self) -> bool {
        self.1.0.load(Relaxed) > 0
    }
}

/// An inline future that forwards to `to`, and the channel that feeds it.
fn forwarder(to: UnboundedSender<()>) -> (UnboundedSender<()>, Manual) {
    let (input, mut from) = unbounded_channel::<()>();
    let forward = async move { while from.recv().await.is_some() && to.send(()).is_ok() {} };
    (input, Manual::start(run_inline(forward)))
}

fn reader() -> (UnboundedSender<()>, Manual, UnboundedReceiver<()>) {
    let (to_log, frames) = unbounded_channel();
    let (input, task) = forwarder(to_log);
    (input, task, frames)
}

#[test]
fn the_waking_thread_polls_the_future_only_if_it_offers_to() {
    let (input, task, frames) = reader();
    poll_woken(|| (0..3).for_each(|_| input.send(()).unwrap()));
    assert_eq!((frames.len(), task.is_woken()), (3, false));
    input.send(()).unwrap();
    assert_eq!((frames.len(), task.is_woken()), (3, true));
}

#[test]
fn what_an_inline_poll_wakes_runs_in_its_own_task() {
    let (second_input, mut second, frames) = reader();
    let (input, first) = forwarder(second_input);
    poll_woken(|| input.send(()).unwrap());
    assert_eq!((first.is_woken(), second.is_woken(), frames.len()), (false, true, 0));
    assert!(second.poll().is_pending());
    assert_eq!(frames.len(), 1);
}

#[test]
fn a_loop_that_is_signalled_during_each_round_returns_to_its_own_task() {
    let (signal, rounds) = (Arc::new(tokio::sync::Notify::new()), Arc::new(AtomicUsize::new(0)));
    let (own_signal, own_rounds) = (Arc::clone(&signal), Arc::clone(&rounds));
    let task = Manual::start(run_inline(async move {
        while own_rounds.load(Relaxed) < 100 {
            next_round(&own_signal).await;
            own_rounds.fetch_add(1, Relaxed);
            own_signal.notify_one();
        }
    }));
    poll_woken(|| signal.notify_one());
    assert_eq!((rounds.load(Relaxed), task.is_woken()), (1, true));
}

#[test]
fn a_future_that_finishes_inline_completes_its_task() {
    let (input, mut task, mut frames) = reader();
    frames.close();
    poll_woken(|| input.send(()).unwrap());
    assert!(task.is_woken());
    assert!(task.poll().is_ready());
}

#[test]
fn a_cancelled_task_drops_its_future_although_a_waker_remains() {
    let (_input, task, frames) = reader();
    drop(task);
    assert!(frames.is_closed());
}

impl Wakeup for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Relaxed);
    }
}

#[test]
fn a_batch_wakes_each_target_once_and_holds_back_no_other_thread() {
    let (first, second) = (Arc::<Wakes>::default(), Arc::<Wakes>::default());
    let counts = || [&first, &second].map(|target| target.0.load(Relaxed));
    let batch = Batch::start();
    [&first, &second, &first].into_iter().for_each(wake_after_batch);
    assert_eq!(counts(), [0, 0]);
    std::thread::scope(|scope| drop(scope.spawn(|| wake_after_batch(&first))));
    assert_eq!(counts(), [1, 0]);
    drop(batch);
    assert_eq!(counts(), [2, 1]);
    wake_after_batch(&second);
    assert_eq!(counts(), [2, 2]);
}

#[test]
fn a_batched_future_wakes_its_targets_before_it_waits() {
    let target = Arc::<Wakes>::default();
    let woken = Arc::clone(&target);
    let _task = Manual::start(batched(Box::pin(async move {
        (0..3).for_each(|_| wake_after_batch(&woken));
        std::future::pending::<()>().await;
    })));
    assert_eq!(target.0.load(Relaxed), 1);
}
