//! What a backup holds, when it is uploaded, and which one a restore uses.

use std::time::Duration;

use ottla_core::base::{Blocking, TokioClock};
use ottla_metadata::records::{BootstrapSuperuserRecord, NoOpRecord, UserScramCredentialRecord};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::*;
use crate::{
    backup::{Leadership, Uploader},
    bucket::Remote,
};

const INTERVAL: Duration = Duration::from_secs(60);
const PASSWORD: &str = "listener.name.a.ssl.keystore.password";

fn secured() -> MetadataImage {
    let node = ConfigResource::broker(NodeId(1));
    let user = UserScramCredentialRecord {
        name: "alice".to_owned(),
        mechanism: 1,
        salt: b"hunter2-salt".to_vec(),
        stored_key: vec![1; 32],
        server_key: vec![2; 32],
        iterations: 4_096,
        removed: false,
    };
    cluster([
        vec![user.into(), BootstrapSuperuserRecord { name: "alice".to_owned() }.into()],
        config(&node, PASSWORD, "hunter2"),
        config(&ConfigResource::all_brokers(), "log.retention.ms", "5"),
    ])
}

fn has(bucket: &SimulatedBucket, key: &str, text: &str) -> bool {
    bucket.peek(key).unwrap().windows(text.len()).any(|window| window == text.as_bytes())
}

#[tokio::test(start_paused = true)]
async fn secrets_return_only_with_the_key_and_a_wrong_key_changes_nothing() {
    let bucket = SimulatedBucket::new(1);
    let key = back_up(&bucket, &secured(), &keys(KEY)).await;
    assert!(!has(&bucket, &key, "hunter2") && !has(&bucket, &key, "alice"));
    let other = "another key that is long enough for a backup";
    for wrong in ["", other] {
        assert!(matches!(restore(&bucket, &keys(wrong)).await, Err(Error::WrongKey(_))));
        assert_eq!(bucket.keys(), std::slice::from_ref(&key));
    }
    assert!(matches!(Keys::parse("short"), Err(Error::ShortKey)));

    let image = restore(&bucket, &keys(&format!("{other}, {KEY}"))).await.unwrap().image;
    assert_eq!(image.config_value(&ConfigResource::broker(NodeId(1)), PASSWORD), Some("hunter2"));
    assert!(image.records().iter().any(|it| matches!(it, Record::UserScramCredential(_))));
    assert!(image.has_bootstrapped_superuser("alice"));
}

#[tokio::test(start_paused = true)]
async fn an_unencrypted_backup_restores_with_any_key_and_the_report_names_what_it_lacks() {
    let former = cluster([topic("a", 1, 1)]);
    for list in ["", KEY] {
        let bucket = SimulatedBucket::new(1);
        back_up_unencrypted(&bucket, &former, &["1 SCRAM credential(s)", PASSWORD]).await;
        let Plan { image, report, .. } = restore(&bucket, &keys(list)).await.unwrap();
        let warning = &report.warnings[0];
        assert!(warning.contains("1 SCRAM credential") && warning.contains(PASSWORD), "{warning}");
        assert_eq!(image.topic_count(), 1);
        assert!(!report.metadata.unwrap().encrypted);
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_backup_is_passed_over_but_not_the_last_one() {
    let bucket = SimulatedBucket::new(1);
    let older = cluster([topic("a", 1, 1)]);
    let first = back_up(&bucket, &older, &keys(KEY)).await;
    bucket.damage(&back_up(&bucket, &with(&older, topic("b", 2, 1)), &keys(KEY)).await);
    let plan = restore(&bucket, &keys(KEY)).await.unwrap();
    assert_eq!(plan.image.topic_count(), 1);
    assert!(plan.report.warnings[0].contains("an older backup is used"));
    let unknown = load_backup(&bucket, &keys(KEY), Some("1-99")).await;
    assert!(matches!(unknown, Err(Error::UnknownBackup(_))));

    bucket.truncate(&first, 3);
    assert!(matches!(restore(&bucket, &keys(KEY)).await, Err(Error::Damaged(_))));
}

#[tokio::test(start_paused = true)]
async fn the_controller_uploads_each_change_within_the_interval_and_keeps_a_few() {
    let bucket = SimulatedBucket::new(1);
    // A successor's backup must survive this cluster's pruning.
    put(&bucket, "backups/1000000-1", "successor".into()).await;
    let image = Arc::new(Mutex::new(Some(cluster([]))));
    let remote = Remote::ready(Arc::new(bucket.clone()), 1);
    let uploader = Uploader::new(remote, keys(KEY), TokioClock::starting_at(0), Blocking::inline());
    let source = Arc::clone(&image);
    tokio::spawn(uploader.run(move || {
        let image = Arc::new(source.lock().clone()?);
        let (interval, upload_interval) = (INTERVAL, 10 * INTERVAL);
        Some(Leadership { image, term: 2, last_peer_id: 3, voters: 3, interval, upload_interval })
    }));
    let change = |records| {
        let mut image = image.lock();
        *image = Some(with(image.as_ref().unwrap(), records));
        format!("backups/1-{}", image.as_ref().unwrap().applied_index())
    };
    for number in 1..=8 {
        let key = change(topic(&format!("t{number}"), number, 1));
        sleep(INTERVAL).await;
        assert!(bucket.peek(&key).is_some(), "{key}");
    }
    assert_eq!(bucket.keys().len(), catalog::KEPT_BACKUPS + 1);
    assert!(bucket.peek("backups/1000000-1").is_some());

    let (keys, requests) = (bucket.keys(), bucket.requests());
    change(vec![NoOpRecord {}.into()]);
    sleep(INTERVAL * 3).await;
    assert_eq!(bucket.keys(), keys);
    assert!(bucket.requests() - requests <= 8, "only the census lists the topics and the tails");

    bucket.set_down(true);
    let key = change(topic("late", 20, 1));
    sleep(INTERVAL * 3).await;
    bucket.set_down(false);
    sleep(INTERVAL).await;
    assert!(bucket.peek(&key).is_some());

    let key = change(topic("deposed", 21, 1));
    *image.lock() = None;
    sleep(INTERVAL).await;
    assert!(bucket.peek(&key).is_none());
}
