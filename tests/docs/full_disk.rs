//! Three nodes on file systems of 128 MiB, and the procedure for a full disk in
//! `docs/recovery/full-disk.md`.

use std::{
    collections::BTreeSet,
    env,
    fs::{self, File},
    io::Write as _,
    path::PathBuf,
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use ottla_client::{Client, ClientConfig, Producer, ProducerConfig, Record, TcpConnect};

use crate::{
    markdown::Page,
    process::{block_on, eventually},
    servers::{NODES, Servers},
};

const IN_NAMESPACE: &str = "IN_MOUNT_NAMESPACE";
const RECORD_BYTES: usize = 200_000;

/// Runs the calling test again in a mount namespace of its own. Returns true in that process.
fn has_own_mounts() -> bool {
    if env::var_os(IN_NAMESPACE).is_some() {
        return true;
    }
    let mut command = Command::new("unshare");
    command.arg("--mount").arg(env::current_exe().unwrap()).env(IN_NAMESPACE, "1");
    let output = command.args(["--exact", thread::current().name().unwrap(), "--ignored"]).output();
    let output = output.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(text.contains("1 passed"), "{text}");
    false
}

/// A cluster whose data directories are small file systems.
struct SmallDisks(Servers);

impl SmallDisks {
    fn start() -> Self {
        Self::mount(&["-t", "tmpfs", "-o", "size=128m,nr_inodes=4000", "tmpfs"])
    }

    fn mount(arguments: &[&str]) -> Self {
        let mut this = Self(Servers::new());
        for node in NODES {
            let volume = this.volume(node);
            fs::create_dir(&volume).unwrap();
            let mut mount = Command::new("mount");
            mount.args(arguments).arg(volume);
            assert!(mount.status().unwrap().success());
            this.0.start(node);
        }
        NODES.into_iter().for_each(|node| this.0.wait_ready(node));
        this
    }

    fn volume(&self, node: u16) -> PathBuf {
        self.0.path(node, "data")
    }

    fn create_with_data(&self, topic: &str, megabytes: usize) {
        self.0.must(1, &format!("topic create {topic} --partitions 1 --replication-factor 3"));
        let line = "x".repeat(499_999) + "\n";
        fs::write(self.0.path(1, "input"), line.repeat(2 * megabytes)).unwrap();
        self.0.must(1, &format!("produce {topic} --file input --compression none"));
    }

    /// Waits until two nodes reject produce requests, or all accept them. Two stop every write, so
    /// the third may never fill its disk.
    fn wait_until_blocked(&self, is_blocked: bool) {
        let gauge = |node| {
            let (_, metrics) = self.0.get(node, "/metrics");
            let mut lines = metrics.as_str().unwrap().lines();
            lines.find(|it| it.starts_with("ottla_log_directory_writes_blocked{")).map(String::from)
        };
        let needed = if is_blocked { 2 } else { NODES.len() };
        eventually(|| {
            let lines = NODES.map(gauge);
            let matching = lines.iter().flatten().filter(|it| it.ends_with(" 1") == is_blocked);
            (matching.count() >= needed).then_some(()).ok_or(format!("{lines:?}"))
        });
    }

    /// Takes every free byte and inode, as another program would.
    fn fill(&self, node: u16) {
        let other = self.volume(node).join("other");
        let _ = fs::create_dir(&other);
        let first = fs::read_dir(&other).unwrap().count();
        let mut file = File::options().create(true).append(true).open(other.join("0")).unwrap();
        while file.write_all(&[1; 4_096]).is_ok() {}
        (first..)
            .take_while(|name| File::create_new(other.join(format!("{name}e"))).is_ok())
            .count();
    }

    /// Stops the nodes, which fails if one has exited.
    fn stop(mut self) {
        self.0.stop_all();
        for node in NODES {
            let log = fs::read_to_string(self.0.path(node, "log")).unwrap();
            let errors: Vec<_> = log.lines().filter(|line| line.contains("ERROR")).collect();
            assert!(errors.is_empty(), "{errors:#?}");
        }
    }
}

impl Drop for SmallDisks {
    fn drop(&mut self) {
        for node in NODES {
            let _ = Command::new("umount").arg("--lazy").arg(self.volume(node)).status();
        }
    }
}

/// Sends numbered records to `orders` until it is dropped, whatever the errors are.
struct EndlessProducer {
    acknowledged: Arc<Mutex<BTreeSet<u32>>>,
    is_stopped: Arc<AtomicBool>,
}

impl EndlessProducer {
    fn start(servers: &Servers, record_bytes: usize) -> Self {
        servers.must(1, "topic create orders --partitions 3 --replication-factor 3");
        let this = Self { acknowledged: Arc::default(), is_stopped: Arc::default() };
        let (acknowledged, is_stopped) =
            (Arc::clone(&this.acknowledged), Arc::clone(&this.is_stopped));
        let bootstrap = NODES.map(|node| format!("127.0.0.1:{}", servers.ports.kafka + node - 1));
        let config = ClientConfig { bootstrap: bootstrap.into(), ..ClientConfig::default() };
        let produce = async move {
            let client = Client::new(config, Arc::new(TcpConnect)).unwrap();
            let config = ProducerConfig { buffer_bytes: 4 << 20, ..ProducerConfig::default() };
            let producer = Producer::new(client, config);
            for number in (0..u32::MAX).take_while(|_| !is_stopped.load(Relaxed)) {
                let mut value = format!("{number} ").into_bytes();
                value.resize(record_bytes, b'x');
                let record =
                    Record { value: Some(value.into()), timestamp_ms: -1, ..Record::default() };
                if let Ok(receipt) =
                    producer.send("orders", Some((number % 3) as i32), record).await
                {
                    let acknowledged = Arc::clone(&acknowledged);
                    tokio::spawn(async move {
                        if receipt.delivered().await.is_ok() {
                            acknowledged.lock().unwrap().insert(number);
                        }
                    });
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        thread::spawn(|| block_on(produce));
        this
    }

    fn wait_for_more(&self, records: usize) {
        let count = || self.acknowledged.lock().unwrap().len();
        let wanted = count() + records;
        eventually(|| (count() >= wanted).then_some(()).ok_or("the producer is stuck".to_owned()));
    }

    /// Checks that the topic has every acknowledged record, once.
    fn assert_nothing_is_lost(&self, servers: &Servers) {
        let acknowledged = self.acknowledged.lock().unwrap().clone();
        let output = servers.must(1, "consume orders --from-beginning --until-end");
        let numbers = output.lines().map(|line| line.split_once(' ').unwrap().0.parse().unwrap());
        let stored: BTreeSet<u32> = numbers.collect();
        assert_eq!(stored.len(), output.lines().count(), "a record was duplicated");
        assert_eq!(acknowledged.difference(&stored).next(), None);
    }
}

impl Drop for EndlessProducer {
    fn drop(&mut self) {
        self.is_stopped.store(true, Relaxed);
    }
}

mod mounts {
    use super::*;

    #[test]
    #[ignore = "needs root to mount file systems"]
    fn nodes_work_on_volumes_that_report_no_size() {
        if !has_own_mounts() {
            return;
        }
        let disks = SmallDisks::mount(&["-t", "ramfs", "ramfs"]);
        // A query of the space must not take a directory offline.
        disks.0.must(1, "node directories");
        disks.create_with_data("scratch", 1);
        disks.stop();
    }

    #[test]
    #[ignore = "needs root to mount file systems"]
    fn an_endless_producer_ends_no_node_and_resumes_after_a_topic_is_deleted() {
        if !has_own_mounts() {
            return;
        }
        let disks = SmallDisks::start();
        disks.create_with_data("scratch", 50);
        let producer = EndlessProducer::start(&disks.0, RECORD_BYTES);
        disks.wait_until_blocked(true);
        producer.assert_nothing_is_lost(&disks.0);
        disks.0.must(1, "consume orders --from-beginning --group billing --max-records 1");
        assert!(disks.0.must(1, "group describe billing").contains("orders"));

        disks.0.must(1, "topic delete scratch");
        producer.wait_for_more(30_000_000 / RECORD_BYTES);
        disks.wait_until_blocked(true);
        producer.assert_nothing_is_lost(&disks.0);
        disks.stop();
    }

    #[test]
    #[ignore = "needs root to mount file systems"]
    fn nodes_restart_and_delete_after_another_program_takes_the_last_byte_and_inode() {
        if !has_own_mounts() {
            return;
        }
        let mut disks = SmallDisks::start();
        disks.create_with_data("scratch", 40);
        let producer = EndlessProducer::start(&disks.0, 100);
        producer.wait_for_more(100);
        NODES.into_iter().for_each(|node| disks.fill(node));
        disks.wait_until_blocked(true);
        disks.0.must(1, "topic create later --partitions 3 --replication-factor 3");
        producer.assert_nothing_is_lost(&disks.0);

        disks.0.stop(1);
        NODES.into_iter().for_each(|node| disks.0.kill(node));
        for node in NODES {
            disks.fill(node);
            disks.0.start(node);
        }
        NODES.into_iter().for_each(|node| disks.0.wait_ready(node));
        producer.assert_nothing_is_lost(&disks.0);
        disks.0.must(1, "topic delete scratch");
        for node in NODES {
            let other = disks.volume(node).join("other");
            // The deleted topic frees the space, but few inodes.
            (1..1_000).for_each(|name| drop(fs::remove_file(other.join(format!("{name}e")))));
        }
        disks.wait_until_blocked(false);
        producer.wait_for_more(100);
        fs::write(disks.0.path(1, "input"), "one\n").unwrap();
        disks.0.must(1, "produce later --file input");
        producer.assert_nothing_is_lost(&disks.0);
        disks.stop();
    }

    #[test]
    #[ignore = "needs root to mount file systems"]
    fn the_procedure_frees_the_space() {
        if !has_own_mounts() {
            return;
        }
        let page = Page::section("docs/recovery/full-disk.md", "## Free space");
        let [find, delete, check, lower_reserve] = page.code("sh")[..] else {
            panic!("four blocks")
        };
        let mut disks = SmallDisks::start();
        for topic in ["clicks", "traces", "scratch"] {
            disks.create_with_data(topic, 28);
        }
        let producer = EndlessProducer::start(&disks.0, RECORD_BYTES);
        disks.wait_until_blocked(true);
        let found = disks.0.follow(1, find);
        assert!(found.contains("[disk-full]") && found.contains("scratch"), "{found}");

        disks.0.follow(1, lower_reserve);
        producer.wait_for_more(10);
        drop(producer);
        disks.0.follow(1, delete);
        for node in NODES {
            eventually(|| {
                let volume = rustix::fs::statvfs(disks.volume(node)).unwrap();
                let free_bytes = volume.f_bavail * volume.f_frsize;
                (free_bytes > 65_000_000)
                    .then_some(())
                    .ok_or(format!("{free_bytes} bytes are free"))
            });
        }
        disks.wait_until_blocked(false);
        disks.0.follow(1, check);
        disks.stop();
    }
}
