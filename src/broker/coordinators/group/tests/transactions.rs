//! Transactional offsets, over a log that keeps producers and markers.

use std::collections::VecDeque;

use kafka_protocol::messages::{OffsetDeleteRequest, offset_delete_request::*};
use ottla_core::{
    base::{ProducerEpoch, ProducerId},
    protocol::batch::Marker,
};
use rand::RngExt;

use super::*;
use crate::group::{
    Ticket, TransactionalCommit,
    state::{Change, State},
};

const NOW: Now = Now { monotonic: Duration::ZERO, wall_ms: START_MS };
const UNSTABLE: Result<i64, ResponseError> = Err(ResponseError::UnstableOffsetCommit);

#[derive(Debug, Clone)]
enum Entry {
    Record(Record, Source),
    Marker(Marker),
}

fn load(log: &[Entry]) -> GroupShard {
    let mut shard = GroupShard::new(Arc::default(), StdRng::seed_from_u64(0));
    for entry in log {
        match entry {
            Entry::Record(record, source) => shard.replay(record, *source).unwrap(),
            Entry::Marker(of) => shard.replay_end_transaction(of.producer_id, of.committed),
        }
    }
    shard
}

pub(super) fn marker(producer: i64, epoch: i16, committed: bool) -> Marker {
    Marker {
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(epoch),
        committed,
        coordinator_epoch: 0,
        transaction_version: 2,
    }
}

pub(super) fn commit_in(
    plain: Request,
    producer: i64,
    epoch: i16,
    ticket: Option<Ticket>,
) -> Request {
    let Request::CommitOffsets { request, .. } = plain else { panic!("{plain:?}") };
    Request::CommitInTransaction(TransactionalCommit {
        request: Arc::new(request),
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(epoch),
        ticket,
    })
}

fn plain(offset: i64) -> Request {
    Sim::commit_request(GROUP, "", -1, "t", offset)
}

fn fetch_stable() -> Request {
    let topic = OffsetFetchRequestTopics::default()
        .with_name(s("t").into())
        .with_partition_indexes(vec![0]);
    let group = OffsetFetchRequestGroup::default().with_group_id(s(GROUP).into());
    Request::FetchOffsets { group: group.with_topics(Some(vec![topic])), require_stable: true }
}

fn delete_offset(group: &str, topic: &str) -> Request {
    let topic = OffsetDeleteRequestTopic::default()
        .with_name(s(topic).into())
        .with_partitions(vec![OffsetDeleteRequestPartition::default()]);
    let request = OffsetDeleteRequest::default().with_group_id(s(group).into());
    Request::DeleteOffsets(request.with_topics(vec![topic]))
}

struct Node {
    pipeline: Pipeline<GroupShard>,
    log: Vec<Entry>,
    /// The markers that the shard has accepted and the log does not have yet.
    markers: VecDeque<Marker>,
}

impl Node {
    fn new(log: Vec<Entry>) -> Self {
        Self {
            pipeline: Pipeline::new(load(&log), 1 << 20, 1 << 20, NOW),
            log,
            markers: VecDeque::new(),
        }
    }

    /// Returns the response if it does not wait for the log.
    fn send(&mut self, request: Request) -> Option<Result<Response, Failure>> {
        let marker =
            if let Request::EndTransaction(marker) = request { Some(marker) } else { None };
        self.pipeline.request(Token(0), request, NOW);
        let response = self.pipeline.take_replies().pop().map(|(_, response)| response);
        self.markers.extend(marker.filter(|_| response.is_none()));
        response
    }

    /// Commits up to `batches` batches and returns the responses that waited for them.
    fn flush(&mut self, batches: usize) -> Vec<Result<Response, Failure>> {
        for _ in 0..batches {
            let Some((records, source)) = self.pipeline.take_batch() else { break };
            if records.is_empty() {
                self.log.push(Entry::Marker(self.markers.pop_front().unwrap()));
            }
            self.log.extend(records.iter().map(|record| Entry::Record(record.clone(), source)));
            self.pipeline.committed(NOW);
        }
        self.pipeline.take_replies().into_iter().map(|(_, response)| response).collect()
    }

