//! Scheduling of drivers, with channels in place of quinn.

use std::{
    sync::atomic::AtomicUsize,
    task::{Wake, Waker},
};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{
    inline::{BUSY_TURNS_MAX, drive_endpoint},
    turn::POLLS_MAX,
    *,
};

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Relaxed);
    }
}

/// A task that runs only when the test polls it.
struct Manual(Task, Arc<Wakes>);

impl Manual {
    fn start(future: impl Future<Output = ()> + Send + 'static) -> Self {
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

struct Chain {
    socket: UnboundedSender<()>,
    endpoint: Manual,
    connection: Manual,
    reader: Manual,
    frames: UnboundedReceiver<()>,
}

async fn forward(mut from: UnboundedReceiver<()>, to: UnboundedSender<()>) {
    while from.recv().await.is_some() && to.send(()).is_ok() {}
}

/// Its endpoint yields after each packet.
fn chain() -> Chain {
    let (socket, mut datagrams) = unbounded_channel::<()>();
    let (to_connection, packets) = unbounded_channel();
    let (to_reader, chunks) = unbounded_channel();
    let (to_log, frames) = unbounded_channel();
    let driver = poll_fn(move |cx| {
        if datagrams.poll_recv(cx).is_ready() {
            to_connection.send(()).unwrap();
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    });
    Chain {
        socket,
        endpoint: Manual::start(drive_endpoint(Box::pin(driver))),
        connection: Manual::start(run_inline(forward(packets, to_reader))),
        reader: Manual::start(run_inline(forward(chunks, to_log))),
        frames,
    }
}

impl Chain {
    /// Adds `packets` to the socket, and gives the endpoint one turn.
    fn receive(&mut self, packets: usize) {
        (0..packets).for_each(|_| self.socket.send(()).unwrap());
        assert!(self.endpoint.is_woken());
        assert!(self.endpoint.poll().is_pending());
    }
}

#[test]
fn packets_reach_the_reader_without_waking_another_task() {
    let mut chain = chain();
    chain.receive(3);
    assert_eq!(chain.frames.len(), 3);
    assert!(
        ![chain.endpoint.is_woken(), chain.connection.is_woken(), chain.reader.is_woken()]
            .contains(&true)
    );
}

#[test]
fn an_endpoint_that_falls_behind_only_reads_until_its_socket_is_drained() {
    let mut chain = chain();
    let processed = BUSY_TURNS_MAX * POLLS_MAX;
    chain.receive(processed + 2);
    assert_eq!(chain.frames.len(), POLLS_MAX);
    (0..BUSY_TURNS_MAX).for_each(|_| chain.receive(0));
    assert_eq!(chain.frames.len(), processed);
    for task in [&mut chain.connection, &mut chain.reader] {
        assert!(task.is_woken());
        assert!(task.poll().is_pending());
    }
    chain.receive(1);
    assert_eq!(chain.frames.len(), processed + 3);
}

#[test]
fn a_future_that_finishes_inline_completes_its_task() {
    let mut chain = chain();
    chain.frames.close();
    chain.receive(1);
    assert!(chain.reader.is_woken());
    assert!(chain.reader.poll().is_ready());
}

#[test]
fn a_cancelled_task_drops_its_future_although_a_waker_remains() {
    let chain = chain();
    drop(chain.reader);
    assert!(chain.frames.is_closed());
}
