//! A log with a damaged range: patches, accepted losses, truncation and retention.

use super::{
    damage::{Case, END, Replica, Stop, file, interrupt_everywhere},
    *,
};

/// A replica that starts with a flipped bit in the batch at `offset`.
fn flipped_at(offset: i64) -> Replica {
    let replica = Replica::filled();
    let (path, bytes) = replica.place(offset);
    replica.restart(Stop::Kill, |dir| dir.corrupt(&path, bytes.end - 3, 1))
}

fn begin(replica: &Replica) -> Patch {
    Patch::begin(&replica.log, replica.damaged().remove(0), NOW_MS).unwrap()
}

fn accept_loss(replica: &Replica) -> Vec<i64> {
    let mut patch = begin(replica);
    let lost = patch.salvage(patch.missing()).unwrap();
    patch.commit().unwrap();
    lost.into_iter().flat_map(|lost| lost.start.0..lost.end.0).collect()
}

/// The offsets of the records that a `read_committed` consumer gets.
fn committed(log: &Log) -> Vec<i64> {
    assert_eq!(log.producers().first_unstable_offset(END), None, "a transaction is still open");
    let aborted = log.aborted_transactions(Offset(0), END).unwrap();
    let is_aborted = |at| aborted.iter().any(|it| (it.first_offset..it.last_offset).contains(&at));
    let records =
        read_all(log).into_iter().filter(|(at, value)| value.len() == 300 && !is_aborted(*at));
    records.map(|(at, _)| at.0).collect()
}

#[test]
fn an_interrupted_patch_leaves_the_damage_or_the_repair() {
    let peer = Replica::peer();
    for offset in [20, 67] {
        let backup = flipped_at(offset).stop(Stop::Clean).backup();
        let patch = |replica: &Replica| {
            let mut patch = Patch::begin(&replica.log, replica.damaged().remove(0), NOW_MS)?;
            patch.append(&peer.batches(patch.missing()))?;
            patch.commit()
        };
        interrupt_everywhere(
            &backup,
            |replica| patch(replica).is_ok(),
            |replica| {
                assert_eq!((replica.log.log_end_offset(), replica.log.lost_tail()), (END, None));
                assert!(replica.heal(&peer) <= 1);
            },
        );
    }
}

#[test]
fn the_batches_between_two_bad_ones_are_offered_and_served() {
    let replica = Replica::filled();
    let (between, all) = (Offset(3)..Offset(8), Offset(0)..END);
    let expected = replica.batches(between.clone());
    for (path, bytes) in [2, 8].map(|at| replica.place(at)) {
        replica.dir.corrupt(&path, bytes.end - 3, 1);
    }
    replica.batch(2).unwrap_err();
    let surveys = Surveys::default();
    let source = RepairSource { log: &replica.log, surveys: &surveys, now_ms: NOW_MS };
    assert_eq!(source.missing(&all).unwrap(), [Offset(2)..Offset(3), Offset(8)..Offset(9)]);
    let read = source.read(between.start..END, 1 << 20).unwrap();
    assert_eq!(read, (Bytes::from(expected.concat()), between.end));
    drop(begin(&replica));
    assert_eq!(replica.batches(between), expected);
}

#[test]
fn a_patch_rejects_wrong_batches_while_appends_continue() {
    let (replica, peer) = (flipped_at(18), Replica::peer());
    replica.log.disk.raise_cleaner_point("t-0", Offset(50)).unwrap();
    let (range, mut patch) = (replica.damaged().remove(0), begin(&replica));
    assert!(matches!(Patch::begin(&replica.log, range.clone(), NOW_MS), Err(PatchError::Busy)));
    let right = peer.batch(18).unwrap();
    let changed = |byte: usize, mask: u8| {
        let mut bytes = right.to_vec();
        bytes[byte] ^= mask;
        vec![Bytes::from(bytes)]
    };
    let twice = vec![right.clone(); 2];
    for wrong in [changed(15, 1), changed(15, 2), changed(99, 1), vec![right.slice(..99)], twice] {
        assert!(matches!(patch.append(&wrong), Err(PatchError::Invalid(_))));
    }
    [&replica, &peer].iter().for_each(|it| it.fill(END.0..90));
    patch.append(&peer.batches(Offset(0)..END)).unwrap();
    patch.commit().unwrap();
    replica.assert_equals(&peer);
    assert_eq!(replica.directory.cleaner_point("t-0"), Some(range.start));
    assert!(replica.directory.quarantined_bytes() > 0);
}