    fn roll_back(&mut self) {
        if self.pipeline.take_batch().is_some() {
            self.pipeline.failed(AppendError::NotEnoughReplicas, NOW);
            assert!(self.pipeline.take_replies().iter().all(|(_, response)| response.is_err()));
        }
        self.markers.clear();
    }

    fn call(&mut self, request: Request) -> Result<Response, Failure> {
        self.send(request).unwrap_or_else(|| self.flush(usize::MAX).pop().unwrap())
    }

    /// `None` if the transaction is already open.
    fn ticket(&mut self, producer: i64, epoch: i16) -> Option<Ticket> {
        let empty = Request::CommitOffsets { request: OffsetCommitRequest::default(), version: 9 };
        match self.send(commit_in(empty, producer, epoch, None)) {
            Some(Ok(Response::VerifyTransaction(ticket))) => Some(ticket),
            _ => None,
        }
    }

    fn commit(&mut self, producer: i64, epoch: i16, offset: i64) {
        let ticket = self.ticket(producer, epoch);
        let response = self.call(commit_in(plain(offset), producer, epoch, ticket));
        assert_eq!(commit_error(response), None);
    }

    fn end(&mut self, producer: i64, epoch: i16, committed: bool) {
        let request = Request::EndTransaction(marker(producer, epoch, committed));
        assert_eq!(self.call(request), Ok(Response::TransactionEnded));
    }

    fn stable_offset(&mut self) -> Result<i64, ResponseError> {
        let Ok(Response::FetchOffsets(response)) = self.call(fetch_stable()) else { panic!() };
        let partition = &response.topics[0].partitions[0];
        ResponseError::try_from_code(partition.error_code)
            .map_or(Ok(partition.committed_offset), Err)
    }

    fn has_group(&self) -> bool {
        self.pipeline.shard().groups.contains_key(GROUP)
    }

    fn expire_everything(&mut self) {
        let at = self.pipeline.next_deadline().unwrap();
        self.pipeline.expire(Now { monotonic: at, wall_ms: 2 * START_MS });
        self.flush(usize::MAX);
    }
}

fn commit_error(response: Result<Response, Failure>) -> Option<ResponseError> {
    match response {
        Ok(Response::CommitOffsets(response)) => {
            ResponseError::try_from_code(response.topics[0].partitions[0].error_code)
        }
        Ok(other) => panic!("{other:?}"),
        Err(error) => Some(error),
    }
}

#[test]
fn offsets_are_unstable_until_their_marker() {
    let mut node = Node::new(vec![]);
    node.commit(1, 0, 10);
    assert_eq!(node.ticket(1, 0), None, "an open transaction needs no verification");
    assert_eq!(node.stable_offset(), UNSTABLE);
    node.end(1, 1, true);
    assert_eq!(node.stable_offset(), Ok(10));
    node.commit(1, 1, 20);
    node.end(1, 2, false);
    assert_eq!(node.stable_offset(), Ok(10));
}

#[test]
fn a_stable_fetch_waits_for_the_records_that_change_its_response() {
    let mut node = Node::new(vec![]);
    node.call(plain(5)).unwrap();
    let ticket = node.ticket(1, 0);
    assert_eq!(node.send(commit_in(plain(10), 1, 0, ticket)), None);
    assert_eq!(node.stable_offset(), UNSTABLE);

    assert_eq!(node.send(Request::EndTransaction(marker(1, 1, true))), None);
    assert_eq!(node.send(fetch_stable()), None);
    node.roll_back();
    assert_eq!(node.stable_offset(), UNSTABLE);

    assert_eq!(node.send(Request::EndTransaction(marker(1, 1, true))), None);
    assert_eq!(node.stable_offset(), Ok(10));
    assert_eq!(node.send(Sim::commit_request("other", "", -1, "t", 1)), None);
    assert!(node.send(fetch_stable()).is_some(), "another group's commit must not delay it");
}

