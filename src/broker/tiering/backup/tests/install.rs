//! From a source log through the bucket into a restored log.

use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{BufMut as _, Bytes};
use ottla_core::{
    base::{ProducerEpoch, ProducerId},
    protocol::batch::{
        self, Attributes, BatchBuilder, BatchOptions, Batches, Marker, NewRecord, Producer,
        RecordLimits,
    },
};
use ottla_log::{
    Append, ExportCursor, ExportRequest, Log, LogConfig, LogDirectory, Origin, SimDir,
};
use ottla_metadata::{OFFSETS_TOPIC, records::PartitionChangeRecord, restore::OnDamage};

use super::*;
use crate::{
    backup::{Installation, LatestEnds, Replica},
    bucket::Faults,
    tier::{ChunkBuilder, Dropped, Garbage, ObjectId, Trailer},
};

const NEWER_KEY: &str = "the key that encrypts after a rotation";

/// A log on a simulated disk.
struct Disk {
    files: SimDir,
    _directory: LogDirectory,
    log: Arc<Log>,
    /// How many more changes succeed.
    changes: AtomicU32,
}

impl Disk {
    fn new(topic: u128) -> Self {
        Self::open(SimDir::new(), topic)
    }

    fn open(files: SimDir, topic: u128) -> Self {
        let directory = LogDirectory::open(Arc::new(files.clone())).unwrap();
        for name in directory.found() {
            directory.load(&name, Arc::default(), 0).unwrap();
        }
        let log = directory.create("t", PartitionIndex(0), id(topic), Arc::default(), 0).unwrap();
        Self { files, _directory: directory, log, changes: AtomicU32::new(u32::MAX) }
    }

    fn after_power_cut(self, topic: u128, seed: u64) -> Self {
        let files = self.files.clone();
        files.crash(seed);
        drop(self);
        Self::open(files, topic)
    }

    fn append(&self, batch: Bytes) {
        let (origin, leader_epoch) = (Origin::Coordinator, LeaderEpoch(7));
        let how = Append { origin, leader_epoch, log_append_time_ms: None, now_ms: 0 };
        self.log.append(&[batch], how).unwrap();
        self.log.producers().high_watermark_moved(self.log.log_end_offset());
    }

    /// Appends one batch, in the transaction of `producer` if there is one.
    fn write(&self, producer: Option<i64>, records: &[(&[u8], &[u8])]) {
        let attributes = Attributes::default().with_transactional(producer.is_some());
        let producer = producer.map_or_else(Producer::default, |id| Producer {
            id: ProducerId(id),
            epoch: ProducerEpoch(0),
            base_sequence: -1,
        });
        let mut batch =
            BatchBuilder::new(BatchOptions { producer, attributes, ..Default::default() });
        for (key, value) in records {
            batch.push(&NewRecord {
                timestamp_ms: 1,
                key: Some(key),
                value: Some(value),
                headers: &[],
            });
        }
        self.append(batch.build().unwrap().bytes().clone());
    }

    fn end(&self, producer: i64, committed: bool) {
        let (producer_id, producer_epoch) = (ProducerId(producer), ProducerEpoch(0));
        let marker = Marker {
            producer_id,
            producer_epoch,
            committed,
            coordinator_epoch: 0,
            transaction_version: 0,
        };
        self.append(marker.batch(1));
    }

    /// Uploads a chunk up to each of `ends`.
    async fn upload(&self, bucket: &SimulatedBucket, manifest: &mut Manifest, ends: &[i64]) {
        for end in ends.iter().copied().map(Offset) {
            let (place, start, is_copy) = (manifest.place, manifest.end_offset, manifest.is_copy);
            let request = ExportRequest {
                offsets: start..end,
                max_bytes: 1 << 20,
                is_copy,
                now_ms: 0,
                buffers: Default::default(),
            };
            let exported =
                self.log.export(&request, &ExportCursor::default(), self.log.log_end_offset());
            let exported = exported.unwrap().unwrap();
            assert_eq!(exported.offsets.end, end);
            let mut builder = ChunkBuilder::new(place.id, start);
            builder.push(exported.batches).unwrap();
            if manifest.key_id != 0 {
                builder.encrypt(&keys(KEY).for_copies()[0]);
            }
            let object = ObjectId { writer: manifest.writer, random: end.0 as u64 };
            let trailer = Trailer {
                end_offset: end,
                aborted: exported.aborted,
                producers: exported.producers,
            };
            let sealed = builder.finish(object, trailer, 0).unwrap();
            put(bucket, &object.chunk_key(place), sealed.body.concat().into()).await;
            manifest.chunks.push(sealed.chunk);
            (manifest.end_offset, manifest.stable_offset, manifest.decided_offset) =
                (end, end, end);
        }
        manifest.epochs = self.log.epochs().all();
        store(bucket, manifest).await;
    }

