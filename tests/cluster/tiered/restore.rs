//! `ottla cluster restore` and `ottla topic restore`, with real processes and a directory store.

mod copies;
mod security;
mod tails;

use std::{collections::BTreeMap, fs, path::Path, process::Stdio, time::Duration};

use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    io::AsyncWriteExt as _,
    process::{Child, Command},
    time::{sleep, timeout},
};

use crate::common::{LONG, eventually};

const KEY: &str = "the key of this test has enough characters";

/// A directory with the bucket, and with the config file, log and data of each node.
struct Site {
    directory: TempDir,
    /// The client address of the node that was started last.
    bootstrap: String,
}

impl Site {
    async fn new() -> Self {
        let site = Self { directory: TempDir::new().unwrap(), bootstrap: "127.0.0.1:0".to_owned() };
        fs::create_dir(site.path().join("bucket")).unwrap();
        site.ok("cert secret --file secret").await;
        site
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn configure(&self, id: u32, more: &str) {
        let bucket = self.path().join("bucket");
        let config = format!(
            "node.id={id}\nlog.dirs=data-{id}\nlisteners=PLAINTEXT://127.0.0.1:0\n\
             ottla.cluster.listener=127.0.0.1:0\nottla.http.listener=\nottla.log.format=json\n\
             ottla.cluster.secret.file=secret\nottla.remote.url=file://{}\n\
             ottla.remote.encryption.key={KEY}\n\
             ottla.remote.backup.interval.ms=100\nottla.remote.upload.interval.ms=100\n\
             remote.log.manager.task.interval.ms=100\noffsets.topic.num.partitions=2\n\
             transaction.state.log.num.partitions=1\ngroup.initial.rebalance.delay.ms=0\n\
             ottla.balancer.check.interval.seconds=1\nottla.cluster.failure.detector.timeout.ms=0\n\
             {more}\n",
            bucket.display()
        );
        fs::write(self.path().join(format!("{id}.properties")), config).unwrap();
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
        command.args(arguments.split(' ')).current_dir(self.path()).kill_on_drop(true);
        command.env("OTTLA_PROFILE", "").env_remove("OTTLA_LOG");
        command
    }

    /// Starts a node, and returns it with its cluster address once it is ready.
    async fn start(&mut self, id: u32) -> (Child, String) {
        let log = fs::File::create(self.path().join(format!("{id}.log"))).unwrap();
        let mut command = self.command(&format!("server {id}.properties"));
        let node = command.stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let field = |line: Value, name: &str| line[name].as_str().unwrap().to_owned();
        self.bootstrap = field(self.logged(id, r#""message":"ready""#).await, "servers");
        (node, field(self.logged(id, "listening for other nodes").await, "address"))
    }

    async fn logged(&self, id: u32, part: &str) -> Value {
        let line: Value = eventually(part, || {
            let log = fs::read_to_string(self.path().join(format!("{id}.log"))).unwrap();
            assert!(log.lines().all(|line| !line.starts_with("error")), "{log}");
            serde_json::from_str(log.lines().find(|line| line.contains(part))?).ok()
        })
        .await;
        line.get("fields").unwrap_or(&line).clone()
    }

    /// Standard output, or standard error if the command fails.
    async fn run(&self, arguments: &str, input: &str) -> Result<String, String> {
        let mut command = self.command(arguments);
        command.env("OTTLA_BOOTSTRAP", &self.bootstrap);
        let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = pipes.spawn().unwrap();
        child.stdin.as_mut().unwrap().write_all(input.as_bytes()).await.unwrap();
        let output = timeout(LONG, child.wait_with_output()).await.expect(arguments).unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    async fn ok(&self, arguments: &str) -> String {
        self.run(arguments, "").await.expect(arguments)
    }

    async fn fails(&self, arguments: &str, message: &str) {
        let error = self.run(arguments, "").await.expect_err(arguments);
        assert!(error.contains(message), "{error}");
    }

    /// Repeats a command with JSON output until that meets a condition.
    async fn until(&self, arguments: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let mut last = Err(String::new());
        let polled = timeout(LONG, async {
            loop {
                last = self.run(&format!("{arguments} -o json"), "").await;
                let json = last.as_ref().ok().map(|json| serde_json::from_str(json).unwrap());
                if let Some(json) = json.filter(&holds) {
                    return json;
                }
                sleep(Duration::from_millis(100)).await;
            }
        });
        let polled = polled.await;
        polled.unwrap_or_else(|_| panic!("{arguments}: {last:?}"))
    }

    async fn produce(&self, arguments: &str, numbers: impl Iterator<Item = u32>) {
        let lines: Vec<_> = numbers.map(|number| format!("k{number}:{number}\n")).collect();
        self.run(&format!("produce {arguments} -k :"), &lines.concat()).await.unwrap();
    }

    /// Each committed record with its partition and offset.
    async fn read(&self, topic: &str) -> Vec<String> {
        let options = "--from-beginning --until-end --isolation-level read-committed";
        let printed = self.ok(&format!("consume {topic} {options} -f %p/%o/%k/%v\\n")).await;
        let mut lines: Vec<_> = printed.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }

    /// Restores node `id` although the former cluster runs.
    async fn force(&self, id: u32) -> String {
        let restore = format!("cluster restore -c {id}.properties");
        let report = self.until(&format!("{restore} --dry-run"), |_| true).await;
        self.ok(&format!("{restore} --force {}", report["force_token"].as_str().unwrap())).await
    }

    /// Waits until the bucket has all of `ends`, which are sums over partitions. Returns the topics.
    async fn uploaded(&self, id: u32, ends: &[(&str, i64)]) -> BTreeMap<String, Value> {
        let by_name = |report: &Value| {
            let topics = report["topics"].as_array().unwrap().iter();
            BTreeMap::from_iter(
                topics.map(|it| (it["topic"].as_str().unwrap().to_owned(), it.clone())),
            )
        };
        let has = |topic: &Value, end: i64| {
            let partitions = topic["partitions"].as_array().unwrap().iter();
            partitions.map(|it| it["end_offset"].as_i64().unwrap()).sum::<i64>() >= end
        };
        let dry_run = format!("cluster restore -c {id}.properties --dry-run");
        let report = self.until(&dry_run, |report| {
            let topics = by_name(report);
            ends.iter().all(|(name, end)| topics.get(*name).is_some_and(|it| has(it, *end)))
        });
        by_name(&report.await)
    }
}

#[tokio::test]
async fn a_restore_needs_an_empty_node_and_a_used_bucket() {
    let site = Site::new().await;
    site.configure(1, "");
    site.fails("cluster restore -c 1.properties", "no cluster has used this object store").await;
    assert!(!site.path().join("data-1").exists());
    assert_eq!(fs::read_dir(site.path().join("bucket")).unwrap().count(), 0);
    fs::create_dir_all(site.path().join("data-1/orders-0")).unwrap();
    site.fails("cluster restore -c 1.properties", "is not empty: it has the log orders-0").await;
    site.configure(1, "ottla.remote.encryption.key=short");
    site.fails("cluster restore -c 1.properties --dry-run", "at least 32 characters").await;
}

#[tokio::test]
async fn a_restore_rejects_a_running_cluster_and_waits_for_a_dead_one() {
    let mut site = Site::new().await;
    site.configure(1, "ottla.bootstrap.voters=1");
    let (mut former, _) = site.start(1).await;
    let interval = |ms| format!("config set --brokers ottla.remote.backup.interval.ms={ms}");
    let (restore, dry_run) =
        ("cluster restore -c 7.properties", "cluster restore -c 7.properties --dry-run");
    site.configure(7, "");
    // A stall of the node must not look like its death.
    site.ok(&interval(4_000)).await;
    site.until(dry_run, |report| report["heartbeat"] == true && report["watch_ms"] == 4_000).await;
    let claim = fs::read(site.path().join("bucket/cluster.json")).unwrap();
    site.fails(restore, "a running cluster uses this object store").await;
    site.fails(&format!("{restore} --force 00000000"), "the token is not for this").await;
    site.fails("cluster unfence -c 1.properties", "no restore has fenced it").await;
    assert_eq!(fs::read(site.path().join("bucket/cluster.json")).unwrap(), claim);
    assert!(!site.path().join("data-7").exists());

    site.ok(&interval(100)).await;
    site.until(dry_run, |report| report["heartbeat"] == true && report["watch_ms"] == 1_000).await;
    former.kill().await.unwrap();
    assert!(site.ok(restore).await.contains("Restored the metadata"));
}

fn contains(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| contains(&entry.path(), text)),
        Err(_) => fs::read(path).is_ok_and(|it| String::from_utf8_lossy(&it).contains(text)),
    }
}

#[tokio::test]
async fn a_command_topic_of_sql_has_an_encrypted_copy() {
    let mut site = Site::new().await;
    site.configure(1, "ottla.bootstrap.voters=1");
    let (mut former, _) = site.start(1).await;
    let topic = "_ottla-sql-default_-commands";
    site.ok(&format!("topic create {topic} -p 1 -c retention.ms=-1")).await;
    site.run(&format!("produce {topic} -k : --compression none"), "0:hunter2").await.unwrap();
    assert_eq!(site.uploaded(1, &[(topic, 1)]).await[topic]["records"], "downloaded");
    former.kill().await.unwrap();
    assert!(!contains(&site.path().join("bucket"), "hunter2"));

    site.configure(7, "");
    site.force(7).await;
    let _node = site.start(7).await;
    assert_eq!(site.read(topic).await, ["0/0/0/hunter2"]);
}

#[tokio::test]
async fn a_restored_topic_waits_for_the_partitions_whose_objects_are_all_missing() {
    let mut site = Site::new().await;
    site.configure(1, "ottla.bootstrap.voters=1");
    let _node = site.start(1).await;
    site.ok("topic create t -p 3 -c remote.storage.enable=true").await;
    site.produce("t", 0..30).await;
    let id = site.uploaded(1, &[("t", 30)]).await["t"]["id"].as_str().unwrap().to_owned();
    let records = site.read("t").await;
    // The backup that has this topic also records the manifests.
    site.ok("topic create before -p 1").await;
    site.uploaded(1, &[("before", 0)]).await;
    site.ok("topic delete t").await;
    site.ok("topic create after -p 1").await;
    site.uploaded(1, &[("after", 0)]).await;
    let objects = |partition: u32| site.path().join(format!("bucket/topics/{id}/0/{partition}"));
    fs::rename(objects(1), site.path().join("moved")).unwrap();
    fs::remove_dir_all(objects(2)).unwrap();

    let plan = site.ok("topic restore t --dry-run").await;
    assert!(plan.contains("partition 1 stays offline"), "{plan}");
    assert!(!objects(1).exists());
    let leaders_are = async |wanted: [bool; 3]| {
        site.until("topic describe t", |topics| {
            [0, 1, 2].map(|index| topics[0]["partitions"][index]["leader"] == 1) == wanted
        })
        .await;
    };
    let mut restore = site.command("topic restore t");
    restore.env("OTTLA_BOOTSTRAP", &site.bootstrap).stdout(Stdio::null()).stderr(Stdio::null());
    let _restore = restore.spawn().unwrap();
    leaders_are([true, false, false]).await;
    for name in ["chunks", "manifest"] {
        fs::rename(site.path().join("moved").join(name), objects(1).join(name)).unwrap();
    }
    leaders_are([true, true, false]).await;
    site.ok("topic restore t --accept-loss").await;
    leaders_are([true; 3]).await;
    let kept = Vec::from_iter(records.into_iter().filter(|record| !record.starts_with("2/")));
    assert_eq!(site.read("t").await, kept);
    site.produce("t", 30..60).await;
    site.uploaded(1, &[("t", kept.len() as i64 + 30)]).await;
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_fenced_cluster_uploads_and_evicts_again_and_the_restored_node_is_fenced() {
        let mut site = Site::new().await;
        site.configure(1, "ottla.bootstrap.voters=1\nlog.retention.check.interval.ms=100");
        let (mut former, _) = site.start(1).await;
        let tiered = "-c remote.storage.enable=true -c local.retention.ms=1 -c segment.ms=100";
        site.ok(&format!("topic create t -p 1 {tiered}")).await;
        site.produce("t", 0..10).await;
        site.ok("consume t -g app --from-beginning -n 10").await;
        site.uploaded(1, &[("t", 10), ("__consumer_offsets", 1)]).await;
        site.configure(7, "");
        let dry_run = "cluster restore -c 7.properties --dry-run";
        site.until(dry_run, |report| !report.to_string().contains("have no objects")).await;
        site.force(7).await;
        site.logged(1, "was replaced by a restore").await;
        site.produce("t", 10..20).await;

        let unfence = "cluster unfence -c 1.properties";
        let plan = site.ok(unfence).await;
        let token = plan.split_once("--confirm ").expect(&plan).1.trim();
        site.fails(&format!("{unfence} --confirm 00000000"), "the token is not for this").await;
        site.ok(&format!("{unfence} --confirm {token}")).await;
        site.uploaded(1, &[("t", 20)]).await;
        let evicted = |base: i64| !site.path().join(format!("data-1/t-0/{base:020}.log")).exists();
        eventually("the eviction", || (0..20).all(evicted).then_some(())).await;
        let records = site.read("t").await;
        assert_eq!(records.len(), 20);
        let (mut restored, _) = site.start(7).await;
        site.logged(7, "was replaced by a restore").await;
        restored.kill().await.unwrap();

        // The bucket is as good for a real restore as before.
        former.kill().await.unwrap();
        site.configure(8, "");
        site.ok("cluster restore -c 8.properties").await;
        let _node = site.start(8).await;
        assert_eq!(site.read("t").await, records);
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_node_without_a_quorum_blocks_a_restore() {
        let mut site = Site::new().await;
        site.configure(1, "ottla.bootstrap.voters=1");
        let (mut voter, seed) = site.start(1).await;
        site.configure(2, &format!("ottla.seeds={seed}"));
        let _learner = site.start(2).await;
        site.ok("config set --brokers ottla.remote.backup.interval.ms=4000").await;
        site.configure(7, "");
        site.until("cluster restore -c 7.properties --dry-run", |it| it["watch_ms"] == 4_000).await;
        voter.kill().await.unwrap();
        let heartbeat = || fs::read_to_string(site.path().join("bucket/heartbeat.json")).ok();
        eventually("the takeover", || heartbeat().filter(|it| it.contains(r#""node":2"#))).await;
        site.fails("cluster restore -c 7.properties", "heartbeat.json has just changed").await;
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_topic_restore_outlasts_a_failing_store() {
        let mut site = Site::new().await;
        site.configure(1, "ottla.bootstrap.voters=1");
        let _node = site.start(1).await;
        site.ok("topic create t -p 1 -c remote.storage.enable=true").await;
        site.produce("t", 0..10).await;
        let id = site.uploaded(1, &[("t", 10)]).await["t"]["id"].as_str().unwrap().to_owned();
        site.ok("topic delete t").await;
        site.until("topic restore --dry-run", |topics| topics[0]["topic"] == "t").await;
        // A link to itself fails every read with an I/O error.
        let manifest = site.path().join(format!("bucket/topics/{id}/0/0/manifest"));
        fs::rename(&manifest, site.path().join("manifest")).unwrap();
        std::os::unix::fs::symlink("manifest", &manifest).unwrap();
        let log = site.path().join("restore.log");
        let mut command = site.command("topic restore t");
        command.env("OTTLA_BOOTSTRAP", &site.bootstrap).stdout(Stdio::null());
        let mut restore = command.stderr(fs::File::create(&log).unwrap()).spawn().unwrap();
        let printed = || fs::read_to_string(&log).unwrap();
        eventually("the notice", || printed().contains("retrying for up to").then_some(())).await;
        fs::rename(site.path().join("manifest"), &manifest).unwrap();
        assert!(timeout(LONG, restore.wait()).await.unwrap().unwrap().success(), "{}", printed());
        assert_eq!(site.read("t").await.len(), 10);
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn nodes_with_other_ids_restore_a_cluster_and_fence_the_former_one() {
        let mut site = Site::new().await;
        site.configure(1, "ottla.bootstrap.voters=1");
        let (_former, seed) = site.start(1).await;
        site.configure(2, &format!("ottla.seeds={seed}"));
        let (mut second, _) = site.start(2).await;
        site.run("user create alice", "a long password\n").await.unwrap();
        site.ok("quota set --user alice --producer-byte-rate 10MiB").await;
        site.ok("topic create orders -p 2 -r 2 -c remote.storage.enable=true -c retention.ms=-1")
            .await;
        site.ok("topic create table -p 1 -r 2 -c cleanup.policy=compact").await;
        site.ok("topic create local -p 1 -r 2").await;
        site.produce("orders", 0..100).await;
        site.produce("orders --transactional-id t", 100..200).await;
        site.produce("table", 0..20).await;
        site.produce("local", 0..20).await;
        let first = site.ok("consume orders -g app --from-beginning -n 60").await;
        site.ok("consume local -g other --from-beginning -n 20").await;
        // This commit is the last record of its partition, so the earlier ones are uploaded with it.
        let offsets =
            site.ok("consume __consumer_offsets --from-beginning --until-end -f %o\\n").await;
        let ends = [
            ("orders", 202),
            ("table", 20),
            ("local", 0),
            ("__consumer_offsets", offsets.lines().count() as i64),
        ];
        let topics = site.uploaded(1, &ends).await;
        let records = ["orders", "table", "local"].map(|name| topics[name]["records"].clone());
        assert_eq!(records, ["tiered", "downloaded", "empty"]);
        let (orders, table) = (site.read("orders").await, site.read("table").await);
        assert_eq!((orders.len(), table.len()), (200, 20));

        // Neither a wrong key nor a running quorum among the seeds changes the bucket.
        let claim = || fs::read(site.path().join("bucket/cluster.json")).unwrap();
        let before = claim();
        site.configure(
            7,
            "ottla.remote.encryption.key=another key that also has enough characters",
        );
        site.fails("cluster restore -c 7.properties", "encrypted with a key").await;
        site.configure(7, &format!("ottla.seeds={seed}"));
        site.fails("cluster restore -c 7.properties", "the cluster is running").await;
        assert_eq!(claim(), before);
        assert!(!site.path().join("data-7").exists());

        second.kill().await.unwrap();
        site.configure(7, "");
        // A restore that is repeated from scratch, as after an interruption, gives the same cluster.
        site.force(7).await;
        site.fails("cluster restore -c 7.properties", "is not empty").await;
        fs::rename(site.path().join("data-7/quorum"), site.path().join("data-7/quorum.restoring"))
            .unwrap();
        assert!(site.force(7).await.contains("come back empty"));
        let (_seventh, seed) = site.start(7).await;
        site.configure(8, &format!("ottla.seeds={seed}"));
        let _eighth = site.start(8).await;

        assert_eq!(site.read("orders").await, orders);
        assert_eq!(site.read("table").await, table);
        assert_eq!(site.read("local").await, [""; 0]);
        assert!(site.ok("user list").await.contains("alice"));
        assert!(site.ok("quota list").await.contains("alice"));
        site.until("cluster status", |status| {
            status["data"]["under_replicated"] == 0 && status["data"]["leaderless"] == 0
        })
        .await;

        // One group continues, and the other reads the new records of the topic that lost its own.
        let rest = site.ok("consume orders -g app --from-beginning -n 140").await;
        let mut numbers: Vec<u32> =
            first.lines().chain(rest.lines()).map(|it| it.parse().unwrap()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..200));
        site.produce("local", 500..530).await;
        assert_eq!(site.ok("consume local -g other -n 1").await, "500\n");

        site.produce("orders --transactional-id t", 200..210).await;
        site.uploaded(7, &[("orders", 213)]).await;
        assert_eq!(site.read("orders").await.len(), 210);
        site.logged(1, "was replaced by a restore").await;
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn copies_are_encrypted_and_share_groups_resume_with_or_without_their_state() {
        let mut site = Site::new().await;
        let more = "share.coordinator.state.topic.num.partitions=1";
        site.configure(1, &format!("{more}\nottla.bootstrap.voters=1"));
        let (mut former, _) = site.start(1).await;
        site.ok("topic create jobs -p 1 -c remote.storage.enable=true").await;
        site.ok("topic create configs -p 1 -c cleanup.policy=compact").await;
        let secret = r#"connector-x:{"properties":{"password":"hunter2"}}"#;
        site.run("produce configs -k : --compression none", secret).await.unwrap();
        site.produce("jobs", 0..4).await;
        let end = async |site: &Site, topic: &str| {
            site.ok(&format!("consume {topic} --from-beginning --until-end -f %o\\n"))
                .await
                .lines()
                .count() as i64
        };
        site.ok("group reset-offsets kept --share -t jobs --to-offset 2 --execute").await;
        site.uploaded(1, &[("__share_group_state", 1)]).await;
        site.ok("topic alter __share_group_state -c remote.log.copy.disable=true").await;
        site.ok("group reset-offsets lost --share -t jobs --to-offset 3 --execute").await;
        site.ok("config set --group lost share.auto.offset.reset=earliest").await;
        site.ok("topic create last -p 1").await;
        let offsets = ("__consumer_offsets", end(&site, "__consumer_offsets").await);
        site.uploaded(1, &[("jobs", 4), ("configs", 1), ("last", 0), offsets]).await;
        former.kill().await.unwrap();
        assert!(!contains(&site.path().join("bucket"), "hunter2"));

        site.configure(7, more);
        site.ok("cluster restore -c 7.properties").await;
        let _node = site.start(7).await;
        assert!(site.read("configs").await[0].contains("hunter2"));
        assert_eq!(site.ok("consume jobs --share-group kept -n 1").await, "2\n");
        assert_eq!(site.ok("consume jobs --share-group lost -n 1").await, "0\n");
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn groups_and_consumers_continue_after_an_accepted_loss() {
        let mut site = Site::new().await;
        let more = "ottla.bootstrap.voters=1\nlog.retention.check.interval.ms=100";
        site.configure(1, more);
        let (mut former, _) = site.start(1).await;
        let tiered = "-p 1 -c remote.storage.enable=true -c local.retention.ms=1 -c segment.ms=100";
        for topic in ["manifest", "chunk"] {
            site.ok(&format!("topic create {topic} {tiered}")).await;
            site.produce(topic, 0..10).await;
        }
        site.ok("consume manifest -g app --from-beginning -n 10").await;
        let offsets =
            site.ok("consume __consumer_offsets --from-beginning --until-end -f %o\\n").await;
        let offsets = ("__consumer_offsets", offsets.lines().count() as i64);
        let topics = site.uploaded(1, &[("manifest", 10), ("chunk", 10), offsets]).await;
        let bucket = site.path().join("bucket");
        let place = |name: &str| {
            bucket.join(format!("topics/{}/0/0", topics[name]["id"].as_str().unwrap()))
        };
        let chunks = || fs::read_dir(place("chunk").join("chunks")).unwrap();
        let intact: Vec<_> = chunks().map(|it| it.unwrap().path()).collect();
        site.produce("chunk", 10..20).await;
        site.uploaded(1, &[("chunk", 20)]).await;
        former.kill().await.unwrap();
        let later = chunks().map(|it| it.unwrap().path()).filter(|it| !intact.contains(it));
        later.for_each(|chunk| fs::write(chunk, "truncated").unwrap());
        for lost in [place("manifest").join("manifest"), bucket.join("cluster.json")] {
            fs::remove_file(lost).unwrap();
        }

        site.configure(7, &more.replace("voters=1", "voters=7"));
        let error = site.run("cluster restore -c 7.properties", "").await.unwrap_err();
        let claim = error.split_once("create it with: ").expect(&error).1.lines().next().unwrap();
        fs::write(bucket.join("cluster.json"), claim).unwrap();
        let dry_run = site.ok("cluster restore -c 7.properties --dry-run").await;
        assert!(dry_run.contains("partition 0 lacks 10 offset(s)"), "{dry_run}");
        assert!(site.ok("cluster restore -c 7.properties").await.contains("/manifest is missing"));
        let _node = site.start(7).await;
        site.logged(7, "cannot restore a partition").await;
        assert!(site.ok("topic damage manifest").await.contains("node 7 is restoring it"));
        site.run("doctor --only tiering", "").await.expect_err("a restore is blocked");
        site.fails("topic restore unknown --accept-loss", "has no topic 'unknown'").await;
        site.fails("topic accept-loss manifest -p 0", "topic restore manifest --accept-loss").await;
        for topic in ["manifest", "chunk"] {
            site.ok(&format!("topic restore {topic} --accept-loss")).await;
        }
        // Once the segments with the lost offsets are evicted, their reads use the bucket.
        for topic in ["manifest", "chunk"] {
            assert_eq!(site.read(topic).await.len(), 10);
            let segment = site.path().join(format!("data-7/chunk-0/{:020}.log", 10));
            eventually("the eviction", || (!segment.exists()).then_some(())).await;
            assert_eq!(site.read(topic).await.len(), 10);
            site.produce(topic, 100..120).await;
        }
        assert_eq!(site.ok("consume manifest -g app -n 1").await, "100\n");
        assert_eq!((site.read("manifest").await.len(), site.read("chunk").await.len()), (30, 30));
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_topic_is_not_restored_without_the_key_of_its_copy() {
        let mut site = Site::new().await;
        let configure = |site: &Site, key: &str| {
            site.configure(
                1,
                &format!("ottla.bootstrap.voters=1\nottla.remote.encryption.key={key}"),
            );
        };
        configure(&site, KEY);
        let (mut node, _) = site.start(1).await;
        site.ok("topic create table -p 1 -c cleanup.policy=compact").await;
        site.produce("table", 0..10).await;
        site.uploaded(1, &[("table", 10)]).await;
        site.ok("topic delete table").await;
        node.kill().await.unwrap();

        configure(&site, "another key that also has enough characters");
        let _node = site.start(1).await;
        let topics = site.until("topic restore --dry-run", |it| it[0]["topic"] == "table").await;
        assert!(topics[0]["notes"].to_string().contains("ottla.remote.encryption.key"), "{topics}");
        site.fails("topic restore table", "ottla.remote.encryption.key").await;
        assert!(!site.ok("topic list").await.contains("table"));
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_fenced_cluster_purges_nothing_while_its_lease_lasts() {
        let mut site = Site::new().await;
        site.configure(1, "ottla.bootstrap.voters=1\nottla.remote.delete.delay.ms=0");
        let _former = site.start(1).await;
        site.ok("topic create t -p 1 -c remote.storage.enable=true").await;
        site.produce("t", 0..10).await;
        site.uploaded(1, &[("t", 10)]).await;
        site.configure(7, "");
        site.force(7).await;
        site.ok("topic delete t").await;
        site.logged(1, "cannot purge a deleted topic").await;
        let _node = site.start(7).await;
        assert_eq!(site.read("t").await.len(), 10);
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_stale_survivor_of_a_quorum_recovery_leads_with_the_records_of_the_bucket() {
        let mut site = Site::new().await;
        let more = "min.insync.replicas=1\noffsets.topic.replication.factor=2";
        site.configure(1, &format!("{more}\nottla.bootstrap.voters=1"));
        let (mut leader, seed) = site.start(1).await;
        let first = site.bootstrap.clone();
        site.configure(2, &format!("{more}\nottla.seeds={seed}"));
        let (mut survivor, _) = site.start(2).await;
        let (tiered, compacted) = ("remote.storage.enable=true", "cleanup.policy=compact");
        let topics = [("t", tiered), ("c", compacted), ("longer", tiered), ("accepted", tiered)];
        for (topic, config) in topics {
            site.ok(&format!("topic create {topic} -p 1 -r 2 -c {config}")).await;
            site.produce(topic, 0..10).await;
        }
        site.ok("consume t -g app --from-beginning -n 10").await;
        site.uploaded(1, &[("longer", 10)]).await;
        site.ok("config set --topic longer remote.copy.lag.ms=3600000").await;
        site.produce("longer", 10..15).await;
        // The controller fences it when its session expires.
        survivor.kill().await.unwrap();
        site.bootstrap = first;
        for topic in ["t", "c", "accepted"] {
            site.produce(topic, 10..30).await;
        }
        site.ok("consume t -g app -n 15").await;
        let offsets =
            site.ok("consume __consumer_offsets --from-beginning --until-end -f %o\\n").await;
        let offsets = ("__consumer_offsets", offsets.lines().count() as i64);
        site.uploaded(1, &[("t", 30), ("c", 30), ("accepted", 30), offsets]).await;
        let records = site.read("t").await;
        leader.kill().await.unwrap();

        let recover = "quorum recover -c 2.properties --lost 1";
        let report = site.ok(recover).await;
        assert!(report.contains("It restores them") && !report.contains("No partition is lost"));
        let report = site.until(recover, |_| true).await;
        let logs = report["shorter_logs"].as_array().unwrap();
        let log = logs.iter().find(|log| log["topic"] == "t").unwrap();
        assert!(log["end_offset"].as_i64().unwrap() <= 10 && log["stored_end_offset"] == 30);

        // The store is down during the recovery and afterwards.
        let (bucket, away) = (site.path().join("bucket"), site.path().join("away"));
        fs::rename(&bucket, &away).unwrap();
        site.ok(&format!("{recover} --confirm {}", report["confirmation"].as_str().unwrap())).await;
        fs::rename(&away, &bucket).unwrap();
        let claim = fs::read(bucket.join("cluster.json")).unwrap();
        fs::write(bucket.join("cluster.json"), "damaged").unwrap();
        let _node = site.start(2).await;
        site.logged(2, "make the object store available").await;
        site.ok("topic restore accepted --accept-loss").await;
        assert_eq!(site.read("accepted").await.len(), 10);
        fs::write(bucket.join("cluster.json"), claim).unwrap();

        assert_eq!((site.read("t").await, site.read("c").await), (records.clone(), records));
        assert_eq!(site.read("longer").await.len(), 15);
        assert_eq!(site.ok("consume t -g app -n 1").await, "25\n");
        site.produce("t", 30..35).await;
        site.uploaded(2, &[("t", 35), ("c", 30)]).await;
        assert_eq!(site.read("t").await.len(), 35);
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_deleted_topic_is_restored_beside_its_successor() {
        let mut site = Site::new().await;
        site.configure(1, "ottla.bootstrap.voters=1");
        let _node = site.start(1).await;
        site.ok("topic create orders -p 2 -c remote.storage.enable=true").await;
        site.produce("orders", 0..50).await;
        let topics = site.uploaded(1, &[("orders", 50)]).await;
        let id = topics["orders"]["id"].as_str().unwrap();
        let orders = site.read("orders").await;
        site.fails("topic restore orders", "no such topic 'orders' that the cluster lacks").await;
        site.ok("topic delete orders").await;
        site.ok("topic create orders").await;

        site.until("topic restore --dry-run", |topics| topics[0]["topic"] == "orders").await;
        let manifests = (0..2).filter_map(|partition| {
            let path = site.path().join(format!("bucket/topics/{id}/0/{partition}/manifest"));
            Some((fs::read(&path).ok()?, path))
        });
        let manifests = Vec::from_iter(manifests);
        manifests.iter().for_each(|(_, path)| fs::write(path, "damaged").unwrap());
        site.fails("topic restore orders", "1 topic(s) have only damaged or missing").await;
        manifests.iter().for_each(|(intact, path)| fs::write(path, intact).unwrap());
        site.fails("topic restore orders", "cannot restore topic orders").await;
        site.fails("topic restore orders", "choose another name with --as").await;
        site.fails("topic restore orders --id wrong", "has that ID; choose one with --id").await;
        site.ok("topic restore orders --as former --dry-run").await;
        assert!(!site.ok("topic list").await.contains("former"));
        site.ok("topic restore orders --as former").await;
        assert_eq!(site.read("former").await, orders);
        site.produce("former", 50..60).await;
        site.uploaded(1, &[("former", 60)]).await;
        site.fails("topic restore former --accept-loss", "is being restored").await;
    }
}