#[test]
fn a_ticket_is_void_after_the_transactions_marker_or_a_reload() {
    use ResponseError::*;
    let version_1 = |epoch| Marker { transaction_version: 1, ..marker(1, epoch, false) };
    let cases = [
        (vec![marker(1, 6, false)], Some(InvalidProducerEpoch)),
        (vec![version_1(5)], Some(CoordinatorLoadInProgress)),
        (vec![marker(2, 6, true); 4097], Some(CoordinatorLoadInProgress)),
        // The producer's previous transaction, and another producer's.
        (vec![marker(1, 5, true), marker(2, 6, true)], None),
    ];
    for (markers, error) in cases {
        let mut node = Node::new(vec![]);
        let ticket = node.ticket(1, 5);
        for marker in markers {
            node.call(Request::EndTransaction(marker)).unwrap();
        }
        assert_eq!(commit_error(node.call(commit_in(plain(10), 1, 5, ticket))), error);
        assert_eq!(node.stable_offset(), if error.is_some() { Ok(-1) } else { UNSTABLE });
    }
    let ticket = Node::new(vec![]).ticket(1, 5);
    let response = Node::new(vec![]).call(commit_in(plain(10), 1, 5, ticket));
    assert_eq!(response, Err(CoordinatorLoadInProgress));
}

#[test]
fn a_duplicate_marker_does_not_end_the_next_transaction() {
    let mut node = Node::new(vec![]);
    node.commit(1, 0, 10);
    let first = || Request::EndTransaction(marker(1, 1, true));
    assert_eq!((node.send(first()), node.send(first())), (None, None));
    assert_eq!(node.flush(usize::MAX), vec![Ok(Response::TransactionEnded); 2]);
    node.commit(1, 1, 20);

    let mut node = Node::new(node.log);
    assert_eq!(node.call(first()), Err(ResponseError::InvalidProducerEpoch));
    let zombie = commit_in(plain(30), 1, 0, None);
    assert_eq!(node.call(zombie), Err(ResponseError::InvalidProducerEpoch));
    node.end(1, 2, false);
    assert_eq!(node.stable_offset(), Ok(10));
}

#[test]
fn the_later_record_wins_in_any_order_of_markers() {
    let mut node = Node::new(vec![]);
    node.commit(1, 0, 10);
    node.commit(2, 0, 20);
    node.end(2, 1, true);
    node.end(1, 1, true);
    assert_eq!(node.stable_offset(), Ok(20));
    node.commit(1, 1, 30);
    node.call(plain(40)).unwrap();
    assert_eq!(node.stable_offset(), UNSTABLE);
    node.end(1, 2, true);
    assert_eq!(node.stable_offset(), Ok(40));
}

#[test]
fn pending_offsets_keep_their_group_and_an_abort_leaves_it_empty() {
    let mut node = Node::new(vec![]);
    node.commit(1, 0, 10);
    let mut node = Node::new(node.log);
    node.expire_everything();
    assert!(node.has_group());
    node.end(1, 1, false);
    let mut node = Node::new(node.log);
    assert!(node.has_group());
    node.expire_everything();
    assert!(!node.has_group());
}

#[test]
fn a_commit_marker_does_not_restore_deleted_offsets() {
    let deletions = [
        Request::Delete { groups: vec![s(GROUP).into()] },
        Request::TopicsDeleted(vec![s("t").into()]),
        delete_offset(GROUP, "t"),
    ];
    for deletion in deletions {
        let mut node = Node::new(vec![]);
        node.commit(1, 0, 10);
        let Ok(Response::Committed(offsets)) = node.call(Request::Committed) else { panic!() };
        assert_eq!((offsets.iter().count(), offsets.stale_topics()), (0, ["t"].into()));
        node.call(deletion).unwrap();
        assert_eq!(node.stable_offset(), Ok(-1));
        node.end(1, 1, true);
        assert_eq!(Node::new(node.log).stable_offset(), Ok(-1));
    }
}