    async fn install(
        &self,
        bucket: &SimulatedBucket,
        image: &MetadataImage,
        at: TopicPartition,
    ) -> Result<Vec<std::ops::Range<Offset>>, Error> {
        let keys = &keys(&format!("{NEWER_KEY},{KEY}"));
        let (ends, lost) = (&LatestEnds::default(), Vec::new());
        let mut installation =
            Installation { bucket, keys, ends, replica: self, image, at, now_ms: 5, lost };
        installation.run().await?;
        Ok(installation.lost.into_iter().map(|(offsets, _)| offsets).collect())
    }

    /// The local batches from the one with `from` on.
    fn batches(&self, mut from: Offset) -> Vec<batch::Batch> {
        let (mut batches, end) = (Vec::new(), self.log.log_end_offset());
        while let Some(slice) = self.log.read(from, end, 1 << 20, true).unwrap() {
            let mut bytes = vec![0; slice.len_bytes as usize];
            slice.read_at(0, &mut bytes).unwrap();
            batches.extend(Batches::parse_stored(bytes.into()).unwrap());
            from = batches.last().unwrap().last_offset().plus(1);
        }
        batches
    }

    fn records(&self, from: i64) -> Vec<batch::Record> {
        let records = |batch: &batch::Batch| batch.records(RecordLimits::default()).unwrap();
        self.batches(Offset(from)).iter().flat_map(records).map(Result::unwrap).collect()
    }

    /// The producer and outcome of each marker from `from` on.
    fn markers(&self, from: i64) -> Vec<(i64, bool)> {
        let outcome = |batch: &batch::Batch| {
            let record = batch.records(RecordLimits::default()).unwrap().next().unwrap().unwrap();
            (batch.producer_id().0, record.key.unwrap()[3] == 1)
        };
        self.batches(Offset(from)).iter().filter(|batch| batch.is_control()).map(outcome).collect()
    }
}

impl Replica for Disk {
    fn current_log(&self) -> Arc<Log> {
        Arc::clone(&self.log)
    }

    async fn change<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Arc<Log>) -> T + Send + 'static,
    ) -> Option<T> {
        let left = self.changes.load(Ordering::Relaxed).checked_sub(1)?;
        self.changes.store(left, Ordering::Relaxed);
        let outcome = job(&self.log);
        self.log.producers().high_watermark_moved(self.log.log_end_offset());
        Some(outcome)
    }
}

/// Two records, one each of producers 1 and 2, and another at offset 4. Producer 1 then commits, and
/// producer 2 aborts.
fn source() -> Disk {
    let source = Disk::new(1);
    source.write(None, &[(b"a", b"0"), (b"b", b"1")]);
    source.write(Some(1), &[(b"c", b"2")]);
    source.write(Some(2), &[(b"d", b"3")]);
    source.write(None, &[(b"e", b"4")]);
    source.end(1, true);
    source.end(2, false);
    source
}

async fn restored(bucket: &SimulatedBucket) -> MetadataImage {
    restore(bucket, &keys("")).await.unwrap().image
}

fn accepted(image: &MetadataImage) -> MetadataImage {
    let mut accepted = PartitionChangeRecord::new(at(1, 0));
    accepted.leader_recovery_state = Some(OnDamage::Skip as i32);
    with(image, vec![accepted.into()])
}

