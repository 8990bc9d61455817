//! An operator's slips: commands and second servers on a node's directories, as separate processes.
//! Locks behave differently within one process, so an embedded node could not show these faults.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    process::Stdio,
};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use self::Outcome::{Any, Fails, Starts, Succeeds};
use crate::common::{LONG, eventually};

#[derive(Debug, Clone, Copy)]
enum Outcome {
    Succeeds,
    Fails(&'static str),
    /// The result depends on the node's state at that moment.
    Any,
    /// No slip, so the command is not run.
    Starts,
}

const IN_USE: Outcome = Fails("it is in use by another process");
const NO_PROFILE: Outcome = Fails("profile");

/// Each command that works without a cluster, and its outcome beside a live and a stopped node. The
/// node's directories are `node/a` and `node/b`.
#[rustfmt::skip]
const OFFLINE: &[(&str, Outcome, Outcome)] = &[
    ("server node.properties", IN_USE, Starts),
    ("server node.properties --override node.id=3", IN_USE, Fails("belongs to node 2, but this is node 3")),
    ("server node.properties --override ottla.cluster.secret.file=other", IN_USE, Fails("but ottla.cluster.secret belongs")),
    ("server node.properties --override log.dirs=node/b", IN_USE, Fails("its metadata store is missing")),
    ("server node.properties --override log.dirs=node/b,node/a", IN_USE, Fails("this node's metadata is in node/a")),
    ("server node.properties --override metadata.log.dir=node/new", IN_USE, Fails("this node's metadata is in node/a")),
    ("server node.properties --override log.dirs=node/new,node/b --override node.id=3", IN_USE, Fails("belongs to node 2")),
    ("server node.properties --override log.dirs=node/a,node/new,node/a/../a", IN_USE, IN_USE),
    ("dev --kafka-port 0 --cluster-port 0 --http-port 0 --registry-port 0 --override log.dirs=node/a", IN_USE, Fails("belongs to node 2")),
    ("dev --dir node/a", Fails("or by a node"), Starts),
    ("quorum recover -c node.properties", IN_USE, Succeeds),
    ("quorum recover -c node.properties --lost 9", IN_USE, Fails("node 9 cannot be lost")),
    ("quorum recover -c node.properties --confirm yes", IN_USE, Fails("the confirmation does not match")),
    ("quorum recover -c stranger.properties", IN_USE, Fails("belongs to node 2")),
    ("cluster restore -c node.properties", IN_USE, Fails("is not empty")),
    ("cluster restore -c node.properties --dry-run", Succeeds, Succeeds),
    ("cluster unfence -c node.properties", Fails("no restore has fenced it"), Fails("no restore has fenced it")),
    ("config check node.properties", Succeeds, Succeeds),
    ("config explain log.dirs", Succeeds, Succeeds),
    ("debug bundle -c node.properties -f bundle.tar.gz --timeout 100ms", Any, Any),
    ("log dump node/a", Succeeds, Succeeds),
    ("log verify node", Any, Any),
    ("log verify --cluster --dir node/a --dir node/b --dir voter", Any, Any),
    ("remote check -c node.properties", Succeeds, Succeeds),
    ("cert secret --file secret", Fails("secret"), Fails("secret")),
    ("cert ca --dir node/a/meta.properties", Fails("meta.properties"), Fails("meta.properties")),
    ("cert node --ca node/a --node 2", Fails("node/a"), Fails("node/a")),
    ("cert request --node 2 --dir node/a/meta.properties", Fails("meta.properties"), Fails("meta.properties")),
    ("cert show node/a", Fails("node/a"), Fails("node/a")),
    ("profile create ../none", Fails("../none"), Fails("../none")),
    ("profile list", Succeeds, Succeeds),
    ("profile show none", NO_PROFILE, NO_PROFILE),
    ("profile use none", NO_PROFILE, NO_PROFILE),
    ("profile delete none", NO_PROFILE, NO_PROFILE),
    ("completions bash", Succeeds, Succeeds),
    ("man node/a/meta.properties", Fails("meta.properties"), Fails("meta.properties")),
];

/// The dry runs that a running node serves.
const DRY_RUNS: &[(&str, Outcome)] = &[
    ("apply -f plan.yaml --dry-run", Succeeds),
    ("config set --topic t retention.ms=1 --dry-run", Succeeds),
    ("feature upgrade --dry-run", Succeeds),
    ("group reset-offsets g --to-earliest --dry-run", Succeeds),
    ("link create l --source 127.0.0.1:0 --dry-run --timeout 1s", Fails("")),
    ("link failover none --dry-run", Fails("none")),
    ("link promote none --dry-run", Fails("none")),
    ("node unregister 2 --dry-run", Any),
    ("topic create u --dry-run", Succeeds),
    ("topic delete-records t --all-records --dry-run", Succeeds),
    ("topic elect-leaders --all --dry-run", Succeeds),
    ("topic restore --dry-run", Succeeds),
    ("txn abort --topic t --partition 0 --start-offset 0 --dry-run", Fails("")),
];

/// Their dry runs go to a connector worker or a Schema Registry.
const OTHER_SERVERS: [&str; 3] = ["connect ", "schema ", "topic to-iceberg"];

/// The mode, owner, group and content of everything at or below a path.
type Snapshot = BTreeMap<PathBuf, (u32, u32, u32, Vec<u8>)>;

fn snapshot(path: &Path) -> Snapshot {
    let file = fs::symlink_metadata(path).unwrap();
    let content = if file.is_file() { fs::read(path).unwrap() } else { Vec::new() };
    let mut all =
        Snapshot::from([(path.to_owned(), (file.mode(), file.uid(), file.gid(), content))]);
    for entry in fs::read_dir(path).into_iter().flatten() {
        all.extend(snapshot(&entry.unwrap().path()));
    }
    all
}

#[track_caller]
fn assert_unchanged(before: &Snapshot, after: &Snapshot, cause: &str) {
    let paths = before.keys().chain(after.keys());
    let changed: Vec<_> = paths.filter(|path| before.get(*path) != after.get(*path)).collect();
    assert!(changed.is_empty(), "{cause} changed {changed:?}");
}

/// A directory with the config files, logs and data of the nodes.
struct Site {
    directory: TempDir,
    /// The client address of the node that was started last.
    bootstrap: String,
    /// The program and arguments that precede `ottla`.
    wrapper: &'static str,
}

impl Site {
    async fn new() -> Self {
        let (directory, bootstrap) = (TempDir::new().unwrap(), "127.0.0.1:0".to_owned());
        let site = Self { directory, bootstrap, wrapper: "env" };
        fs::create_dir(site.path("bucket")).unwrap();
        site.expect("cert secret --file secret", Succeeds).await;
        site.configure("voter", "node.id=1\nlog.dirs=voter\nottla.bootstrap.voters=1");
        site.configure("node", "node.id=2\nlog.dirs=node/a,node/b");
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn configure(&self, name: &str, settings: &str) {
        let config = format!(
            "listeners=PLAINTEXT://127.0.0.1:0\nottla.cluster.listener=127.0.0.1:0\n\
             ottla.http.listener=\nottla.log.format=json\nottla.cluster.secret.file=secret\n\
             ottla.remote.url=file://{}\nottla.remote.backup.interval.ms=100\n\
             ottla.remote.encryption.key=a key that protects nothing outside this test\n\
             offsets.topic.num.partitions=1\ngroup.initial.rebalance.delay.ms=0\n\
             ottla.balancer.enable=false\n{settings}\n",
            self.path("bucket").display()
        );
        fs::write(self.path(&format!("{name}.properties")), config).unwrap();
    }

    fn command(&self, arguments: &str) -> Command {
        // `OTTLA_BIN` runs these tests on another build, such as an earlier release.
        let ottla = std::env::var("OTTLA_BIN").unwrap_or(env!("CARGO_BIN_EXE_ottla").to_owned());
        let mut words = self.wrapper.split(' ').chain([&*ottla]).chain(arguments.split(' '));
        let mut command = Command::new(words.next().unwrap());
        command.args(words).current_dir(&self.directory).kill_on_drop(true).stdin(Stdio::null());
        command.env("OTTLA_BOOTSTRAP", &self.bootstrap).env("OTTLA_PROFILE", "");
        command.env("XDG_CONFIG_HOME", self.path("profiles")).env_remove("OTTLA_LOG");
        command.env_remove("OTTLA_BIN");
        command
    }

    /// Returns standard output.
    async fn expect(&self, arguments: &str, outcome: Outcome) -> String {
        let output =
            timeout(LONG, self.command(arguments).output()).await.expect(arguments).unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        let is_expected = match outcome {
            Succeeds => output.status.success(),
            Fails(message) => !output.status.success() && errors.contains(message),
            Any | Starts => output.status.code().is_some_and(|code| code != 2),
        };
        assert!(is_expected, "{arguments}: expected {outcome:?}, but {}: {errors}", output.status);
        String::from_utf8(output.stdout).unwrap()
    }

    /// Starts the node `name`, and returns once it is ready.
    async fn start(&mut self, name: &str, overrides: &str) -> Child {
        let log = fs::File::create(self.path(&format!("{name}.log"))).unwrap();
        let mut command = self.command(&format!("server {name}.properties{overrides}"));
        let node = command.stdout(Stdio::null()).stderr(log).spawn().unwrap();
        self.bootstrap = self.logged(name, r#""message":"ready""#, "servers").await;
        node
    }

    /// Waits for a log line with `part`, and returns one of its fields.
    async fn logged(&self, name: &str, part: &str, field: &str) -> String {
        let line: Value = eventually(part, || {
            let log = fs::read_to_string(self.path(&format!("{name}.log"))).unwrap();
            assert!(log.lines().all(|line| !line.starts_with("error")), "{log}");
            serde_json::from_str(log.lines().find(|line| line.contains(part))?).ok()
        })
        .await;
        line.get("fields").unwrap_or(&line)[field].as_str().unwrap().to_owned()
    }

    /// Starts the voter. Returns it, and the option with which the other node joins as a learner.
    async fn start_voter(&mut self) -> (Child, String) {
        let voter = self.start("voter", "").await;
        let seed = self.logged("voter", "listening for other nodes", "address").await;
        (voter, format!(" --override ottla.seeds={seed}"))
    }

    async fn produce(&self, topic: &str) {
        fs::write(self.path("records"), "a\nb\nc\n").unwrap();
        self.expect(&format!("produce {topic} -f records"), Succeeds).await;
    }

    async fn count_records(&self, topic: &str) -> usize {
        let consume = format!("consume {topic} --from-beginning --until-end");
        self.expect(&consume, Succeeds).await.lines().count()
    }

    async fn run_offline_commands(&self, state: &str, is_live: bool) {
        // `debug bundle` replaces no file.
        fs::remove_file(self.path("bundle.tar.gz")).ok();
        let before = snapshot(&self.path("node"));
        for (arguments, live, stopped) in OFFLINE {
            let outcome = if is_live { *live } else { *stopped };
            if !matches!(outcome, Starts) {
                self.expect(arguments, outcome).await;
                let cause = format!("beside a {state} node, '{arguments}'");
                assert_unchanged(&before, &snapshot(&self.path("node")), &cause);
            }
        }
    }

    /// The node's own background writes would hide those of a command.
    async fn run_offline_commands_beside(&self, node: &Child, state: &str) {
        kill_process(pid(node), Signal::STOP).unwrap();
        waitpid(Some(pid(node)), WaitOptions::UNTRACED).unwrap();
        self.run_offline_commands(state, true).await;
        kill_process(pid(node), Signal::CONT).unwrap();
    }

    /// The node must run, and keeps writing checkpoints, so this compares what clients can change.
    async fn run_dry_runs(&self) {
        let contents = async || {
            let resources = self.expect("export", Succeeds).await;
            let offsets = self.expect("group describe g", Succeeds).await;
            let nodes = self.expect("node list", Succeeds).await.lines().count();
            (resources, offsets, nodes, self.count_records("t").await)
        };
        let before = contents().await;
        fs::write(self.path("plan.yaml"), "topics:\n  v:\n    partitions: 1\n").unwrap();
        for (arguments, outcome) in DRY_RUNS {
            self.expect(arguments, *outcome).await;
        }
        assert_eq!(contents().await, before);
    }
}

fn pid(child: &Child) -> Pid {
    Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap()
}

async fn stop(mut node: Child) {
    kill_process(pid(&node), Signal::TERM).unwrap();
    assert!(timeout(LONG, node.wait()).await.unwrap().unwrap().success());
}

#[tokio::test]
async fn no_refused_command_or_dry_run_changes_a_node() {
    let mut site = Site::new().await;
    site.expect("cert secret --file other", Succeeds).await;
    site.configure("stranger", "node.id=3\nlog.dirs=node/a");
    let (_voter, seeds) = site.start_voter().await;
    let node = site.start("node", &seeds).await;
    site.expect("topic create t -p 2 -r 2", Succeeds).await;
    site.produce("t").await;
    site.expect("consume t -g g --from-beginning -n 3", Succeeds).await;
    site.run_dry_runs().await;
    site.run_offline_commands_beside(&node, "running").await;
    stop(node).await;
    site.run_offline_commands("stopped", false).await;

    let verifying = format!("{seeds} --override ottla.log.scrub.interval.ms=100");
    let mut node = site.start("node", &verifying).await;
    // Only a verification of the metadata store notices this damage.
    let files = fs::read_dir(site.path("node/a/quorum")).unwrap().map(|file| file.unwrap().path());
    let wal = files.filter(|path| path.extension().is_some_and(|kind| kind == "log")).max();
    fs::File::options().write(true).open(wal.unwrap()).unwrap().write_all_at(&[7; 4], 0).unwrap();
    site.logged("node", "rewriting the metadata store's damaged write-ahead log", "message").await;
    site.expect("topic create after-verification", Succeeds).await;
    // A lock file that looks stale is a common thing to remove.
    fs::remove_file(site.path("node/b/.lock")).unwrap();
    site.run_offline_commands_beside(&node, "verified").await;
    site.produce("t").await;
    node.kill().await.unwrap();
    site.run_offline_commands("killed", false).await;

    let _node = site.start("node", &seeds).await;
    assert_eq!(site.count_records("t").await, 6);
    assert!(!fs::read_to_string(site.path("node.log")).unwrap().contains("is damaged"));
}

/// `docs/reference/cli.md` is generated from the commands, and another test keeps it current.
#[test]
fn every_offline_command_and_dry_run_has_a_row() {
    let reference = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/cli.md");
    let (reference, mut count) = (fs::read_to_string(reference).unwrap(), 0);
    for section in reference.split("\n## ottla ").skip(1) {
        let name = section.lines().next().unwrap();
        let options = section.lines().find(|line| line.starts_with("Global options:"));
        let is_client = options.is_some_and(|line| line.contains("--profile"));
        let has_row = |arguments: &str| format!("{arguments} ").starts_with(&format!("{name} "));
        if !is_client || section.contains("--config <FILE>`") {
            assert!(OFFLINE.iter().any(|row| has_row(row.0)), "add '{name}' to OFFLINE");
            count += 1;
        } else if section.contains("| `--dry-run` |")
            && !OTHER_SERVERS.iter().any(|prefix| name.starts_with(prefix))
        {
            assert!(DRY_RUNS.iter().any(|row| has_row(row.0)), "add '{name}' to DRY_RUNS");
            count += 1;
        }
    }
    assert!(count > 30, "the format of docs/reference/cli.md has changed: found {count} commands");
}

#[tokio::test]
async fn a_topic_never_displaces_a_nested_directory_of_the_node() {
    let mut site = Site::new().await;
    let layout =
        "log.dirs=voter,voter/disk-0/a/b,voter/linked-0/link\nmetadata.log.dir=voter/metadata-0";
    site.configure("voter", &format!("node.id=1\nottla.bootstrap.voters=1\n{layout}"));
    fs::create_dir_all(site.path("voter/linked-0")).unwrap();
    fs::create_dir(site.path("elsewhere")).unwrap();
    std::os::unix::fs::symlink(site.path("elsewhere"), site.path("voter/linked-0/link")).unwrap();
    let node = site.start("voter", "").await;
    // Each new log goes to the directory with the fewest, which is the outer one while they are equal.
    for topic in ["metadata", "disk", "linked"] {
        site.expect(&format!("topic create {topic} -p 1"), Succeeds).await;
        let error = site.logged("voter", &format!("voter/{topic}-0: a log needs"), "error").await;
        assert!(error.contains("Use another topic name"), "{error}");
        site.expect(&format!("topic delete {topic}"), Succeeds).await;
    }
    site.expect("topic create t -p 2", Succeeds).await;
    site.produce("t").await;
    stop(node).await;
    let _node = site.start("voter", "").await;
    assert_eq!(site.count_records("t").await, 3);
    let names = snapshot(&site.path("voter")).into_keys();
    assert_eq!(names.filter(|path| path.to_string_lossy().contains("-stray")).count(), 0);
}

#[tokio::test]
async fn dev_can_keep_its_logs_in_its_own_directory() {
    let site = Site::new().await;
    let ports = "--kafka-port 0 --cluster-port 0 --http-port 0 --registry-port 0";
    let overrides = "--override log.dirs=data --override ottla.log.format=json";
    let log = fs::File::create(site.path("dev.log")).unwrap();
    let mut command = site.command(&format!("dev --dir data {ports} {overrides}"));
    let node = command.stdout(Stdio::null()).stderr(log).spawn().unwrap();
    site.logged("dev", r#""message":"ready""#, "servers").await;
    stop(node).await;
}

mod as_root {
    use super::*;

    const USER: u32 = 65_534;
    /// Lets the user read the binary and its libraries wherever they are, but write only its own files.
    const AS_USER: &str = "setpriv --reuid=65534 --regid=65534 --clear-groups \
                           --inh-caps=+dac_read_search --ambient-caps=+dac_read_search";

    async fn site_of_user() -> Site {
        let mut site = Site::new().await;
        for path in snapshot(site.directory.path()).keys() {
            std::os::unix::fs::chown(path, Some(USER), Some(USER)).unwrap();
        }
        site.wrapper = AS_USER;
        site
    }

    fn assert_owned_by_user(path: &Path) {
        let mut foreign = snapshot(path);
        foreign.retain(|_, file| file.1 != USER);
        assert!(foreign.is_empty(), "{:?}", foreign.keys());
    }

    #[tokio::test]
    #[ignore = "needs root to run as two users"]
    async fn a_recovery_and_a_restore_keep_the_owner() {
        let mut site = site_of_user().await;
        let (mut voter, seeds) = site.start_voter().await;
        stop(site.start("node", &seeds).await).await;
        voter.kill().await.unwrap();

        site.wrapper = "env";
        let before = snapshot(&site.path("node"));
        let recover = "quorum recover -c node.properties";
        let plan = site.expect(recover, Succeeds).await;
        assert_unchanged(&before, &snapshot(&site.path("node")), recover);
        let token = plan.rsplit_once("--confirm ").unwrap().1.trim();
        // A third user with access to every file.
        site.wrapper = "setpriv --reuid=65533 --regid=65534 --clear-groups \
                        --inh-caps=+dac_override --ambient-caps=+dac_override";
        site.expect(&format!("{recover} --confirm {token}"), Fails("as user 65534, or as root"))
            .await;
        assert_unchanged(&before, &snapshot(&site.path("node")), "a third user's recovery");
        site.wrapper = "env";
        site.expect(&format!("{recover} --confirm {token}"), Succeeds).await;
        assert_owned_by_user(&site.path("node"));
        site.wrapper = AS_USER;
        site.start("node", "").await.kill().await.unwrap();

        site.wrapper = "env";
        fs::create_dir(site.path("new")).unwrap();
        std::os::unix::fs::chown(site.path("new"), Some(USER), Some(USER)).unwrap();
        site.configure("new", "node.id=7\nlog.dirs=new");
        site.expect("cluster restore -c new.properties", Succeeds).await;
        assert_owned_by_user(&site.path("new"));
        site.expect("remote check -c new.properties", Succeeds).await;
        assert_owned_by_user(&site.path("bucket"));
    }

    #[tokio::test]
    #[ignore = "needs root to run as two users"]
    async fn a_start_after_one_as_root_names_the_file_and_its_owner() {
        let mut site = site_of_user().await;
        stop(site.start("voter", "").await).await;
        site.wrapper = "env";
        let as_root = site.start("voter", "").await;
        site.logged("voter", "running as root in another user's directory", "directory").await;
        stop(as_root).await;

        site.wrapper = AS_USER;
        let before = snapshot(&site.path("voter"));
        let output = site.command("server voter.properties").output().await.unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        let named = error.split_once(" belongs to user 0, but this process runs as user 65534");
        let named = named.expect(&error).0.rsplit(' ').next().unwrap();
        assert_eq!(fs::metadata(site.path(named)).expect(&error).uid(), 0);
        assert!(error.contains("chown -R 65534") && !error.contains("voter/state"), "{error}");
        assert_unchanged(&before, &snapshot(&site.path("voter")), "the refused start");
    }
}
