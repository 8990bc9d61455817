//! Runs queries that read no topic, and watches their processes.

use std::{fs, future::pending, hint::black_box, net::TcpListener, time::Duration};

use futures::{FutureExt as _, TryStreamExt as _};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{sync::Semaphore, time::sleep};

use super::{memory::Cgroups, *};
use crate::{
    adhoc::{Limits, tests::Fixture},
    model::{ErrorKind, Field, SqlType},
};

/// Does not yield, and does not end.
const SLOW: &str =
    "SELECT levenshtein(repeat('a', 3000000 + value), repeat('b', 3000000)) FROM range(1)";
const ENDLESS: &str = "SELECT value FROM range(9000000000000)";

fn fixture() -> (Fixture, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    (Fixture::new(listener.local_addr().unwrap().to_string()), listener)
}

async fn run(arguments: &'static [&'static str], request: Request) -> Result<Response> {
    start(arguments, request, Choices::default(), Warnings::default(), (), pending()).await
}

/// The children of this thread, which runs all tasks of its test. It includes zombies.
fn children() -> Vec<i32> {
    let listed = fs::read_to_string("/proc/thread-self/children").unwrap();
    listed.split_whitespace().map(|pid| pid.parse().unwrap()).collect()
}

fn only_child() -> i32 {
    let [pid] = children()[..] else { panic!("the children are {:?}", children()) };
    pid
}

/// Every test's child runs this test, up to its first line.
#[tokio::test]
async fn a_child_is_confined() {
    exit_if_child();
    let (fixture, _broker) = fixture();
    let _running = fixture.start(ENDLESS).await.unwrap();
    let read = |file: &str| fs::read_to_string(format!("/proc/{}/{file}", only_child())).unwrap();
    let limit = |name: &str| -> usize {
        let limits = read("limits");
        let line = limits.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    let stacks = crate::adhoc::threads::stack_bytes(fixture.limits.parallelism);
    assert_eq!(limit("Max data size"), ((4 * 8 + 256) << 20) + stacks);
    assert_eq!(limit("Max core file size"), 0);
    assert_eq!(read("oom_score_adj"), "1000\n");
}

#[tokio::test]
async fn an_interruption_or_a_cancellation_reaps_the_child_before_it_frees_the_slot() {
    let (fixture, _broker) = fixture();
    let slots = Arc::new(Semaphore::new(1));
    // The last one waits for a broker that never responds.
    for (text, is_cancelled) in [
        (SLOW, false),
        (SLOW, true),
        (ENDLESS, false),
        (ENDLESS, true),
        ("SELECT * FROM t", false),
        ("SELECT * FROM t", true),
    ] {
        let (interrupt, interrupted) = oneshot::channel();
        let (request, slot) = (fixture.request(text), Arc::clone(&slots).try_acquire_owned());
        let interrupted = interrupted.map(Result::unwrap);
        let (choices, warnings) = Default::default();
        let query = start(CHILD_ARGUMENTS, request, choices, warnings, slot.unwrap(), interrupted);
        let mut query = Box::pin(futures::future::maybe_done(query));
        while query.as_mut().now_or_never().is_none()
            && (children().is_empty() || text.contains("range"))
        {
            sleep(Duration::from_millis(1)).await;
        }
        only_child();
        // Nothing reads the rows meanwhile.
        let query = (!is_cancelled).then_some(query);
        let _interrupt = match is_cancelled {
            true => Some(interrupt),
            false => interrupt.send(Error::statement("stop")).map(|()| None).unwrap(),
        };
        drop(slots.acquire().await.unwrap());
        assert_eq!(children(), [0; 0], "{text}");
        let Some(mut query) = query else { continue };
        query.as_mut().await;
        let rows = async { query.as_mut().take_output().unwrap()?.rows.try_concat().await };
        assert_eq!(rows.await.unwrap_err().message, "stop", "{text}");
    }
}

#[tokio::test]
async fn a_child_that_dies_fails_its_query_with_the_cause() {
    let (fixture, _broker) = fixture();
    for (signal, kind, cause) in [
        (Signal::KILL, ErrorKind::Retriable, "ran out of memory"),
        (Signal::ABORT, ErrorKind::Fatal, "crashed (signal: 6 (SIGABRT))"),
    ] {
        let rows = fixture.start(ENDLESS).await.unwrap().rows;
        kill_process(Pid::from_raw(only_child()).unwrap(), signal).unwrap();
        let error = rows.try_for_each(async |_| Ok(())).await.unwrap_err();
        assert!(error.kind == kind && error.message.contains(cause), "{error}");
        assert_eq!(children(), [0; 0]);
    }
}

/// The child runs this test too.
#[tokio::test]
async fn a_stack_overflow_fails_only_the_query() {
    fn recurse(depth: u64) -> u64 {
        if black_box(depth) == u64::MAX { 0 } else { black_box(recurse(depth + 1)) + 1 }
    }
    if std::env::var_os(launch::MARKER).is_some() {
        rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)
            .unwrap();
        recurse(0);
    }
    let arguments = &["a_stack_overflow_fails_only_the_query"];
    let error = run(arguments, fixture().0.request("SELECT 1")).await.err().unwrap();
    assert!(error.message.contains("overflowed its stack"), "{error}");
}

