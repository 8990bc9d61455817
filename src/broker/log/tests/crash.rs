//! Seeded crashes: what was flushed is there, in order, once, in its leader epoch; the producers' state is
//! a replay, and a retry is not appended again.

use ottla_core::protocol::batch::Header;
use ottla_limits::budget::Account;
use proptest::prelude::*;

use super::{
    producer_budget::{DAY_MS, apply_pressure, is_admitted},
    *,
};

#[derive(Debug, Clone)]
enum Step {
    Append {
        records: usize,
        size: usize,
        producer: Option<i64>,
        looks_expired: bool,
    },
    Elect,
    Flush,
    /// A flush of a busy follower. With a seed, the power fails between its write and its sync.
    FlushBuffered {
        seed: Option<u64>,
    },
    Commit,
    Checkpoint,
    CheckpointEpochs,
    Truncate {
        back: i64,
    },
    Crash {
        seed: u64,
    },
    Kill,
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (1..5usize, 1..900usize, prop::option::of(0..3i64), any::<bool>())
            .prop_map(|(records, size, producer, looks_expired)| {
                Step::Append { records, size, producer, looks_expired }
            }),
        2 => Just(Step::Elect),
        1 => Just(Step::Flush),
        4 => prop::option::weighted(0.3, any::<u64>()).prop_map(|seed| Step::FlushBuffered { seed }),
        5 => Just(Step::Commit),
        1 => Just(Step::Checkpoint),
        1 => Just(Step::CheckpointEpochs),
        1 => (1..20i64).prop_map(|back| Step::Truncate { back }),
        2 => any::<u64>().prop_map(|seed| Step::Crash { seed }),
        1 => Just(Step::Kill),
        1 => Just(Step::Restart),
    ]
}

/// What the log should hold.
#[derive(Default)]
struct Model {
    records: Vec<Vec<u8>>,
    /// In which leader epoch each was written, and the next one is.
    epochs: Vec<LeaderEpoch>,
    epoch: i32,
    /// Ends of batches: a cut falls on one of these.
    ends: Vec<usize>,
    /// The batches that have a producer, as it sent them, with their ends.
    sent: Vec<(Header, usize)>,
    flushed: usize,
    written: u8,
}

impl Model {
    /// The batches of a producer, newest first.
    fn sent_by(&self, id: i64) -> impl Iterator<Item = &Header> {
        self.sent.iter().rev().map(|(header, _)| header).filter(move |it| it.producer_id.0 == id)
    }
}

struct World {
    dir: SimDir,
    directory: Option<LogDirectory>,
    /// Set if the node is short of memory, so that a replay skips producers.
    pressure: Option<Account>,
    log: Arc<Log>,
    model: Model,
}

