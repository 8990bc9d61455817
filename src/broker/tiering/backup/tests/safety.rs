//! A restore beside a running cluster, on a store that throttles, and with lost partitions.

use std::time::Duration;

use ottla_core::base::{Blocking, TokioClock};
use ottla_metadata::OFFSETS_TOPIC;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::*;
use crate::{
    backup::{
        Duty, Leadership, Retrying, Unfence, Uploader, Watch, beat, check_tails, format::Manifests,
    },
    bucket::{
        CLAIM_KEY, Claim, ClaimError, Expected, Faults, HEARTBEAT_KEY, Heartbeat, Keeper, Remote,
        SharedBucket, Status, StoredClaim, probe, throttling_s3,
    },
};

const MINUTE: Duration = Duration::from_secs(60);
const YEAR_MS: i64 = 365 * 86_400_000;
const FIXTURE: &str = "../../../tests/release/fixtures/metadata-version-5-restore.txt";
const WRITERS_FIXTURE: &str = "../../../tests/release/fixtures/metadata-version-7-tail-writers.txt";

fn node(bucket: &SimulatedBucket, id: u32, duty: Duty) -> JoinHandle<()> {
    let writer = copies::Quorum::new().writer(id, "lock");
    tokio::spawn(beat(Remote::ready(Arc::new(bucket.clone()), 1), writer, 1, move || duty))
}

