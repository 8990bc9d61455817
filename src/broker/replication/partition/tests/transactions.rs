//! Guarded appends and markers on a leader, in virtual time.

use std::{sync::Arc, time::Duration};

use futures::FutureExt as _;
use ottla_core::{
    base::{Blocking, NodeId, Offset, ProducerEpoch, ProducerId},
    config::TopicConfig,
    protocol::batch::{Attributes, BatchBuilder, BatchOptions, Marker, NewRecord, Producer},
};
use ottla_log::SimDir;
use tokio::time;

use crate::partition::{
    Acks, AppendError, Assignment, Carrier, Isolation, Partition, TxnGuard,
    TxnProtocol::{self, Explicit, Implicit},
};
use crate::{
    FetchWait,
    rejections::IN_FLIGHT_MS,
    tests::{NODE, NOW_MS, registration, replica},
};

const PRODUCER: ProducerId = ProducerId(5);

struct Leader(Arc<Partition>);

impl Leader {
    fn new() -> Self {
        let leader = Self(replica(&SimDir::new(), TopicConfig::default(), Blocking::inline()));
        leader.lead(0, &[NODE]);
        leader
    }

    fn lead(&self, epoch: i32, isr: &[NodeId]) {
        self.0.assign(
            Assignment::Lead(registration(epoch, isr), Vec::new()),
            self.0.state().config(),
        );
    }

    fn guard(&self, epoch: i16, base_sequence: i32, protocol: TxnProtocol) -> TxnGuard {
        let producer = Producer { id: PRODUCER, epoch: ProducerEpoch(epoch), base_sequence };
        let attributes = Attributes::default().with_transactional(true);
        let mut batch =
            BatchBuilder::new(BatchOptions { producer, attributes, ..BatchOptions::default() });
        batch.push(&NewRecord { timestamp_ms: NOW_MS, ..NewRecord::default() });
        self.0.guard_transaction(batch.build().unwrap(), protocol).unwrap()
    }

    async fn append(&self, guard: TxnGuard) -> Result<i64, AppendError> {
        let outcome = self.0.append_guarded(guard, Carrier::default(), Acks::All).await.unwrap();
        outcome.map(|appended| appended.base_offset.0)
    }

    async fn end(&self, marker: Marker) -> Result<(), AppendError> {
        self.0.append_marker(marker).await.unwrap().map(drop)
    }

    fn stable(&self) -> i64 {
        self.0.visible_end(Isolation::ReadCommitted).unwrap().0
    }
}

const fn abort(epoch: i16, transaction_version: i8) -> Marker {
    Marker {
        producer_id: PRODUCER,
        producer_epoch: ProducerEpoch(epoch),
        committed: false,
        coordinator_epoch: 1,
        transaction_version,
    }
}

fn is_fenced<T>(outcome: &Result<T, AppendError>) -> bool {
    matches!(outcome, Err(AppendError::Log(ottla_log::AppendError::InvalidProducerEpoch { .. })))
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_not_appended_after_its_transactions_marker() {
    let leader = Leader::new();
    let first = leader.guard(0, 0, Explicit);
    assert!(first.needs_coordinator());
    leader.end(abort(0, 0)).await.unwrap();
    assert!(matches!(leader.append(first).await, Err(AppendError::TransactionEnded)));

    assert_eq!(leader.append(leader.guard(0, 0, Explicit)).await.unwrap(), 1);
    let (retry, second) = (leader.guard(0, 0, Explicit), leader.guard(0, 1, Explicit));
    assert!(!second.needs_coordinator());
    leader.end(abort(0, 0)).await.unwrap();
    assert!(matches!(leader.append(second).await, Err(AppendError::TransactionEnded)));
    assert_eq!(leader.append(retry).await.unwrap(), 1);

    let zombie = leader.guard(1, 0, Implicit);
    leader.end(abort(2, 2)).await.unwrap();
    assert!(is_fenced(&leader.append(zombie).await));
    assert_eq!(leader.stable(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_guard_ends_with_its_leader_epoch() {
    let leader = Leader::new();
    let guard = leader.guard(0, 0, Implicit);
    leader.lead(1, &[NODE]);
    assert!(matches!(leader.append(guard).await, Err(AppendError::NotLeader)));
}

#[tokio::test(start_paused = true)]
async fn the_previous_transactions_marker_does_not_affect_the_next_one() {
    let leader = Leader::new();
    leader.append(leader.guard(0, 0, Implicit)).await.unwrap();
    let next = leader.guard(1, 0, Implicit);
    assert!(next.needs_coordinator());
    for _ in 0..2 {
        leader.end(abort(1, 2)).await.unwrap();
    }
    assert_eq!(leader.append(next).await.unwrap(), 3);
    assert!(is_fenced(&leader.end(abort(1, 2)).await));
    let deposed = leader.end(Marker { coordinator_epoch: 0, ..abort(2, 2) }).await;
    let Err(AppendError::Log(error)) = deposed else { panic!("{deposed:?}") };
    assert!(matches!(error, ottla_log::AppendError::TransactionCoordinatorFenced { .. }));
    assert_eq!(leader.stable(), 3);
    leader.end(abort(2, 2)).await.unwrap();
    assert_eq!(leader.stable(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_marker_is_acknowledged_only_when_it_is_committed() {
    let leader = Leader::new();
    leader.append(leader.guard(0, 0, Implicit)).await.unwrap();
    leader.lead(1, &[NODE, NodeId(2)]);
    let _first = leader.0.append_marker(abort(1, 2));
    let mut retry = leader.0.append_marker(abort(1, 2));
    time::sleep(Duration::from_secs(1)).await;
    assert!(retry.try_recv().is_err());
    assert_eq!(leader.0.stable_end(), Offset(0));
    leader.lead(2, &[NODE]);
    retry.await.unwrap().unwrap();
    assert_eq!(leader.stable(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_producers_batches_stay_in_order() {
    let leader = Leader::new();
    let gap = leader.append(leader.guard(0, 1, Implicit)).await;
    assert!(matches!(
        gap,
        Err(AppendError::Log(ottla_log::AppendError::OutOfOrderSequence { .. }))
    ));

    leader.0.note_rejected(&[leader.guard(0, 0, Explicit).batch().bytes().clone()]);
    let second = leader.guard(0, 1, Explicit);
    time::sleep(Duration::from_millis(2 * IN_FLIGHT_MS)).await;
    assert!(matches!(leader.append(second).await, Err(AppendError::OutOfTurn)));
    for sequence in [0, 1] {
        let offset = leader.append(leader.guard(0, sequence, Explicit)).await.unwrap();
        assert_eq!(offset, i64::from(sequence));
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_transaction_is_reported_and_its_marker_wakes_fetches() {
    let leader = Leader::new();
    leader.append(leader.guard(0, 0, Implicit)).await.unwrap();
    time::sleep(Duration::from_secs(10)).await;
    assert!(
        leader.0.storage().has_late_transaction(9_000)
            && !leader.0.storage().has_late_transaction(11_000)
    );
    assert_eq!(leader.0.last_stable_offset_lag(), 1);

    let wait = FetchWait::missing(1 << 20);
    let _guard = leader.0.wait(Arc::clone(&wait));
    leader.end(abort(1, 2)).await.unwrap();
    assert!(wait.ready().now_or_never().is_some());
    assert!(!leader.0.storage().has_late_transaction(0));
    assert_eq!(leader.0.last_stable_offset_lag(), 0);
}