#[test]
fn a_producer_is_fenced_by_the_groups_generation() {
    use ResponseError::*;
    let mut sim = Sim::new();
    let (members, generation) = sim.stable(1);
    let cases = [
        (GROUP, &*members[0], generation - 1, Some(IllegalGeneration)),
        (GROUP, "stranger", generation, Some(UnknownMemberId)),
        ("missing", &*members[0], generation, Some(GroupIdNotFound)),
        (GROUP, &*members[0], generation, None),
        // Versions 0 to 2 cannot name a member.
        (GROUP, "", -1, None),
    ];
    for (producer, (group, member, generation, error)) in (1..).zip(cases) {
        let plain = Sim::commit_request(group, member, generation, "t", 10);
        let first = sim.ask(commit_in(plain.clone(), producer, 0, None));
        let Response::VerifyTransaction(ticket) = first else { panic!("{first:?}") };
        let response = sim.ask(commit_in(plain, producer, 0, Some(ticket)));
        assert_eq!(commit_error(Ok(response)), error, "case {producer}");
    }
    assert_eq!(sim.fetch(GROUP, "t"), -1);
}

/// The last record of each key that is neither aborted nor pending, as compaction would keep it.
fn compacted(log: &[Entry]) -> State {
    let (mut outcomes, mut latest) = (BTreeMap::new(), BTreeMap::new());
    for entry in log.iter().rev() {
        match entry {
            Entry::Marker(marker) => {
                outcomes.insert(marker.producer_id, marker.committed);
            }
            Entry::Record(record, source) => {
                if source.transaction.is_none_or(|(id, _)| outcomes.get(&id) == Some(&true)) {
                    latest.entry(&record.key).or_insert(record);
                }
            }
        }
    }
    let mut state = State::default();
    for record in latest.values() {
        state.apply(&Change::decode(record).unwrap().unwrap());
    }
    state
}

#[test]
fn replay_and_compaction_give_the_live_state() {
    for seed in 0..30 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut node = Node::new(vec![]);
        let mut epochs = [0; 3];
        for offset in 0..100 {
            let group = [GROUP, "other"][rng.random_range(0..2)];
            let topic = ["t", "u"][rng.random_range(0..2)];
            let plain = Sim::commit_request(group, "", -1, topic, offset);
            let producer: u8 = rng.random_range(0..3);
            let (producer, epoch) = (i64::from(producer), &mut epochs[usize::from(producer)]);
            let request = match rng.random_range(0..16) {
                0..=6 => commit_in(plain, producer, *epoch, node.ticket(producer, *epoch)),
                7..=10 => {
                    *epoch += 1;
                    Request::EndTransaction(marker(producer, *epoch, rng.random_bool(0.7)))
                }
                11 | 12 => plain,
                13 => delete_offset(group, topic),
                14 => Request::Delete { groups: vec![s(group).into()] },
                _ => Request::TopicsDeleted(vec![s(topic).into()]),
            };
            node.send(request);
            node.flush(rng.random_range(0..4));
            match rng.random_range(0..20) {
                0 => node.roll_back(),
                1 => node = Node::new(node.log),
                _ => {}
            }
            let shard = node.pipeline.shard();
            assert_eq!(load(&node.log).decided, shard.committed, "seed {seed}");
            assert_eq!(compacted(&node.log).offsets, shard.committed.offsets, "seed {seed}");
            for id in [GROUP, "other"] {
                assert_eq!(shard.groups.contains_key(id), shard.decided.names(id), "seed {seed}");
            }
        }
    }
}
