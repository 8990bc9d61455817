//! Backups of nodes that are started with the bucket of the original.

use std::path::PathBuf;

use super::*;

const EVICTING: &str = "-c remote.storage.enable=true -c local.retention.ms=1 -c segment.ms=100";
const EAGER: &str = "log.retention.check.interval.ms=100\nottla.remote.delete.delay.ms=0";
const AHEAD: &str = "is ahead of this node's metadata";

/// Replaces `names` in `to` with copies of those in `from`.
async fn copy_files(from: &Site, to: &Site, names: &[&str]) {
    for name in names {
        let target = to.path().join(name);
        if target.is_dir() {
            fs::remove_dir_all(&target).unwrap();
        }
        let mut copy = Command::new("cp");
        copy.arg("-a").arg(from.path().join(name)).arg(target);
        assert!(copy.status().await.unwrap().success());
    }
}

/// The settings that make a node of another site use the bucket of `original`.
fn sharing(original: &Site) -> String {
    format!("{EAGER}\nottla.remote.url=file://{}", original.path().join("bucket").display())
}

fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| contents(&entry.unwrap().path())).collect(),
        Err(_) => BTreeMap::from([(path.to_owned(), fs::read(path).unwrap())]),
    }
}

/// Recovers the quorum from node 1, and starts that node.
async fn take_over(site: &mut Site) -> (Child, String) {
    let recover = "quorum recover -c 1.properties";
    let report = site.until(recover, |_| true).await;
    site.ok(&format!("{recover} --confirm {}", report["confirmation"].as_str().unwrap())).await;
    site.start(1).await
}

#[tokio::test]
async fn a_backup_changes_nothing_in_the_bucket_of_its_node() {
    let (mut site, mut drill) = (Site::new().await, Site::new().await);
    site.configure(1, &format!("{EAGER}\nottla.bootstrap.voters=1"));
    drill.configure(1, &sharing(&site));
    let (mut original, _) = site.start(1).await;
    site.ok(&format!("topic create t -p 1 {EVICTING}")).await;
    site.produce("t", 0..10).await;
    site.uploaded(1, &[("t", 10)]).await;
    original.kill().await.unwrap();
    copy_files(&site, &drill, &["secret", "data-1"]).await;
    let (mut original, _) = site.start(1).await;
    site.produce("t", 10..20).await;
    site.uploaded(1, &[("t", 20)]).await;

    // Each start raises the leader epochs of the copy, until they are above the original's.
    for end in [30, 40, 50] {
        let (mut copy, _) = drill.start(1).await;
        drill.logged(1, AHEAD).await;
        site.produce("t", end - 10..end).await;
        site.uploaded(1, &[("t", end.into())]).await;
        copy.kill().await.unwrap();
    }
    let records = site.read("t").await;
    assert_eq!(records.len(), 50);

    original.kill().await.unwrap();
    let before = contents(&site.path().join("bucket"));
    let _copy = drill.start(1).await;
    drill.logged(1, AHEAD).await;
    assert_eq!(drill.read("t").await.len(), 10);
    drill.produce("t", 100..110).await;
    drill.ok("topic delete t").await;
    drill.logged(1, "cannot purge a deleted topic").await;
    let doctor = drill
        .command("doctor --only tiering")
        .env("OTTLA_BOOTSTRAP", &drill.bootstrap)
        .output()
        .await;
    let doctor = String::from_utf8(doctor.unwrap().stdout).unwrap();
    assert!(doctor.contains("another copy") && doctor.contains("ahead"), "{doctor}");
    assert!(contents(&site.path().join("bucket")) == before, "the copy has changed the bucket");

    let _original = site.start(1).await;
    site.produce("t", 50..60).await;
    site.uploaded(1, &[("t", 60)]).await;
    assert_eq!(site.read("t").await.len(), 60);
}

