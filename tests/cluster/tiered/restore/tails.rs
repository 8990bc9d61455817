//! Restores of records that only a node's batch of tails has.

use super::*;

/// Produces to a new compacted topic until its last records are stored without a commit.
async fn leave_in_tail(site: &Site, topic: &str) -> Vec<String> {
    site.ok(&format!("topic create {topic} -p 1 -c cleanup.policy=compact")).await;
    let mut former = None;
    // The first records need a manifest, and a late batch causes another commit.
    for end in (5..100).step_by(5) {
        site.produce(topic, end - 5..end).await;
        let topics = site.uploaded(1, &[(topic, end.into())]).await;
        let id = topics[topic]["id"].as_str().unwrap();
        let manifest = fs::read(site.path().join(format!("bucket/topics/{id}/0/0/manifest")));
        let manifest = manifest.unwrap();
        if former.replace(manifest.clone()) == Some(manifest) {
            return site.read(topic).await;
        }
    }
    panic!("every record of {topic} caused a commit");
}

#[tokio::test]
async fn a_topic_and_a_cluster_are_restored_with_their_tails() {
    let mut site = Site::new().await;
    let settings = format!(
        "ottla.remote.encryption.key={KEY}\nottla.remote.backup.interval.ms=600\n\
         ottla.remote.upload.interval.ms=600000"
    );
    site.configure(1, &format!("{settings}\nottla.bootstrap.voters=1"));
    let (mut node, _) = site.start(1).await;
    let deleted = leave_in_tail(&site, "deleted").await;
    site.ok("topic delete deleted").await;
    site.until("topic restore --dry-run", |topics| topics[0]["topic"] == "deleted").await;
    site.ok("topic restore deleted").await;
    assert_eq!(site.read("deleted").await, deleted);

    let table = leave_in_tail(&site, "table").await;
    node.kill().await.unwrap();
    site.configure(7, &settings);
    let damaged = site.path().join("bucket/tails/1-2-0000000000000000");
    fs::write(&damaged, "not a batch of tails").unwrap();
    site.fails("cluster restore -c 7.properties --dry-run", "tails/1-2-0000000000000000").await;
    fs::remove_file(damaged).unwrap();
    site.ok("cluster restore -c 7.properties").await;
    let _node = site.start(7).await;
    assert_eq!(site.read("table").await, table);
    assert_eq!(site.read("deleted").await, deleted);
}

#[tokio::test]
async fn a_restore_without_a_batch_of_tails_fails_until_the_loss_is_accepted() {
    let mut site = Site::new().await;
    let settings = format!(
        "ottla.remote.encryption.key={KEY}\nottla.remote.backup.interval.ms=600\n\
         ottla.remote.upload.interval.ms=600000"
    );
    site.configure(1, &format!("{settings}\nottla.bootstrap.voters=1"));
    let (mut node, _) = site.start(1).await;
    let table = leave_in_tail(&site, "table").await;
    // A backup's header is not encrypted. This is its field for node 1 in generation 1.
    let records_writer = |path: std::path::PathBuf| {
        fs::read(path).is_ok_and(|bytes| bytes.windows(5).any(|field| field == b"\x4a\x031-1"))
    };
    eventually("a backup records the batch", || {
        let backups = fs::read_dir(site.path().join("bucket/backups")).ok()?;
        let mut files = backups.flatten().filter(|entry| is_backup(&entry.file_name()));
        files.any(|entry| records_writer(entry.path())).then_some(())
    })
    .await;
    node.kill().await.unwrap();

    let tails = site.path().join("bucket/tails");
    fs::remove_dir_all(&tails).unwrap();
    site.configure(7, &settings);
    site.fails("cluster restore -c 7.properties", "'tails/1-1-lost'").await;
    fs::create_dir_all(&tails).unwrap();
    fs::write(tails.join("1-1-lost"), "").unwrap();
    site.ok("cluster restore -c 7.properties").await;
    let _node = site.start(7).await;
    let restored = site.read("table").await;
    assert!(!restored.is_empty() && table.starts_with(&restored), "{restored:?}");
}

/// Not the temporary file of an upload.
fn is_backup(name: &std::ffi::OsStr) -> bool {
    name.to_string_lossy().split('-').all(|number| number.parse::<u64>().is_ok())
}