#[test]
fn without_a_copy_only_the_bad_batch_fails() {
    let peer = Replica::peer();
    for bad in (10..26).chain([67]) {
        let (replica, _case) = (flipped_at(bad), Case(format!("offset {bad}")));
        drop(begin(&replica));
        for at in 0..END.0 {
            assert_eq!(replica.batch(at).ok(), peer.batch(at).ok().filter(|_| at != bad), "{at}");
            let aborted = |log: &Log| log.read_committed(Offset(at), END, 1, true).map(|it| it.1);
            if let Ok(found) = aborted(&replica.log) {
                assert_eq!(found, aborted(&peer.log).unwrap(), "{at}");
            }
        }
        assert_eq!(replica.heal(&peer), 1);
    }
}

#[test]
fn reads_of_a_damaged_segment_keep_their_limits_and_detect_further_damage() {
    let (replica, one) = (Replica::open(&SimDir::new()), [batch(&[vec![1; 20_000]], None)]);
    let (log, path, size) = (&replica.log, file(Offset(0), ".log"), one[0].len());
    log.set_config(Arc::default());
    for _ in 0..30 {
        log.append(&one, client()).unwrap();
    }
    log.flush().unwrap();
    replica.dir.corrupt(&path, 20 * size + 99, 1);
    replica.batch(20).unwrap_err();
    drop(begin(&replica));
    let read = |from: i64, end: i64, batches: usize| {
        let slice = log.read(Offset(from), Offset(end), (batches * size) as u32, false).unwrap();
        slice.map(|it| (it.position as usize / size, it.len_bytes as usize / size, it.is_cut))
    };
    assert_eq!(read(5, 30, 99), Some((5, 15, true)));
    assert_eq!(read(4, 30, 6), Some((4, 6, true)));
    assert_eq!(read(5, 7, 99), Some((5, 2, false)));
    assert_eq!(read(21, 30, 99), Some((21, 9, false)));
    assert_eq!(read(5, 30, 0), None);
    // A base offset, a leader epoch and a record.
    for (at, byte) in [(2, 7), (10, 15), (29, 99)] {
        replica.dir.corrupt(&path, at * size + byte, 1);
        replica.batch(at as i64).unwrap_err();
    }
    replica.batch(19).unwrap();
}

#[test]
fn a_patch_does_not_fill_the_disk() {
    let replica = flipped_at(18);
    replica.dir.set_capacity(Some(100 << 10));
    assert!(matches!(begin(&replica).commit(), Err(PatchError::NoSpace { .. })));
    assert!(replica.directory.failure().is_none());
}

#[test]
fn a_damaged_active_segment_is_rolled_by_the_next_append() {
    let (replica, peer) = (Replica::filled(), Replica::peer());
    let (active, disk) = (Arc::clone(replica.log.state.read().active()), &replica.log.disk);
    replica.dir.remove(&file(active.base, ".log"));
    disk.forget(active.id);
    active.file(disk, segment::Kind::Log).unwrap_err();
    [&replica, &peer].iter().for_each(|it| it.fill(END.0..72));
    assert_eq!(replica.damaged().pop(), Some(active.base..END));
    replica.restart(Stop::Kill, |_| {}).heal(&peer);
}