#[tokio::test]
async fn a_recovery_names_the_changes_since_the_backup_that_would_lose_stored_records() {
    let (mut site, other) = (Site::new().await, Site::new().await);
    site.configure(1, &format!("{EAGER}\nottla.bootstrap.voters=1"));
    other.configure(1, &sharing(&site));
    let (mut original, _) = site.start(1).await;
    for topic in ["same", "kept", "again"] {
        site.ok(&format!("topic create {topic} -p 1 {EVICTING}")).await;
    }
    site.ok("topic create late -p 1").await;
    site.produce("same", 0..10).await;
    site.uploaded(1, &[("same", 10)]).await;
    original.kill().await.unwrap();
    copy_files(&site, &other, &["secret", "data-1"]).await;

    let (mut original, _) = site.start(1).await;
    for change in [
        "kept retention.ms=-1",
        "late remote.storage.enable=true",
        "again remote.storage.enable=false remote.log.delete.on.disable=true",
        "again remote.storage.enable=true",
    ] {
        site.ok(&format!("config set --topic {change}")).await;
    }
    for topic in ["kept", "late", "again"] {
        site.produce(topic, 0..10).await;
    }
    site.uploaded(1, &[("kept", 10), ("late", 10), ("again", 10)]).await;
    site.ok("topic alter same -p 2").await;
    site.ok("produce same --partition 1 --file 1.properties").await;

    let expected = [
        "again: its tiering or compaction was turned off and on again",
        "kept: retention.ms is the default here, but -1 in the object store",
        "late: neither tiered nor compacted here",
        "same: 1 partition(s) here, but 2 in the object store",
    ];
    let recover = "quorum recover -c 1.properties";
    let has_all = |report: &Value| report["object_store_conflicts"] == serde_json::json!(expected);
    other.until(recover, has_all).await;
    original.kill().await.unwrap();
    let warning = String::from_utf8(other.command(recover).output().await.unwrap().stderr).unwrap();
    assert!(expected.iter().all(|line| warning.contains(line)), "{warning}");
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_backup_takes_over_with_the_newer_records_once_its_node_has_stopped() {
        let (mut site, mut other) = (Site::new().await, Site::new().await);
        site.configure(1, &format!("{EAGER}\nottla.bootstrap.voters=1"));
        other.configure(1, &sharing(&site));
        let (mut original, _) = site.start(1).await;
        site.ok(&format!("topic create t -p 1 {EVICTING}")).await;
        site.ok("topic create local -p 1").await;
        site.produce("t", 0..10).await;
        site.produce("local", 0..10).await;
        site.uploaded(1, &[("t", 10)]).await;
        original.kill().await.unwrap();
        copy_files(&site, &other, &["secret", "data-1"]).await;
        let (mut original, _) = site.start(1).await;
        // A stall of the original must not look like its death.
        let (dry_run, interval) = ("cluster restore -c 1.properties --dry-run", "interval.ms=4000");
        site.ok(&format!("config set --brokers ottla.remote.backup.{interval}")).await;
        site.until(dry_run, |report| report["watch_ms"] == 4_000).await;

        let (mut copy, _) = take_over(&mut other).await;
        other.logged(1, "another running process uses the object store").await;
        site.produce("t", 10..30).await;
        site.uploaded(1, &[("t", 30)]).await;
        let records = site.read("t").await;
        original.kill().await.unwrap();
        copy.kill().await.unwrap();

        let _copy = other.start(1).await;
        other.logged(1, "the object store is ready").await;
        assert_eq!((other.read("t").await, other.read("local").await.len()), (records, 10));
        other.produce("t", 30..40).await;
        other.uploaded(1, &[("t", 40)]).await;
        let _original = site.start(1).await;
        site.logged(1, "was replaced by a restore or a quorum recovery").await;
        assert_eq!(other.read("t").await.len(), 40);
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn no_node_of_a_copied_cluster_writes_until_it_takes_over() {
        async fn start(site: &mut Site, more: &str, recovers: bool) -> [Child; 2] {
            site.configure(1, &format!("{more}\nottla.bootstrap.voters=1"));
            let (voter, seed) = if recovers { take_over(site).await } else { site.start(1).await };
            site.configure(2, &format!("{more}\nottla.seeds={seed}"));
            [voter, site.start(2).await.0]
        }
        async fn kill(nodes: [Child; 2]) {
            for mut node in nodes {
                node.kill().await.unwrap();
            }
        }
        let (mut site, mut drill) = (Site::new().await, Site::new().await);
        let nodes = start(&mut site, EAGER, false).await;
        site.ok(&format!("topic create t -p 4 -r 1 {EVICTING}")).await;
        site.produce("t", 0..40).await;
        site.uploaded(1, &[("t", 40)]).await;
        kill(nodes).await;
        copy_files(&site, &drill, &["secret", "data-1", "data-2"]).await;
        let nodes = start(&mut site, EAGER, false).await;
        site.produce("t", 40..80).await;
        site.uploaded(1, &[("t", 80)]).await;

        let copies = start(&mut drill, &sharing(&site), false).await;
        for id in [1, 2] {
            drill.logged(id, AHEAD).await;
        }
        assert_eq!(drill.read("t").await.len(), 40);
        site.produce("t", 80..120).await;
        site.uploaded(1, &[("t", 120)]).await;
        let records = site.read("t").await;
        assert_eq!(records.len(), 120);
        kill(nodes).await;
        kill(copies).await;

        let _nodes = start(&mut drill, &sharing(&site), true).await;
        assert_eq!(drill.read("t").await, records);
        drill.produce("t", 120..160).await;
        drill.uploaded(1, &[("t", 160)]).await;
    }
}