/// What changed during a watch with the default intervals, and how many seconds that took.
async fn watch(bucket: &SimulatedBucket, data_ms: i64, now_ms: i64) -> (Option<&'static str>, u64) {
    let (bucket, started) = (bucket.client(), Instant::now());
    let watch = Watch::new(&bucket, data_ms, (MINUTE, 10 * MINUTE), now_ms).await.unwrap();
    (watch.run(&bucket, drop).await.unwrap(), started.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_blocks_a_restore_until_it_stops_whatever_the_clocks_show() {
    for now_ms in [-YEAR_MS, TAKEN_MS, YEAR_MS] {
        let bucket = SimulatedBucket::new(1);
        let nodes = [node(&bucket, 1, Duty::Leader), node(&bucket, 2, Duty::None)];
        sleep(MINUTE - Duration::from_secs(1)).await;
        assert_eq!(bucket.requests(), 4 * 2, "a read and a write per interval");
        assert_eq!(watch(&bucket, TAKEN_MS, now_ms).await, (Some(HEARTBEAT_KEY), 17));
        nodes.iter().for_each(JoinHandle::abort);
        assert_eq!(watch(&bucket, TAKEN_MS, now_ms).await, (None, 62));
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_one_node_writes_the_heartbeat_while_any_runs() {
    let (bucket, mut nodes) = (SimulatedBucket::new(1), Vec::new());
    for id in 0..5 {
        nodes.push(node(&bucket, id, Duty::Leaderless));
        sleep(Duration::from_secs(1)).await;
    }
    sleep(MINUTE).await;
    let before = bucket.requests();
    sleep(MINUTE).await;
    assert_eq!(bucket.requests() - before, 4 * (5 + 1), "five reads and a write per interval");
    while let Some(node) = nodes.pop() {
        assert_eq!(watch(&bucket, TAKEN_MS, TAKEN_MS).await.0, Some(HEARTBEAT_KEY));
        node.abort();
    }
    assert_eq!(watch(&bucket, TAKEN_MS, TAKEN_MS).await.0, None);
}

#[tokio::test(start_paused = true)]
async fn without_a_current_heartbeat_any_write_within_the_upload_interval_blocks_a_restore() {
    let stale = r#"{"format":1,"node":1,"count":0,"interval_ms":250,"written_ms":-9000}"#;
    for heartbeat in [None, Some("damaged"), Some(stale)] {
        let bucket = SimulatedBucket::new(1);
        if let Some(content) = heartbeat {
            put(&bucket, HEARTBEAT_KEY, content.into()).await;
        }
        for (now_ms, seconds) in [(TAKEN_MS, 662), (-YEAR_MS, 662), (301_000, 362), (YEAR_MS, 62)] {
            assert_eq!(watch(&bucket, TAKEN_MS, now_ms).await, (None, seconds));
        }
        let manifest = manifest("t", at(1, 0), 5);
        for (key, what) in [
            (manifest.place.manifest_key(), "a manifest"),
            ("backups/1-9".to_owned(), "the metadata backup"),
            (CLAIM_KEY.to_owned(), CLAIM_KEY),
        ] {
            let write = async {
                sleep(10 * MINUTE).await;
                put(&bucket, &key, manifest.encode()).await;
            };
            let ((changed, _), ()) = tokio::join!(watch(&bucket, TAKEN_MS, TAKEN_MS), write);
            assert_eq!(changed, Some(what));
        }
    }
}

/// A cluster that has claimed `bucket` and uploaded to it.
async fn running(bucket: &SimulatedBucket) -> (Keeper, Expected) {
    let mut expected = Expected {
        cluster_id: "c".to_owned(),
        token: "t".to_owned(),
        store_id: None,
        generation: 1,
        location: "here".to_owned(),
        may_move: false,
    };
    let mut keeper = Keeper::new(Arc::new(bucket.clone()), 1);
    expected.store_id = keeper.check(&expected).await;
    back_up_unencrypted(bucket, &cluster([topic("t", 1, 1)]), &[]).await;
    store(bucket, &manifest("t", at(1, 0), 5)).await;
    (keeper, expected)
}

async fn mistaken_restore(bucket: &SimulatedBucket) {
    assert_eq!(Claim::take_over(bucket, "c").await.unwrap().generation, RESTORED);
    restore(bucket, &keys("")).await.unwrap();
}

async fn unfence(bucket: &SimulatedBucket) -> Result<Unfence, Error> {
    Unfence::plan(bucket, StoredClaim::read(bucket).await.unwrap().unwrap()).await
}

/// The status of a node of `generation`, and the generation that the claim offers to it.
async fn check(keeper: &mut Keeper, of: &Expected, generation: u64) -> (&'static str, Option<u64>) {
    keeper.check(&Expected { generation, ..of.clone() }).await;
    (keeper.remote().status().label(), keeper.offered_generation)
}

#[tokio::test(start_paused = true)]
async fn a_fenced_cluster_resumes_above_a_restore_that_was_never_used() {
    for puts_claim_back in [false, true] {
        let bucket = SimulatedBucket::new(1);
        let (mut keeper, expected) = running(&bucket).await;
        assert!(matches!(unfence(&bucket).await, Err(Error::InUse(1))));
        let claim = bucket.peek(CLAIM_KEY).unwrap();
        mistaken_restore(&bucket).await;
        assert_eq!(check(&mut keeper, &expected, 1).await, ("fenced", None));
        if puts_claim_back {
            put(&bucket, CLAIM_KEY, claim).await;
        }
        for _ in 0..2 {
            unfence(&bucket).await.unwrap().apply(&bucket).await.unwrap();
            assert_eq!(check(&mut keeper, &expected, 1).await, ("fenced", Some(2 * RESTORED)));
            assert_eq!(check(&mut keeper, &expected, RESTORED).await, ("fenced", None));
        }
        assert!(bucket.keys().iter().all(|key| !key.starts_with("restores/")));
        assert_eq!(check(&mut keeper, &expected, 2 * RESTORED).await, ("ready", None));
        for generation in [1, RESTORED] {
            assert_eq!(check(&mut keeper, &expected, generation).await, ("fenced", None));
        }
        assert!(matches!(unfence(&bucket).await, Err(Error::InUse(2_000_000))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_node_that_has_started_keeps_the_store() {
    let bucket = SimulatedBucket::new(1);
    let (mut keeper, expected) = running(&bucket).await;
    mistaken_restore(&bucket).await;
    let planned = unfence(&bucket).await.unwrap();
    // A node of release 0.3.0 leaves the claim as it is.
    put(&bucket, "backups/1000000-9", "backup".into()).await;
    assert!(matches!(unfence(&bucket).await, Err(Error::InUse(RESTORED))));
    bucket.remove("backups/1000000-9");

    assert_eq!(check(&mut keeper, &expected, RESTORED).await, ("ready", None));
    assert!(matches!(planned.apply(&bucket).await, Err(Error::Claim(ClaimError::Raced))));
    assert!(matches!(unfence(&bucket).await, Err(Error::InUse(RESTORED))));
    assert!(bucket.peek("restores/1000000").is_some());
    keeper.check(&Expected { generation: RESTORED, ..expected }).await;
    assert_eq!(keeper.remote().status(), Status::Ready);
}

fn retrying(bucket: SharedBucket) -> (Retrying, Arc<Mutex<Vec<String>>>) {
    let lines = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&lines);
    let notify = Arc::new(move |line: &str| shared.lock().push(line.to_owned()));
    (Retrying::new(bucket, 1, notify), lines)
}

/// The five pauses take at least three seconds.
#[tokio::test]
async fn a_restore_outlasts_slow_down_responses_for_manifests() {
    let (patient, lines) = retrying(throttling_s3(5).await);
    let (read, written) = tokio::join!(
        patient.get("t/manifest", None),
        patient.put("u/manifest", vec!["x".into()], Condition::Absent)
    );
    assert_eq!(read.unwrap().bytes, "object");
    written.unwrap();
    let first = lines.lock().remove(0);
    assert!(first.contains("SlowDown") && first.contains("retrying"), "{first}");
}

#[tokio::test(start_paused = true)]
async fn a_restore_outlasts_minutes_of_throttling_and_reports_them() {
    for seed in 0..10 {
        let bucket = SimulatedBucket::new(seed);
        running(&bucket).await;
        let (patient, lines) = retrying(Arc::new(bucket.clone()));
        probe(&patient).await.unwrap();
        bucket.set_faults(Faults { failures: 0.5, lost_responses: 0.3, ..Faults::default() });
        bucket.set_down(true);
        let fence = async {
            let generation = Claim::take_over(&patient, "c").await.unwrap().generation;
            Survey::take(&patient, |_| true, Some(generation)).await.unwrap()
        };
        let before = bucket.requests();
        let outage = async {
            sleep(5 * MINUTE).await;
            assert!(bucket.requests() - before < 30, "it backs off");
            bucket.set_down(false);
        };
        assert_eq!(tokio::join!(fence, outage).0.generations().0, RESTORED, "seed {seed}");
        let lines = lines.lock();
        assert!(lines.len() > 5 && lines[0].contains("simulated outage; retrying"), "{lines:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_gives_up_on_a_store_that_stays_down() {
    for (has_responded, minutes) in [(false, 2), (true, 10)] {
        let bucket = SimulatedBucket::new(1);
        let (patient, started) = (retrying(Arc::new(bucket.clone())).0, Instant::now());
        if has_responded {
            assert_eq!(Claim::read(&patient).await, Ok(None));
        }
        bucket.set_down(true);
        assert!(Survey::take(&patient, |_| true, None).await.unwrap_err().is_temporary());
        assert_eq!(started.elapsed().as_secs() / 60, minutes);
    }
}

fn controller(bucket: &SimulatedBucket, image: &MetadataImage, term: u64) -> JoinHandle<()> {
    controller_with(bucket, image, term, 10 * MINUTE)
}

fn controller_with(
    bucket: &SimulatedBucket,
    image: &MetadataImage,
    term: u64,
    upload_interval: Duration,
) -> JoinHandle<()> {
    let (remote, image) = (Remote::ready(Arc::new(bucket.clone()), 1), Arc::new(image.clone()));
    let uploader = Uploader::new(remote, keys(KEY), TokioClock::starting_at(0), Blocking::inline());
    tokio::spawn(uploader.run(move || {
        Some(Leadership {
            image: Arc::clone(&image),
            term,
            last_peer_id: 3,
            voters: 3,
            interval: MINUTE,
            upload_interval,
        })
    }))
}

#[tokio::test(start_paused = true)]
async fn a_lost_partition_is_named_and_unused_ones_are_not() {
    let bucket = SimulatedBucket::new(1);
    let compacted = config(&ConfigResource::topic(OFFSETS_TOPIC), "cleanup.policy", "compact");
    let tiered = |name| config(&ConfigResource::topic(name), "remote.storage.enable", "true");
    let topics = [topic(OFFSETS_TOPIC, 1, 50), topic("t", 2, 1), topic("unused", 3, 2)];
    let image = cluster(topics.into_iter().chain([compacted, tiered("t"), tiered("unused")]));
    let first = controller(&bucket, &image, 1);
    sleep(MINUTE).await;
    // Uploads change no metadata.
    let manifests = [manifest(OFFSETS_TOPIC, at(1, 7), 5), manifest("t", at(2, 0), 5)];
    for manifest in &manifests {
        store(&bucket, manifest).await;
    }
    sleep(2 * MINUTE).await;
    first.abort();
    let plan = restore(&bucket, &keys(KEY)).await.unwrap();
    assert!(plan.report.topics.iter().all(|it| it.notes.is_empty()), "{:?}", plan.report);

    // Another controller, which never sees these manifests, still records them.
    manifests.iter().for_each(|manifest| bucket.remove(&manifest.place.manifest_key()));
    let _second = controller(&bucket, &with(&image, topic("later", 4, 1)), 2);
    sleep(3 * MINUTE).await;
    let plan = restore(&bucket, &keys(KEY)).await.unwrap();
    assert_eq!(plan.image.topic_count(), 4);
    for Manifest { place, .. } in manifests {
        let report = plan.report.topics.iter().find(|it| it.id == place.id.topic.to_string());
        let [note] = &report.unwrap().notes[..] else { panic!("{report:?}") };
        assert!(note.contains("stays offline") && note.contains(&place.manifest_key()), "{note}");
        // The installer then waits for the manifest.
        assert_eq!(plan.ends.of(place.id), Some(Offset(1)));
    }
    assert_eq!(plan.ends.of(at(1, 8)), Some(Offset::ZERO));
}

#[tokio::test(start_paused = true)]
async fn the_census_of_a_small_cluster_costs_six_listings_per_interval() {
    let bucket = SimulatedBucket::new(1);
    let image = cluster((1..=20).map(|id| topic(&format!("t{id}"), id, 20)));
    for id in 1..=20 {
        store(&bucket, &manifest("t", at(id, 0), 5)).await;
    }
    let task = controller(&bucket, &image, 1);
    sleep(MINUTE / 2).await;
    let before = bucket.requests();
    sleep(10 * MINUTE).await;
    assert_eq!(bucket.requests() - before, 10 * 6);
    store(&bucket, &manifest("t", at(17, 9), 5)).await;
    sleep(10 * MINUTE).await;
    task.abort();
    let recorded = catalog::newest_header(&bucket).await.unwrap().manifests;
    assert_eq!((recorded.len(), &recorded[16].partitions[..]), (20, &[0, 9][..]));
}

#[tokio::test(start_paused = true)]
async fn a_first_manifest_is_recorded_within_the_upload_interval_among_many_topics() {
    const TOPICS: u128 = 250;
    let bucket = SimulatedBucket::new(1);
    let image = cluster((1..=TOPICS).map(|id| topic(&format!("t{id}"), id, 3)));
    for id in 1..=TOPICS {
        store(&bucket, &manifest("t", at(id, 0), 5)).await;
    }
    let task = controller(&bucket, &image, 1);
    sleep(MINUTE / 2).await;
    for partitions in [&[0, 1][..], &[0, 1, 2]] {
        let newest = partitions[partitions.len() - 1];
        for id in 1..=TOPICS {
            store(&bucket, &manifest("t", at(id, newest), 5)).await;
        }
        sleep(10 * MINUTE).await;
        let recorded = catalog::newest_header(&bucket).await.unwrap().manifests;
        let current = recorded.iter().filter(|it| it.partitions == partitions).count();
        assert_eq!(current as u128, TOPICS);
    }
    task.abort();
}

#[tokio::test(start_paused = true)]
async fn an_upload_interval_below_the_backup_interval_also_bounds_that_time() {
    let (bucket, upload_interval) = (SimulatedBucket::new(1), MINUTE / 6);
    let task = controller_with(&bucket, &cluster([topic("t", 1, 4)]), 1, upload_interval);
    for partition in 0..4 {
        store(&bucket, &manifest("t", at(1, partition), 5)).await;
        sleep(upload_interval).await;
        let recorded = catalog::newest_header(&bucket).await.unwrap().manifests;
        assert_eq!(recorded[0].partitions, Vec::from_iter(0..=partition));
    }
    task.abort();
}

#[tokio::test(start_paused = true)]
async fn the_formats_of_level_5_are_kept() {
    let text = std::fs::read_to_string(FIXTURE).unwrap();
    let [heartbeat, claim, header] = Vec::from_iter(text.lines())[..] else { panic!("{text}") };
    let bucket = SimulatedBucket::new(1);
    put(&bucket, HEARTBEAT_KEY, heartbeat.to_owned().into()).await;
    assert_eq!(Heartbeat::read(&bucket).await.unwrap().beat().unwrap().written_ms, TAKEN_MS);

    put(&bucket, CLAIM_KEY, claim.to_owned().into()).await;
    let stored = StoredClaim::read(&bucket).await.unwrap().unwrap();
    assert_eq!((stored.claim.generation, stored.is_unused, stored.resumes), (7, true, Some(1)));

    let manifests = vec![Manifests { topic: id(1).into(), incarnation: 3, partitions: vec![0, 2] }];
    let written =
        Header { generation: 1, index: 2, manifests, ..Header::default() }.encode_to_vec();
    let digits = Vec::from_iter(written.iter().map(|byte| format!("{byte:02x}"))).concat();
    assert_eq!(digits, header.replace(' ', ""));
}

#[tokio::test(start_paused = true)]
async fn a_lost_batch_of_tails_fails_a_restore_until_its_loss_is_accepted() {
    let (bucket, image) = (SimulatedBucket::new(1), cluster([topic("t", 1, 1)]));
    let first = controller(&bucket, &image, 1);
    sleep(MINUTE).await;
    for key in ["tails/1-2-a", "tails/1-3-a"] {
        put(&bucket, key, "a batch".into()).await;
    }
    sleep(2 * MINUTE).await;
    first.abort();
    check_tails(&bucket).await.unwrap();

    // Another controller, which never sees the batch, still records its writer.
    bucket.remove("tails/1-3-a");
    let _second = controller(&bucket, &with(&image, topic("later", 2, 1)), 2);
    sleep(3 * MINUTE).await;
    let error = check_tails(&bucket).await.unwrap_err().to_string();
    assert!(error.contains("'tails/1-3-lost'") && !error.contains("1-2"), "{error}");
    put(&bucket, "tails/1-3-lost", "accepted".into()).await;
    check_tails(&bucket).await.unwrap();
}

#[test]
fn the_writers_of_tails_have_the_bytes_of_the_fixture() {
    let tail_writers = vec!["1-2".to_owned(), "1-3".to_owned()];
    let written =
        Header { generation: 1, index: 2, tail_writers, ..Header::default() }.encode_to_vec();
    let digits = Vec::from_iter(written.iter().map(|byte| format!("{byte:02x}"))).concat();
    assert_eq!(digits, std::fs::read_to_string(WRITERS_FIXTURE).unwrap().trim());
}