#[test]
fn unknown_producer_state_fails_what_depends_on_it_until_the_patch() {
    let replica = flipped_at(67).restart(Stop::Clean, |_| {});
    let (log, how) = (&replica.log, Append { leader_epoch: LeaderEpoch(4), ..client() });
    let (peer, start) = (Replica::peer(), replica.damaged()[0].start);
    let retry = [peer.batch(68).unwrap()];
    assert!(matches!(log.append(&retry, how), Err(AppendError::Log(LogError::Corrupt { .. }))));
    assert!(log.producers().first_unstable_offset(END).is_some_and(|first| first <= start));
    for log in [log, &peer.log] {
        log.append(&[batch(&[vec![1]], None)], how).unwrap();
    }
    replica.heal(&peer);
    assert!(log.append(&retry, how).unwrap().duplicate);
}

#[test]
fn a_truncation_keeps_the_damaged_offsets_below_it_and_cancels_the_patch() {
    let (peer, range) = (Replica::peer(), flipped_at(18).damaged().remove(0));
    for to in [range.start.plus(-1), range.start, Offset(16), Offset(21)] {
        for stop in [None, Some(Stop::Kill), Some(Stop::Clean)] {
            let (mut replica, _case) = (flipped_at(18), Case(format!("{to} {stop:?}")));
            let mut patch = begin(&replica);
            patch.append(&peer.batches(patch.missing())).unwrap();
            replica.log.truncate_to(to).unwrap();
            assert!(matches!(patch.commit(), Err(PatchError::Outdated)));
            if let Some(stop) = stop {
                replica = replica.restart(stop, |_| {});
            }
            assert_eq!((replica.log.log_end_offset(), replica.log.lost_tail()), (to, None));
            assert_eq!(replica.heal(&peer), usize::from(to > Offset(18)));
        }
    }
}

#[test]
fn retention_removes_a_damaged_range_only_when_it_expires() {
    for offset in [3, 67] {
        let (replica, retention_ms) = (flipped_at(offset), small().retention_ms);
        assert_eq!(replica.log.apply_retention(NOW_MS + retention_ms, END).unwrap(), 0);
        replica.log.apply_retention(NOW_MS + 2 * retention_ms, END).unwrap();
        assert_eq!(replica.log.log_start_offset(), END);
        replica.fill(END.0..72);
        assert_undamaged(&replica.restart(Stop::Kill, |_| {}).directory);
    }
}

#[test]
fn accepting_the_loss_of_one_batch_changes_no_other_record_or_known_outcome() {
    let all = committed(&Replica::peer().log);
    for offset in (0..30).chain(60..END.0 - 1) {
        let (replica, _case) = (flipped_at(offset), Case(format!("offset {offset}")));
        assert_eq!(accept_loss(&replica), [offset]);
        let expected: Vec<_> = all.iter().copied().filter(|at| *at != offset).collect();
        assert_eq!(committed(&replica.log), expected);
        let replica = replica.restart(Stop::Kill, |_| {});
        assert_eq!((replica.damaged(), committed(&replica.log)), (Vec::new(), expected));
    }
}

#[test]
fn accepting_the_loss_of_a_segment_and_its_index_exposes_no_aborted_record() {
    let all = committed(&Replica::peer().log);
    for bases in Replica::filled().bases().windows(2) {
        let replica = Replica::filled().restart(Stop::Clean, |dir| {
            dir.remove(&file(bases[0], ".log"));
            dir.remove_file(&file(bases[0], ".txnindex")).unwrap();
        });
        assert_eq!(accept_loss(&replica), Vec::from_iter(bases[0].0..bases[1].0));
        let (found, affected) = (committed(&replica.log), bases[0].0 / 7 * 7..bases[1].0);
        assert!(found.iter().all(|at| all.contains(at)), "{bases:?}");
        assert!(all.iter().all(|at| affected.contains(at) || found.contains(at)), "{bases:?}");
    }
}