#[tokio::test(start_paused = true)]
async fn a_tiered_partition_downloads_nothing_and_its_transactions_keep_their_outcomes() {
    let bucket = SimulatedBucket::new(1);
    let mut manifest = manifest("t", at(1, 0), 0);
    manifest.place.incarnation = 2;
    source().upload(&bucket, &mut manifest, &[2, 5]).await;
    let image = restored(&bucket).await;
    assert_eq!(
        image.config_value(&ConfigResource::topic("t"), "remote.storage.enable"),
        Some("true")
    );
    bucket.remove(&manifest.chunks[0].object.chunk_key(manifest.place));

    // The replica has a log from before the restore.
    let disk = source();
    assert_eq!(disk.install(&bucket, &image, at(1, 0)).await.unwrap(), []);
    let disk = disk.after_power_cut(1, 1);
    let log = &disk.log;
    let offsets = [log.log_start_offset(), log.local_start_offset(), log.log_end_offset()];
    assert_eq!(offsets, [0, 5, 7].map(Offset));
    assert_eq!(log.evicted().incarnation(), Some(2));
    assert_eq!(disk.markers(5), [(1, true), (2, false)]);
    assert_eq!(log.producers().first_unstable_offset(Offset(7)), None);
    let epochs = log.epochs().all().into_iter().map(|it| (it.epoch.0, it.start_offset.0));
    assert_eq!(Vec::from_iter(epochs), [(7, 0), (1_007, 5)]);
}