#[test]
fn rows_that_the_server_cannot_hold_are_rejected() {
    let message = |cost, memory_bytes| {
        let limits = Limits { memory_bytes, parallelism: 1 };
        Admission::new(cost, limits).err().map(|error| error.message).unwrap_or_default()
    };
    assert_eq!(message(20 << 20, 1 << 20), "");
    assert!(message(300 << 20, 1 << 20).contains("the query's memory limit"));
    assert!(message(1 << 45, 1 << 44).contains("the server's free memory"));
}

#[tokio::test]
async fn a_message_has_a_bounded_size_and_only_rows_have_a_body() {
    let huge = [u64::MAX.to_be_bytes(), [0; 8]].concat();
    let with_body = protocol::head(&FromChild::End(None), 1).unwrap();
    for frame in [huge, with_body] {
        let error = protocol::read_head(&mut &frame[..]).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}

#[tokio::test]
async fn a_type_may_nest_more_deeply_than_json() {
    let nested = |depth| {
        let wrap = |inner, level| match level % 3 {
            0 => SqlType::Struct(vec![Field::new("a", inner), Field::new("", SqlType::Date)]),
            1 => SqlType::Array(Box::new(inner)),
            _ => SqlType::Map(Box::new(SqlType::String), Box::new(inner)),
        };
        let decimal = SqlType::Decimal { precision: 9, scale: 2 };
        vec![Column::new("x", (0..depth).fold(decimal, wrap)), Column::new("y", SqlType::Bytes)]
    };
    let frame =
        protocol::head(&FromChild::Columns(protocol::nodes(&nested(128)).unwrap()), 0).unwrap();
    let Ok((FromChild::Columns(nodes), 0)) = protocol::read_head(&mut &frame[..]).await else {
        panic!("the frame has no columns");
    };
    assert_eq!(protocol::columns(nodes).unwrap(), nested(128));
    assert!(protocol::nodes(&nested(129)).err().unwrap().message.contains("128 levels"));
}

#[test]
fn a_query_watches_a_limit_that_the_kernel_does_not_enforce() {
    assert!(memory::can_reserve(1 << 20) && !memory::can_reserve(1 << 60));
    assert_eq!(memory::reason_to_exit(Some(1), None), Some(memory::OVER_LIMIT));
    assert_eq!(memory::reason_to_exit(Some(1 << 60), None), None);
}

#[test]
fn the_largest_query_stops_before_its_cgroup_is_full() {
    const MIB: usize = 1 << 20;
    let root = tempfile::tempdir().unwrap();
    let write = |file: &str, text: String| {
        let path = root.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text + "\n").unwrap();
    };
    let stat = |used: usize| format!("anon {}\nfile {}\nshmem {MIB}", (used - 1) * MIB, 100 * MIB);
    write("pod/memory.max", (2048 * MIB).to_string());
    write("pod/memory.stat", stat(1700));
    write("pod/server/memory.max", "max".into());
    write("pod/server/memory.stat", stat(1000));
    write("pod/server/memory.oom.group", "0".into());
    let cgroups = Cgroups::new(root.path(), "0::/pod/server\n");
    assert!(!cgroups.kill_together());
    write("pod/server/memory.oom.group", "1".into());
    assert!(cgroups.kill_together());
    assert_eq!(cgroups.free_bytes(), Some((348 * MIB, 2048 * MIB)));
    assert!(!cgroups.are_endangered_by(1000 * MIB));
    write("pod/server/memory.high", (1100 * MIB).to_string());
    assert_eq!(cgroups.free_bytes(), Some((100 * MIB, 1100 * MIB)));
    write("pod/server/memory.high", "max".into());
    write("pod/memory.stat", stat(1900));
    assert!(cgroups.are_endangered_by(1000 * MIB) && !cgroups.are_endangered_by(50 * MIB));

    // Inside a container, the listed path of version 1 does not exist.
    write("memory/memory.limit_in_bytes", (64 * MIB).to_string());
    write("memory/memory.stat", format!("rss {MIB}\ntotal_rss {}\ntotal_cache {MIB}", 4 * MIB));
    let cgroups = Cgroups::new(root.path(), "5:cpu:/other\n4:memory:/docker/id\n");
    assert_eq!(
        (cgroups.free_bytes(), cgroups.kill_together()),
        (Some((60 * MIB, 64 * MIB)), false)
    );
}
