//! Drives a shard through its pipeline, one event at a time.

mod budget;
mod clocks;
mod protocol;
mod random;

use std::{collections::BTreeMap, time::Duration};

use ottla_core::{base::LeaderEpoch, protocol::ResponseError};
use ottla_limits::budget::Budgets;

use super::*;
use crate::coordinator::{AppendError, Now, Outbox, Pipeline, Record, Shard, Source, Token};

const ID: &str = "id";
const TIMEOUT_MS: i32 = 10_000;
const CONFIG: Config = Config {
    max_timeout_ms: 60_000,
    id_expiration_ms: 100_000,
    id_expiration_check_interval: Duration::from_secs(20),
};

type Outcome = Result<Producer, ResponseError>;

struct Harness {
    pipeline: Pipeline<TransactionShard>,
    /// The committed records.
    log: Vec<Record>,
    budgets: Budgets,
    epoch: i32,
    now: Now,
    /// The shard learns it as in the runtime: on a load, a timer and a rejected append.
    is_clock_trusted: bool,
    /// Numbers both tokens and producer ids.
    next: u64,
    replies: BTreeMap<Token, Result<Response, ResponseError>>,
}

fn load(
    log: &[Record],
    epoch: i32,
    now: Now,
    budgets: &Budgets,
    is_clock_trusted: bool,
) -> Pipeline<TransactionShard> {
    let mut shard = TransactionShard::new(CONFIG, LeaderEpoch(epoch), Metrics::new(), budgets);
    for record in log {
        shard.replay(record, Source { transaction: None }).unwrap();
    }
    shard.set_clock_trusted(is_clock_trusted);
    Pipeline::new(shard, 1 << 20, 1 << 20, now)
}

fn partitions(indexes: &[i32]) -> Partitions {
    Partitions::from([("topic".into(), indexes.iter().copied().collect())])
}

fn init(current: Option<Producer>) -> Operation {
    Operation::Init { timeout_ms: TIMEOUT_MS, current }
}

fn add(producer: Producer, indexes: &[i32], protocol: Protocol) -> Operation {
    Operation::Add { producer, partitions: partitions(indexes), protocol }
}

fn end(producer: Producer, commit: bool, protocol: Protocol) -> Operation {
    Operation::End { producer, commit, protocol }
}

impl Harness {
    fn new() -> Self {
        let now = Now { monotonic: Duration::ZERO, wall_ms: 1_000_000 };
        let budgets = Budgets::default();
        let pipeline = load(&[], 0, now, &budgets, true);
        Self {
            pipeline,
            log: vec![],
            budgets,
            epoch: 0,
            now,
            is_clock_trusted: true,
            next: 0,
            replies: BTreeMap::new(),
        }
    }

    /// A shard whose producer is at `epoch` and has no transaction.
    fn at_epoch(epoch: i16) -> (Self, Producer) {
        let mut this = Self::new();
        let producer = Producer::new(this.call(init(None)).unwrap().id.0, epoch);
        let entry = Entry { producer, ..this.entry() };
        this.log.push(records::encode(ID, Some(&entry)));
        this.fail_over();
        (this, producer)
    }

    fn request(&mut self, request: Request) -> Token {
        self.next += 1;
        self.pipeline.request(Token(self.next), request, self.now);
        Token(self.next)
    }

    fn send(&mut self, operation: Operation) -> Token {
        let unused_id = Some(ProducerId(self.next as i64));
        self.request(Request::Change { id: ID.into(), operation, unused_id })
    }

    fn response(&mut self, token: Token) -> Option<Result<Response, ResponseError>> {
        self.replies.extend(self.pipeline.take_replies());
        self.replies.remove(&token)
    }

    fn outcome(&mut self, token: Token) -> Option<Outcome> {
        Some(match self.response(token)? {
            Ok(Response::Producer(producer)) => Ok(producer),
            Ok(Response::Rejected(error)) | Err(error) => Err(error),
            other => panic!("{other:?}"),
        })
    }

    fn call(&mut self, operation: Operation) -> Outcome {
        let token = self.send(operation);
        self.commit();
        self.outcome(token).expect("the request waits")
    }

    fn commit(&mut self) {
        while let Some((records, _)) = self.pipeline.take_batch() {
            self.log.extend_from_slice(records);
            self.pipeline.committed(self.now);
        }
    }

    fn reject(&mut self) {
        if self.pipeline.take_batch().is_some() {
            self.pipeline.shard_mut().set_clock_trusted(self.is_clock_trusted);
            self.pipeline.failed(AppendError::NotEnoughReplicas, self.now);
        }
    }

    fn markers(&mut self) -> Option<WriteMarkers> {
        self.pipeline.shard_mut().poll_effect()
    }

    fn write_markers(&mut self) -> WriteMarkers {
        let markers = self.markers().expect("no markers are due");
        self.request(Request::MarkersWritten(markers.id.clone()));
        self.commit();
        markers
    }

    fn advance(&mut self, time: Duration) {
        self.now.monotonic += time;
        self.now.wall_ms += time.as_millis() as i64;
        while self.pipeline.next_deadline().is_some_and(|at| at <= self.now.monotonic) {
            self.pipeline.shard_mut().set_clock_trusted(self.is_clock_trusted);
            self.pipeline.expire(self.now);
        }
    }

    fn fail_over(&mut self) {
        self.epoch += 1;
        let loaded = load(&self.log, self.epoch, self.now, &self.budgets, self.is_clock_trusted);
        let former = std::mem::replace(&mut self.pipeline, loaded);
        self.replies.extend(former.unload(ResponseError::NotCoordinator));
        self.advance(Duration::ZERO);
    }

    fn entry(&self) -> Entry {
        Entry::clone(&self.pipeline.shard().checkpoint()[ID])
    }

    #[track_caller]
    fn assert_rejected(&mut self, operation: Operation, error: ResponseError) {
        let records = self.log.len();
        assert_eq!(self.call(operation), Err(error));
        assert_eq!(self.log.len(), records, "a rejected request wrote a record");
    }
}