impl World {
    fn new(has_pressure: bool) -> Self {
        let dir = SimDir::new();
        let directory = directory(&dir);
        let pressure = has_pressure.then(|| apply_pressure(&directory));
        let log = create(&directory, small());
        Self { dir, directory: Some(directory), pressure, log, model: Model::default() }
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Append { records, size, producer, looks_expired } => {
                self.append(*records, *size, *producer, *looks_expired);
            }
            Step::Elect => {
                self.model.epoch += 1;
                self.log.epochs().assign(LeaderEpoch(self.model.epoch));
            }
            Step::CheckpointEpochs => self.log.checkpoint_epochs().unwrap(),
            Step::Flush => {
                let end = self.log.flush().unwrap();
                assert_eq!(end, self.log.log_end_offset());
                self.model.flushed = self.model.records.len();
            }
            Step::FlushBuffered { seed } => self.flush_buffered(*seed),
            Step::Commit => {
                commit_and_buffer(self.directory.as_ref().unwrap(), &self.log).unwrap();
                self.model.flushed = self.model.records.len();
            }
            Step::Checkpoint => self.directory.as_ref().unwrap().checkpoint().unwrap(),
            Step::Truncate { back } => {
                let to = self.log.log_end_offset().plus(-back).max(Offset::ZERO);
                self.log.truncate_to(to).unwrap();
                self.cut_model();
                self.model.flushed = self.model.flushed.min(self.model.records.len());
            }
            Step::Crash { seed } => {
                self.directory = None;
                self.dir.crash(*seed);
                self.reopen();
            }
            Step::Kill => {
                let was_buffering = self.directory.take().unwrap().buffering().is_on();
                self.dir.kill();
                let before = self.model.records.len();
                self.reopen();
                let is_whole = self.model.records.len() == before;
                assert!(is_whole || was_buffering, "a killed process lost records");
            }
            Step::Restart => {
                self.directory.as_ref().unwrap().close().unwrap();
                self.model.flushed = self.model.records.len();
                self.directory = None;
                self.reopen();
            }
        }
    }

    fn flush_buffered(&mut self, crash_seed: Option<u64>) {
        let directory = self.directory.as_ref().unwrap();
        directory.enable_journal(32 << 10, 1).unwrap();
        directory.buffering().set_memory(u64::MAX);
        self.log.page_cache().set_unread(true);
        set_buffering(directory, &self.log, true).unwrap();
        let Some(seed) = crash_seed else { return self.step(&Step::Flush) };
        let path_contains = self.log.state.read().active().path(segment::Kind::Log);
        self.dir.inject(SimFault {
            operation: SimOperation::Sync,
            path_contains,
            after: 0,
            errno: 5,
        });
        drop(self.log.flush());
        self.step(&Step::Crash { seed });
    }

    fn append(&mut self, records: usize, size: usize, producer: Option<i64>, looks_expired: bool) {
        self.model.written = self.model.written.wrapping_add(1);
        let values = vec![vec![self.model.written; size]; records];
        let producer = producer.map(|id| (id, self.next_sequence(id)));
        let log_append_time_ms =
            (looks_expired && self.pressure.is_some()).then_some(NOW_MS - 2 * DAY_MS);
        let how =
            Append { leader_epoch: LeaderEpoch(self.model.epoch), log_append_time_ms, ..client() };
        let batch = batch(&values, producer);
        let header = Header::parse(&batch).unwrap();
        let appended = self.log.append(&[batch], how).unwrap();
        assert_eq!(appended.first_offset.0, self.model.records.len() as i64);
        self.model.records.extend(values);
        self.model.epochs.resize(self.model.records.len(), how.leader_epoch);
        self.model.ends.push(self.model.records.len());
        self.model.sent.extend(producer.map(|_| (header, self.model.records.len())));
    }

    fn next_sequence(&self, id: i64) -> i32 {
        self.model.sent_by(id).next().map_or(0, |header| header.last_sequence() + 1)
    }

    fn reopen(&mut self) {
        let offline = offline::inspect(Arc::new(self.dir.clone()), Some("t-0")).unwrap();
        assert!(offline.problems.is_empty(), "{offline:?}");
        let directory = directory(&self.dir);
        self.pressure = self.pressure.take().map(|_| apply_pressure(&directory));
        self.log = match directory.found().first().cloned() {
            Some(name) => directory.load(&name, small(), NOW_MS).unwrap().0,
            None => create(&directory, small()),
        };
        // As a node does once it knows the partition: gives back the id that a crash may take.
        create(&directory, small());
        assert_undamaged(&directory);
        self.directory = Some(directory);
        self.cut_model();
        // What is there now was either flushed or survived; a later crash may still take the rest.
    }

    /// The log may be shorter than the model, at a batch's end; the model follows.
    fn cut_model(&mut self) {
        let end = self.log.log_end_offset().0 as usize;
        assert!(end <= self.model.records.len(), "the log invented records");
        let whole = end == 0 || self.model.ends.contains(&end);
        assert!(whole, "the log was cut within a batch");
        self.model.records.truncate(end);
        self.model.epochs.truncate(end);
        self.model.ends.retain(|at| *at <= end);
        self.model.sent.retain(|(_, at)| *at <= end);
    }

    fn check(&self) {
        assert!(self.model.records.len() >= self.model.flushed, "flushed records are lost");
        let expected: Vec<_> = self
            .model
            .records
            .iter()
            .enumerate()
            .map(|(at, value)| (Offset(at as i64), value.clone()))
            .collect();
        let found = read_all(&self.log);
        let offsets = |records: &[(Offset, Vec<u8>)]| -> Vec<(i64, u8, usize)> {
            records.iter().map(|(at, value)| (at.0, value[0], value.len())).collect()
        };
        assert_eq!(offsets(&found), offsets(&expected));
        assert!(found == expected, "bytes of a record changed");
        for (at, epoch) in (0..).zip(&self.model.epochs) {
            assert_eq!(self.log.state.read().epochs.of(Offset(at)), Some(*epoch), "at {at}");
        }
        let may_skip = self.pressure.is_some();
        for retry in (0..3).flat_map(|id| self.model.sent_by(id).take(5)) {
            let is_known = self.log.state.read().producers.duplicate_of(retry).is_some();
            let is_rejected = || may_skip && !is_admitted(&self.log, "alice", retry);
            assert!(is_known || is_rejected(), "the retry of {retry:?} is not detected");
        }
        // A snapshot does not keep the old timestamps that are written under pressure.
        if self.pressure.is_none() {
            let before = self.log.producers().active();
            assert_eq!(replayed(&self.log).active(), before, "the producers are not a replay");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn what_was_flushed_survives_every_crash(
        steps in prop::collection::vec(step(), 1..60),
        has_pressure in any::<bool>(),
    ) {
        let mut world = World::new(has_pressure);
        for step in &steps {
            world.step(step);
            if !matches!(step, Step::Append { .. }) {
                world.check();
            }
        }
        world.check();
    }
}
