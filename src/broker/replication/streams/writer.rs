//! The leader's writing side of a stream: collects the frames of many partitions into one write.

use futures::FutureExt as _;
use ottla_handoff::next_round;
use ottla_transport::{FrameBatch, StreamError, StreamSender};
use tokio::{task::yield_now, time::Instant};

use super::{
    StreamEnd,
    down::{Downstream, Next},
    reads::Reads,
};
use crate::{
    partition::{FinishedRead, Turn},
    subscription::Session,
    throttle::until,
    wire::{self, Reply},
};

/// A write takes no further frame once it has this size.
const WRITE_BYTES: usize = 256 << 10;
/// The most subscriptions that are visited for one write, which bounds the delay of its first frame.
const WRITE_TURNS: usize = 1024;

pub(super) struct Writer<'a> {
    stream: &'a Downstream,
    pub(super) batch: FrameBatch,
    reads: Reads<'a>,
}

/// Why [`Writer::fill`] stopped.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Filled {
    /// More may be ready to send.
    Full,
    /// Nothing more is ready before this time, unless the stream is woken or a read finishes.
    Idle(Option<Instant>),
}

impl<'a> Writer<'a> {
    pub(super) fn new(stream: &'a Downstream) -> Self {
        Self { stream, batch: FrameBatch::default(), reads: Reads::default() }
    }

    /// Writes until the stream fails.
    pub(super) async fn run(mut self, mut sender: StreamSender) -> Result<(), StreamEnd> {
        let stream = self.stream;
        let mut rates = stream.throttles.changes();
        loop {
            let filled = self.fill()?;
            sender.write_batch(&mut self.batch).await?;
            match filled {
                // Lets the connection send what was written.
                Filled::Full => yield_now().await,
                Filled::Idle(at) => tokio::select! {
                    biased;
                    read = self.reads.finished() => self.add_read(read)?,
                    () = next_round(&stream.wake) => {}
                    _ = rates.changed() => {}
                    () = until(at) => {}
                },
            }
        }
    }

    /// Adds every frame that is ready to `batch`, up to the limits of one write.
    pub(super) fn fill(&mut self) -> Result<Filled, StreamError> {
        // Finished reads go first, because the subscriptions at the tail may never run out.
        while let Some(read) = self.reads.finished().now_or_never() {
            self.add_read(read)?;
        }
        for _ in 0..WRITE_TURNS {
            let before_bytes = self.batch.len_bytes();
            // Deferred sessions go first, so that new ones do not take the read capacity that they
            // waited for.
            match self.reads.resume().map_or_else(|| self.stream.next(), Next::Push) {
                Next::Reply(reply) => self.batch.push(&[], &reply.encode())?,
                Next::History(frame) => self.batch.push(&[], &[frame])?,
                Next::Push(session) => {
                    // A session that has ended is not removed from the queues.
                    let Some(partition) = self.stream.partition(session) else { continue };
                    let can_read = |io: &_| self.reads.has_capacity(io);
                    let turn = partition.next_turn(self.stream, session, can_read);
                    self.add(session, turn)?;
                }
                Next::Wait(at) => return Ok(Filled::Idle(at)),
            }
            // Even after large reads one more frame is added, so that they cannot starve the tail.
            if self.batch.len_bytes() > before_bytes && self.batch.len_bytes() >= WRITE_BYTES {
                break;
            }
        }
        Ok(Filled::Full)
    }

    fn add_read(&mut self, read: FinishedRead<'a>) -> Result<(), StreamError> {
        let (session, turn) = read.into_turn();
        self.add(session, turn)
    }

    fn add(&mut self, session: Session, turn: Turn<'a>) -> Result<(), StreamError> {
        match turn {
            Turn::Nothing => {}
            Turn::Push { from, progress, records } => {
                self.batch.push(&wire::push_header(session, from, progress), &records)?;
            }
            Turn::Close(refusal) => {
                self.stream.forget(session);
                self.batch.push(&[], &Reply::Close(session, refusal).encode())?;
            }
            Turn::Throttled(gates) => self.stream.park(session, gates),
            Turn::Read(read) => self.reads.start(read),
            Turn::DiskBusy(io, priority) => self.reads.defer(&io, session, priority),
        }
        Ok(())
    }
}