#[test]
fn a_damaged_marker_below_the_log_start_leaves_no_transaction_open() {
    let replica = Replica::filled();
    for epoch in [4, 5, 5] {
        let how = Append { leader_epoch: LeaderEpoch(epoch), ..client() };
        replica.log.append(&[batch(&[vec![1]], None)], how).unwrap();
    }
    replica.log.flush().unwrap();
    let ((path, bytes), end) = (replica.place(END.0 - 1), END.plus(3));
    let replica = replica.restart(Stop::Kill, |dir| dir.corrupt(&path, bytes.end - 3, 1));
    replica.log.delete_records(END.plus(2), end).unwrap();
    begin(&replica).commit().unwrap();
    assert_eq!(replica.log.producers().first_unstable_offset(end), None);
    let replica = replica.restart(Stop::Kill, |_| {});
    assert_eq!(
        (replica.damaged(), replica.log.producers().first_unstable_offset(end)),
        (Vec::new(), None)
    );
    replica.batch(END.0 + 2).unwrap();
}

#[test]
fn discarded_records_stay_in_files() {
    let replica = Replica::filled();
    let removed = replica.batches(Offset(30)..END).concat();
    let discarded = || {
        replica.log.discard_from(Offset(30)).unwrap();
        let names = replica.dir.list("t-0").unwrap().into_iter().map(|entry| entry.name);
        let names = names.filter(|name| name.ends_with(".discarded"));
        Vec::from_iter(
            names.flat_map(|name| dir::read_all(&replica.dir, &format!("t-0/{name}")).unwrap()),
        )
    };
    assert!(discarded() == removed);
    replica.fill(30..END.0);
    assert_eq!(discarded().len(), 2 * removed.len(), "an earlier file was overwritten");
}

#[test]
fn a_move_keeps_a_lost_tail_and_waits_for_a_repair() {
    let (replica, target) = (flipped_at(18), SimDir::new());
    let (to, lost) = (directory(&target), LostTail::new(Offset(99), true));
    let future = to.begin_future(&replica.log, small(), NOW_MS).unwrap();
    let copied = copy(&replica.log, &future, 1 << 20, NOW_MS);
    assert!(matches!(copied, Err(CopyError::Log(LogError::Corrupt { .. }))));
    replica.heal(&Replica::peer());
    replica.log.mark_lost_tail(lost).unwrap();
    swap((&replica.log, &replica.directory), (&future, &to), NOW_MS, |_| {}).unwrap();
    target.crash(1);
    assert_eq!(Replica::open(&target).log.lost_tail(), Some(lost));
}

#[test]
fn aborted_records_that_a_patch_brings_back_stay_hidden() {
    let (replica, peer) = (Replica::open(&SimDir::new()), Replica::peer());
    let how = Append { origin: Origin::Replication, ..client() };
    // As from a leader that has compacted the first transaction, whose marker is at offset 6.
    let (base_offset, leader_epoch) = (Offset(5), LeaderEpoch(1));
    let empty =
        build(BatchOptions { base_offset, leader_epoch, ..BatchOptions::default() }, &[], 0);
    replica.log.append(&[empty], how).unwrap();
    replica.log.appender().roll(Offset(6), NOW_MS).unwrap();
    replica.log.append(&peer.batches(Offset(6)..END), how).unwrap();
    let replica = replica.restart(Stop::Clean, |dir| dir.remove(&file(Offset(0), ".log")));
    assert_eq!(replica.heal(&peer), 6);
    replica.restart(Stop::Kill, |_| {}).assert_equals(&peer);
}

#[test]
fn a_lost_tail_outlasts_the_manifest() {
    let replica = Replica::filled();
    replica.log.mark_lost_tail(LostTail::new(Offset(99), true)).unwrap();
    let replica = replica.restart(Stop::Kill, |dir| dir.remove("t-0/ottla-manifest"));
    assert_eq!(replica.log.lost_tail(), Some(LostTail::new(END, false)));
}
