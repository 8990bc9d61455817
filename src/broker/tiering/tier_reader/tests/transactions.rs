//! A mirror that truncates into its evicted records.

use ottla_core::{
    link::{MirrorPartition, Phase, Truncation},
    protocol::batch::Marker,
};
use ottla_log::{Append, ExportCursor, ExportRequest, LogDirectory, Origin, SimDir, StoredCopy};

use super::*;

fn marker(base: i64, producer: i64, committed: bool) -> Bytes {
    let marker = Marker {
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(0),
        committed,
        coordinator_epoch: 0,
        transaction_version: 0,
    };
    let mut bytes = marker.batch(1).to_vec();
    bytes[..8].copy_from_slice(&base.to_be_bytes());
    bytes[12..16].fill(0);
    bytes.into()
}

/// Truncates a log to `offset`, and returns its end and the first offsets of its open transactions.
/// Its chunks end at 2, 6 and 9. Producer 1 commits 0..4, and producer 2 commits 3..7.
async fn truncated(offset: i64, has_store: bool) -> (i64, Vec<i64>) {
    let (store, files) = (Store::new(1), SimDir::new());
    let mut tiered = Tiered::new(&store, 0);
    let (id, directory) = (tiered.manifest.place.id, LogDirectory::open(Arc::new(files)).unwrap());
    let log = directory.create("t", id.partition, id.topic, Arc::default(), 0).unwrap();
    let (origin, leader_epoch) = (Origin::Replication, LeaderEpoch(0));
    let how = Append { origin, leader_epoch, log_append_time_ms: None, now_ms: 0 };
    for batch in [
        transactional(0, 1),
        batch(1, 0, &[1], 10),
        batch(2, 0, &[1], 10),
        transactional(3, 2),
        marker(4, 1, true),
        batch(5, 0, &[1], 10),
        batch(6, 0, &[1], 10),
        marker(7, 2, true),
        batch(8, 0, &[1], 10),
    ] {
        log.append(&[batch], how).unwrap();
    }
    let end = log.log_end_offset();
    log.producers().high_watermark_moved(end);
    for offsets in [Offset(0)..Offset(2), Offset(2)..Offset(6), Offset(6)..end] {
        let request = ExportRequest {
            offsets,
            max_bytes: 1 << 20,
            is_copy: false,
            now_ms: 0,
            buffers: Default::default(),
        };
        let found = log.export(&request, &ExportCursor::default(), end).unwrap().unwrap();
        let trailer = Trailer {
            end_offset: found.offsets.end,
            aborted: found.aborted,
            producers: found.producers,
        };
        store.upload_with(&mut tiered.manifest, found.batches.into(), trailer).await;
    }
    log.evict(StoredCopy { end, last_epoch: leader_epoch, incarnation: 0 }, None, end, 0).unwrap();
    tiered.replica.evicted = log.evicted().offsets().unwrap();

    let truncation = Some(Truncation { offset: Offset(offset), epoch: LeaderEpoch(1) });
    let mirror = MirrorPartition { since_epoch: LeaderEpoch(0), phase: Phase::Copying, truncation };
    let at = log.evicted_truncation(&mirror).unwrap();
    let open = reader(&store).open_transactions(&tiered.replica, at, 0).await.unwrap();
    log.prepare_mirror_with(&mirror, has_store.then_some(open)).unwrap();
    let firsts = log.producers().active().into_iter().filter_map(|it| it.txn_first_offset);
    (log.log_end_offset().0, firsts.map(|first| first.0).collect())
}

#[tokio::test(start_paused = true)]
async fn a_truncation_into_evicted_records_reopens_their_transactions() {
    for (offset, open) in [(1, &[0][..]), (2, &[0]), (4, &[0, 3]), (5, &[3]), (6, &[3]), (8, &[])] {
        assert_eq!(truncated(offset, true).await, (offset, open.to_vec()));
    }
}

#[tokio::test(start_paused = true)]
async fn without_its_open_transactions_a_mirror_keeps_no_record() {
    assert_eq!(truncated(4, false).await, (0, Vec::new()));
}