#[tokio::test(start_paused = true)]
async fn a_truncated_last_chunk_is_replayed() {
    let bucket = SimulatedBucket::new(1);
    let mut manifest = manifest("t", at(1, 0), 0);
    source().upload(&bucket, &mut manifest, &[2, 7]).await;
    manifest.chunks[1].end_offset = Offset(3);
    (manifest.stable_offset, manifest.end_offset) = (Offset(2), Offset(3));
    store(&bucket, &manifest).await;
    let disk = Disk::new(1);
    disk.install(&bucket, &restored(&bucket).await, at(1, 0)).await.unwrap();
    assert_eq!((disk.log.local_start_offset(), disk.log.log_end_offset()), (Offset(2), Offset(4)));
    assert_eq!(disk.markers(2), [(1, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_the_same_after_any_interruptions_and_faults() {
    let source = source();
    for seed in 0..20 {
        let bucket = SimulatedBucket::new(seed);
        // The log start offset is inside the first batch.
        let mut manifest = Manifest { is_copy: true, ..manifest("t", at(1, 0), 1) };
        source.upload(&bucket, &mut manifest, &[3, 4, 6]).await;
        let image = restored(&bucket).await;
        let faults =
            Faults { failures: 0.2, lost_responses: 0.2, damaged_reads: 0.2, ..Faults::default() };
        bucket.set_faults(faults);
        let mut disk = Disk::new(1);
        disk.changes.store(seed as u32 % 5, Ordering::Relaxed);
        while disk.install(&bucket, &image, at(1, 0)).await.is_err() {
            disk = disk.after_power_cut(1, seed);
        }
        let disk = disk.after_power_cut(1, seed);
        assert_eq!(
            (disk.log.log_start_offset(), disk.log.log_end_offset()),
            (Offset(1), Offset(7))
        );
        let bytes = |disk: &Disk| {
            Vec::from_iter(disk.batches(Offset(1)).iter().map(|it| it.bytes().clone()))
        };
        assert_eq!(bytes(&disk)[..5], bytes(&source)[..5], "seed {seed}");
        assert_eq!(disk.markers(1), [(1, true), (2, false)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_does_not_restart_the_retention() {
    let bucket = SimulatedBucket::new(1);
    let mut manifest = Manifest { is_copy: true, ..manifest("t", at(1, 0), 0) };
    source().upload(&bucket, &mut manifest, &[2, 7]).await;
    // The records have the timestamp 1, and the restore runs at 5.
    manifest.chunks[1].newest_ms = 4;
    store(&bucket, &manifest).await;
    let (disk, image) = (Disk::new(1), restored(&bucket).await);
    disk.log.set_config(Arc::new(LogConfig { tracks_arrivals: true, ..LogConfig::default() }));
    disk.install(&bucket, &image, at(1, 0)).await.unwrap();
    let segments = disk.log.segments().describe(9);
    assert_eq!(segments.iter().filter_map(|it| it.retention_start_ms).max(), Some(4));
}

#[tokio::test(start_paused = true)]
async fn damage_blocks_a_restore_until_its_loss_is_accepted() {
    let bucket = SimulatedBucket::new(1);
    let mut manifest = Manifest { is_copy: true, ..manifest("t", at(1, 0), 0) };
    source().upload(&bucket, &mut manifest, &[2, 5]).await;
    bucket.remove(&manifest.chunks[1].object.chunk_key(manifest.place));
    let (disk, image) = (Disk::new(1), restored(&bucket).await);
    assert!(matches!(disk.install(&bucket, &image, at(1, 0)).await, Err(Error::Damaged(_))));

    let lost = disk.install(&bucket, &accepted(&image), at(1, 0)).await.unwrap();
    assert_eq!(lost, std::slice::from_ref(&(Offset(2)..Offset(5))));
    let disk = disk.after_power_cut(1, 1);
    assert_eq!((disk.records(0).len(), disk.log.log_end_offset()), (2, Offset(5)));
}

#[tokio::test(start_paused = true)]
async fn a_survey_finds_missing_and_truncated_chunks() {
    let (bucket, mut manifest) = (SimulatedBucket::new(1), manifest("t", at(1, 0), 0));
    source().upload(&bucket, &mut manifest, &[2, 5, 7]).await;
    let key = |index: usize| manifest.chunks[index].object.chunk_key(manifest.place);
    let missing = async || {
        let mut survey = Survey::take(&bucket, |_| true, None).await.unwrap();
        survey.find_missing(&bucket).await.unwrap();
        let report = survey.topics(&MetadataImage::default())[0].1.partitions[&0].clone();
        (report.missing_offsets, report.missing_object)
    };
    assert_eq!(missing().await, (0, None));
    put(&bucket, &key(2), "short".into()).await;
    bucket.remove(&key(1));
    assert_eq!(missing().await, (5, Some(key(1))));

    store(&bucket, &super::manifest("t", at(1, 0), 0)).await;
    let mut survey = Survey::take(&bucket, |_| true, None).await.unwrap();
    survey.find_missing(&bucket).await.unwrap();
    let notes = survey.topics(&MetadataImage::default())[0].1.report(id(1)).notes;
    assert!(notes[0].contains("starts empty, but has 2 chunk(s)"), "{notes:?}");
}

#[tokio::test(start_paused = true)]
async fn a_survey_reports_the_chunks_beyond_a_rolled_back_manifest() {
    let (bucket, source) = (SimulatedBucket::new(1), source());
    let mut manifest = manifest("t", at(1, 0), 0);
    source.upload(&bucket, &mut manifest, &[2]).await;
    let older = manifest.clone();
    source.upload(&bucket, &mut manifest, &[5, 7]).await;
    let notes = async |manifest: &Manifest| {
        store(&bucket, manifest).await;
        let mut survey = Survey::take(&bucket, |_| true, None).await.unwrap();
        survey.find_missing(&bucket).await.unwrap();
        survey.topics(&MetadataImage::default())[0].1.report(id(1)).notes.join("\n")
    };
    assert!(notes(&older).await.contains("ends at offset 2, but has 2 chunk(s)"));
    // An unclean election has discarded the last chunk.
    let discarded = Dropped { at_ms: 0, garbage: Garbage::Chunk(manifest.chunks[2].object) };
    let superseding = Manifest { superseded: vec![discarded], ..older };
    assert!(notes(&superseding).await.contains("ends at offset 2, but has 1 chunk(s)"));
    // An expired chunk that awaits its deletion is unlisted too.
    manifest.start_offset = manifest.chunks.remove(0).end_offset;
    assert_eq!(notes(&manifest).await, "");
}

#[tokio::test(start_paused = true)]
async fn a_lost_manifest_blocks_its_partition_whose_offsets_are_never_reused() {
    for (is_copy, is_missing) in [(false, false), (false, true), (true, true)] {
        let (bucket, source) = (SimulatedBucket::new(1), source());
        back_up_unencrypted(&bucket, &cluster([topic("t", 1, 1)]), &[]).await;
        let mut manifest = Manifest { is_copy, ..manifest("t", at(1, 0), 0) };
        source.upload(&bucket, &mut manifest, &[2]).await;
        let (earlier, key) = (manifest.clone(), manifest.place.manifest_key());
        source.upload(&bucket, &mut manifest, &[7]).await;
        if is_missing {
            bucket.remove(&key);
        } else {
            bucket.damage(&key);
        }

        let plan = restore(&bucket, &keys("")).await.unwrap();
        assert!(reported(&plan, 1).notes[0].contains(&key), "{:?}", plan.report);
        assert_eq!(plan.ends.of(at(1, 0)), Some(Offset(7)));
        let (disk, image) = (Disk::new(1), plan.image);
        assert!(matches!(disk.install(&bucket, &image, at(1, 0)).await, Err(Error::Damaged(_))));

        let lost = disk.install(&bucket, &accepted(&image), at(1, 0)).await.unwrap();
        assert_eq!(lost, std::slice::from_ref(&(Offset(0)..Offset(7))));
        let disk = disk.after_power_cut(1, 1);
        let offsets = (disk.log.log_start_offset(), disk.log.log_end_offset());
        assert_eq!((offsets, disk.records(0).len()), ((Offset(0), Offset(7)), 0));

        // An operator puts an earlier version back instead.
        store(&bucket, &earlier).await;
        assert!(matches!(disk.install(&bucket, &image, at(1, 0)).await, Err(Error::Damaged(_))));
        let lost = disk.install(&bucket, &accepted(&image), at(1, 0)).await.unwrap();
        assert_eq!(lost, std::slice::from_ref(&(Offset(2)..Offset(7))));
        assert_eq!(disk.log.log_end_offset(), Offset(7));
        store(&bucket, &manifest).await;
        assert_eq!(disk.install(&bucket, &image, at(1, 0)).await.unwrap(), []);

        let objects = bucket.keys().into_iter().filter(|key| key.starts_with("topics/"));
        objects.for_each(|key| bucket.remove(&key));
        assert!(matches!(disk.install(&bucket, &image, at(1, 0)).await, Err(Error::Damaged(_))));
    }
}

/// The cluster of [`source`] after a quorum recovery, in which `t` is tiered.
fn recovered() -> MetadataImage {
    let tiered = ConfigRecord {
        resource_type: 2,
        resource_name: "t".to_owned(),
        name: "remote.storage.enable".to_owned(),
        value: Some("true".to_owned()),
    };
    let image = cluster([topic("t", 1, 1), vec![tiered.into()]]);
    let batches = image.recovery_batches(image.applied_index(), &Default::default());
    let batches = batches.into_iter().chain(image.comparison_batches(&[at(1, 0)]));
    batches.fold(image, |image, batch| image.apply(image.applied_index() + 1, &batch).0)
}

#[tokio::test(start_paused = true)]
async fn a_survivor_keeps_its_log_only_if_that_has_the_history_of_the_bucket() {
    let (bucket, image) = (SimulatedBucket::new(1), recovered());
    let may_keep = async |disk: &Disk| {
        let (bucket, keys, ends) = (&bucket, &keys(""), &LatestEnds::default());
        let (image, at, lost) = (&image, at(1, 0), Vec::new());
        let mut installation =
            Installation { bucket, keys, ends, replica: disk, image, at, now_ms: 5, lost };
        installation.may_keep_log(&Default::default()).await.ok()
    };
    let truncated = |end| {
        let disk = source();
        disk.log.truncate_to(Offset(end)).unwrap();
        disk
    };
    assert_eq!(may_keep(&Disk::new(1)).await, Some(true));
    let mut manifest = manifest("t", at(1, 0), 0);
    source().upload(&bucket, &mut manifest, &[2, 5]).await;
    // Without both markers, the outcomes of the stored transactions would be lost.
    for (end, expected) in [(0, false), (4, false), (5, false), (6, false), (7, true)] {
        assert_eq!(may_keep(&truncated(end)).await, Some(expected), "{end}");
    }
    let stale = truncated(2);
    assert_eq!(stale.install(&bucket, &image, at(1, 0)).await.unwrap(), []);
    assert_eq!(
        (stale.markers(5), may_keep(&stale).await),
        (vec![(1, true), (2, false)], Some(true))
    );

    // Of two diverged histories, that of the later leader counts.
    for (epoch, expected) in [(8, false), (6, true)] {
        manifest.writer.leader_epoch = LeaderEpoch(epoch);
        manifest.epochs[0].epoch = LeaderEpoch(epoch);
        store(&bucket, &manifest).await;
        assert_eq!(may_keep(&source()).await, Some(expected));
    }
    bucket.damage(&manifest.place.manifest_key());
    assert_eq!(may_keep(&source()).await, None);
}

#[tokio::test(start_paused = true)]
async fn an_accepted_loss_rebuilds_the_manifest_of_a_tiered_partition() {
    for loses_a_chunk in [false, true] {
        let (bucket, image) = (SimulatedBucket::new(1), recovered());
        let mut manifest = manifest("t", at(1, 0), 0);
        source().upload(&bucket, &mut manifest, &[2, 3, 5]).await;
        bucket.damage(&manifest.place.manifest_key());
        if loses_a_chunk {
            bucket.remove(&manifest.chunks[1].object.chunk_key(manifest.place));
        }
        let disk = Disk::new(1);
        assert!(matches!(disk.install(&bucket, &image, at(1, 0)).await, Err(Error::Damaged(_))));
        let lost = disk.install(&bucket, &accepted(&image), at(1, 0)).await.unwrap();
        let start = Offset(if loses_a_chunk { 3 } else { 0 });
        assert_eq!(lost, Vec::from_iter(loses_a_chunk.then_some(Offset::ZERO..start)));
        assert_eq!(
            (disk.log.log_start_offset(), disk.log.local_start_offset()),
            (start, Offset(5))
        );
        assert_eq!(disk.markers(5), [(1, true), (2, false)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_installer_leaves_the_manifest_of_a_leader_alone() {
    let bucket = SimulatedBucket::new(1);
    let mut manifest = manifest("t", at(1, 0), 0);
    source().upload(&bucket, &mut manifest, &[5]).await;
    let image = restored(&bucket).await;
    manifest.writer = Fence { generation: RESTORED, leader_epoch: LeaderEpoch(1_008) };
    store(&bucket, &manifest).await;
    assert!(matches!(
        Disk::new(1).install(&bucket, &image, at(1, 0)).await,
        Err(Error::Interrupted)
    ));
    assert_eq!(bucket.peek(&manifest.place.manifest_key()), Some(manifest.encode()));
}

#[tokio::test(start_paused = true)]
async fn group_offsets_beyond_the_restored_ends_are_clamped() {
    let key = |group: u8, topic: u8| vec![0, 1, 0, 1, group, 0, 1, topic, 0, 0, 0, 0];
    let value = |offset: i64, leader_epoch: i32| {
        let mut value = vec![0, 3];
        value.put_i64(offset);
        value.put_i32(leader_epoch);
        value.put_i16(0);
        value.put_i64(1);
        value
    };
    let source = Disk::new(2);
    let commit = |producer, group, topic, offset| {
        source.write(producer, &[(&key(group, topic), &value(offset, 7))]);
    };
    commit(None, b'a', b't', 10);
    commit(None, b'b', b't', 11);
    // Neither an aborted nor an open transaction counts, nor one that a later commit has overtaken.
    commit(Some(1), b'a', b't', 50);
    source.end(1, false);
    commit(Some(2), b'c', b't', 50);
    commit(Some(2), b'd', b't', 50);
    commit(None, b'd', b't', 3);
    source.end(2, true);
    commit(None, b'e', b'x', 1);
    commit(Some(3), b'a', b't', 60);

    let bucket = SimulatedBucket::new(1);
    store(&bucket, &manifest("t", at(1, 0), 10)).await;
    let mut offsets = Manifest { is_copy: true, ..manifest(OFFSETS_TOPIC, at(2, 0), 0) };
    source.upload(&bucket, &mut offsets, &[5, 10]).await;
    let (disk, image) = (Disk::new(2), restored(&bucket).await);
    // The data partition continues before the offsets are installed.
    store(&bucket, &manifest("t", at(1, 0), 99)).await;
    disk.install(&bucket, &image, at(2, 0)).await.unwrap();

    assert_eq!(disk.markers(10), [(3, false)]);
    let appended =
        disk.records(11).into_iter().map(|it| (it.key.unwrap().to_vec(), it.value.map(Vec::from)));
    let clamped = Some(value(10, -1));
    let expected =
        [(key(b'b', b't'), clamped.clone()), (key(b'c', b't'), clamped), (key(b'e', b'x'), None)];
    assert_eq!(Vec::from_iter(appended), expected);
}

#[tokio::test(start_paused = true)]
async fn an_offset_follows_its_topic_and_not_a_later_one_with_that_name() {
    let key = |topic: &str| {
        [&[0, 1, 0, 1, b'g', 0, topic.len() as u8][..], topic.as_bytes(), &[0; 4]].concat()
    };
    // Version 4, with the topic's ID in tag 0.
    let value = [&[0, 4][..], &9_i64.to_be_bytes(), &[0; 4], &[1], &[0; 8], &[1, 0, 16]].concat();
    let value = [&value[..], id(1).0.as_bytes()].concat();
    let (bucket, source) = (SimulatedBucket::new(1), Disk::new(2));
    source.write(None, &[(&key("t"), &value)]);
    let mut offsets = Manifest { is_copy: true, ..manifest(OFFSETS_TOPIC, at(2, 0), 0) };
    source.upload(&bucket, &mut offsets, &[1]).await;
    store(&bucket, &manifest("t", at(1, 0), 10)).await;
    store(&bucket, &Manifest { written_ms: TAKEN_MS, ..manifest("t", at(3, 0), 20) }).await;

    let disk = Disk::new(2);
    disk.install(&bucket, &restored(&bucket).await, at(2, 0)).await.unwrap();
    let appended =
        disk.records(1).into_iter().map(|it| (it.key.unwrap().to_vec(), it.value.map(Vec::from)));
    let renamed = key(&format!("t-restored-{}", id(1)));
    assert_eq!(Vec::from_iter(appended), [(renamed, Some(value)), (key("t"), None)]);
}

#[tokio::test(start_paused = true)]
async fn a_restore_repeats_the_corrections_that_were_not_uploaded() {
    let key = [0, 1, 0, 1, b'g', 0, 1, b't', 0, 0, 0, 0];
    let value = |offset: i64| [&[0, 3][..], &offset.to_be_bytes(), &[255; 4], &[0; 10]].concat();
    // The offsets were last uploaded before or after the first restore.
    for (generation, expected) in [(1, 15), (RESTORED, 16)] {
        let (bucket, source) = (SimulatedBucket::new(1), Disk::new(2));
        source.write(None, &[(&key, &value(17))]);
        let mut offsets = Manifest { is_copy: true, ..manifest(OFFSETS_TOPIC, at(2, 0), 0) };
        offsets.writer.generation = generation;
        source.upload(&bucket, &mut offsets, &[1]).await;
        store(&bucket, &manifest("t", at(1, 0), 15)).await;
        let image = restored(&bucket).await;
        let image = with(&image, vec![remote::store_record("store", 2 * RESTORED)]);
        catalog::Ends([(id(1), vec![16])].into()).store(&bucket, 2 * RESTORED).await.unwrap();

        let disk = Disk::new(2);
        disk.install(&bucket, &image, at(2, 0)).await.unwrap();
        assert_eq!(disk.records(1)[0].value.as_deref(), Some(&value(expected)[..]));
    }
}

#[tokio::test(start_paused = true)]
async fn group_offsets_are_never_installed_without_the_restored_ends() {
    for is_missing in [false, true] {
        let bucket = SimulatedBucket::new(1);
        let mut offsets = Manifest { is_copy: true, ..manifest(OFFSETS_TOPIC, at(1, 0), 0) };
        source().upload(&bucket, &mut offsets, &[2]).await;
        let (image, key) = (accepted(&restored(&bucket).await), format!("restores/{RESTORED}"));
        if is_missing {
            bucket.remove(&key);
            catalog::Ends::default().store(&bucket, RESTORED - 1).await.unwrap();
        } else {
            bucket.damage(&key);
        }
        let error = Disk::new(1).install(&bucket, &image, at(1, 0)).await.unwrap_err();
        assert!(error.to_string().contains("restore the cluster again"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_encrypted_copy_needs_its_key() {
    let (bucket, source, key_id) =
        (SimulatedBucket::new(1), source(), keys(KEY).for_copies()[0].id());
    let mut manifest = Manifest { is_copy: true, key_id, ..manifest("t", at(1, 0), 0) };
    source.upload(&bucket, &mut manifest, &[2, 7]).await;
    for wrong in ["", NEWER_KEY] {
        let error = restore(&bucket, &keys(wrong)).await.unwrap_err().to_string();
        assert!(error.contains("topic 't'") && error.contains("move"), "{error}");
    }
    let plan = restore(&bucket, &keys(&format!("{NEWER_KEY},{KEY}"))).await.unwrap();
    assert!(reported(&plan, 1).notes.iter().any(|note| note.contains("first key")));
    let disk = Disk::new(1);
    disk.install(&bucket, &plan.image, at(1, 0)).await.unwrap();
    let bytes =
        |disk: &Disk| Vec::from_iter(disk.batches(Offset(0)).iter().map(|it| it.bytes().clone()));
    assert_eq!(bytes(&disk), bytes(&source));

    // Another key is no damage, so an accepted loss does not skip the records.
    store(&bucket, &Manifest { key_id: 1, ..manifest }).await;
    assert!(matches!(disk.install(&bucket, &plan.image, at(1, 0)).await, Err(Error::WrongKey(_))));
}
