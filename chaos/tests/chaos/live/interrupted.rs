//! A run that is ended in the middle leaves nothing behind.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use chaos::kill;
use rustix::process::{Pid, Signal, kill_process};

/// How often to look whether everything is gone, before it is taken for left behind.
const LOOKS: u32 = 1_000;

/// With disks that can lose their power, where there are the rights for that.
const SCENARIO: &str = r#"
name = "interrupted"
description = "Something goes on all the time."
seconds = 60

[[step]]
at = 1
for = 50
fault = "kill"
target = "one"

[[step]]
at = 55
for = 1
fault = { power-cut = { torn = false } }
target = "all"
"#;

/// A run that has killed a node, and keeps its files in `scratch`.
fn begun(scratch: &Path) -> Child {
    let scenario = tempfile::Builder::new().suffix(".toml").tempfile().unwrap();
    fs::write(&scenario, SCENARIO).unwrap();
    let mut run = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .arg("run")
        .arg(scenario.path())
        .env("TMPDIR", scratch)
        .env("OTTLA_BIN", fs::canonicalize(kill::binary().unwrap()).unwrap())
        .current_dir(scratch)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(run.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains(" s: kill")), "it ends before");
    // It goes on saying what it does.
    thread::spawn(move || lines.for_each(drop));
    run
}

/// The processes that have to do with `scratch`: by their command, by their environment, which all
/// that a run starts inherit, or by what is mounted where they are.
fn left(scratch: &Path) -> Vec<String> {
    let scratch = scratch.to_str().unwrap();
    let processes = fs::read_dir("/proc").unwrap().filter_map(|entry| {
        let process = entry.ok()?.path();
        // One that has ended meanwhile has none.
        let said = |file| {
            let said = fs::read(process.join(file)).ok()?;
            Some(String::from_utf8_lossy(&said).replace('\0', " "))
        };
        let is_of_run = |file| said(file).is_some_and(|said| said.contains(scratch));
        ["cmdline", "environ", "mounts"].into_iter().any(is_of_run).then(|| said("cmdline"))?
    });
    processes.collect()
}

fn ended_by(signal: Signal) -> tempfile::TempDir {
    let scratch = tempfile::tempdir().unwrap();
    let run = begun(scratch.path());
    assert!(!left(scratch.path()).is_empty(), "its nodes are not found");
    end(run, signal, scratch)
}

/// Ends a run that keeps its files in `scratch`, and waits until none of its processes is left.
fn end(mut run: Child, signal: Signal, scratch: tempfile::TempDir) -> tempfile::TempDir {
    kill_process(Pid::from_child(&run), signal).unwrap();
    assert!(!run.wait().unwrap().success());
    // Who is killed is there for a moment yet.
    for _ in 0..LOOKS {
        if left(scratch.path()).is_empty() {
            return scratch;
        }
        thread::sleep(Duration::from_millis(20));
    }
    panic!("{:?}", left(scratch.path()));
}

#[test]
#[ignore = "slow"]
fn a_run_that_is_interrupted_leaves_no_process_mount_or_file() {
    let scratch = ended_by(Signal::INT);
    let files: Vec<_> = fs::read_dir(scratch.path()).unwrap().collect();
    assert!(files.is_empty(), "{files:?}");
}

#[test]
#[ignore = "slow"]
fn a_hunt_for_planted_bugs_that_is_interrupted_leaves_no_process_mount_or_file() {
    let scratch = tempfile::tempdir().unwrap();
    let hunt = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .arg("bugs")
        .env("TMPDIR", scratch.path())
        .env("OTTLA_BIN", fs::canonicalize(kill::binary().unwrap()).unwrap())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    // Itself, the run that it has started, and a node of that.
    let has_begun = || {
        thread::sleep(Duration::from_millis(20));
        left(scratch.path()).len() >= 3
    };
    assert!((0..LOOKS).any(|_| has_begun()), "it does not begin");
    let scratch = end(hunt, Signal::INT, scratch);
    let files: Vec<_> = fs::read_dir(scratch.path()).unwrap().collect();
    assert!(files.is_empty(), "{files:?}");
}

#[test]
#[ignore = "slow"]
fn a_run_that_is_killed_leaves_no_process_or_mount() {
    ended_by(Signal::KILL);
}
