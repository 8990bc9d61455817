//! Runs a query in a child process, and supervises that process from the server.
//!
//! The child is the server's own program. It parses, plans, decodes and computes. It has no
//! credentials for the brokers: the server reads for it, with the user's client.
//!
//! Invariants:
//! - A query's slot is free only after its process has been reaped.
//! - The child exits when its socket closes, so it cannot outlive the server.
//! - The rows end without an error only if the child has reported success.
//! - The server holds a bounded part of a query's input and result.
//!
//! | module | side | job |
//! |---|---|---|
//! | `protocol` | both | the messages and their frames |
//! | `launch` | server | starts and reaps the child, and explains its death |
//! | `calls` | server | reads topics and checks rights for the child |
//! | `child` | child | runs the query |
//! | `cluster` | child | sends those calls |
//! | `memory` | both | the operating system's limits |

mod calls;
mod child;
mod cluster;
mod launch;
mod memory;
mod protocol;

use std::{io, sync::Arc};

use futures::{StreamExt as _, stream};
use tokio::{
    io::{AsyncReadExt as _, BufReader},
    net::{UnixStream, unix::OwnedReadHalf},
    sync::{mpsc, oneshot},
    task::JoinSet,
};

pub use self::child::exit_if_child;
use self::{
    calls::Calls,
    launch::Runner,
    memory::Admission,
    protocol::{FromChild, Job},
};
pub(super) use self::{cluster::Cluster, launch::CHILD_ARGUMENTS};
use super::{Choices, Request, Response, Warnings};
use crate::{
    encoding::Reader,
    model::{Column, Error, Result, Row},
};

const READ_BUFFER_BYTES: usize = 64 << 10;

enum Output {
    Columns(Vec<Column>),
    Rows(Vec<Row>, Admission),
}

/// Starts the query, and returns when its columns are known. It stops when the caller drops this
/// future or the rows, or fails when `interrupted` completes, even if its rows are not being read.
/// `arguments` are those of its process.
pub(super) async fn start(
    arguments: &'static [&'static str],
    request: Request,
    choices: Choices,
    warnings: Warnings,
    slot: impl Send + 'static,
    interrupted: impl Future<Output = Error> + Send + 'static,
) -> Result<Response> {
    let (sender, mut outputs) = mpsc::channel(1);
    let (ended, end) = oneshot::channel();
    tokio::spawn(async move {
        let result = supervise(arguments, request, choices, warnings, sender, interrupted).await;
        drop(slot);
        drop(ended.send(result));
    });
    let end = async { end.await.unwrap_or_else(|_| Err(lost())) };
    let Some(Output::Columns(columns)) = outputs.recv().await else {
        return Err(end.await.err().unwrap_or_else(lost));
    };
    let rows = stream::try_unfold((outputs, end, None), |(mut outputs, end, previous)| async {
        // The caller has converted the previous rows by now.
        drop::<Option<Admission>>(previous);
        match outputs.recv().await {
            Some(Output::Rows(rows, admission)) => {
                Ok(Some((rows, (outputs, end, Some(admission)))))
            }
            Some(Output::Columns(_)) => Err(lost()),
            None => end.await.map(|()| None),
        }
    });
    Ok(Response { columns, rows: rows.boxed() })
}

/// Returns after the child has stopped.
async fn supervise(
    arguments: &'static [&'static str],
    request: Request,
    choices: Choices,
    warnings: Warnings,
    sender: mpsc::Sender<Output>,
    interrupted: impl Future<Output = Error>,
) -> Result<()> {
    let (runner, socket) = Runner::start(arguments, request.limits).map_err(|error| {
        Error::retriable(format!(
            "cannot start the query's process: {error}; check the server's limits on processes, \
             files and memory"
        ))
    })?;
    let result = tokio::select! {
        biased;
        error = interrupted => Ok(Err(error)),
        () = sender.closed() => Ok(Ok(())),
        result = converse(socket, request, choices, &warnings, &sender) => result,
    };
    match result {
        Ok(result) => {
            runner.stop().await;
            result
        }
        Err(error) => Err(runner.explain(&error).await),
    }
}

/// The outer error means that the child broke off.
async fn converse(
    socket: UnixStream,
    request: Request,
    choices: Choices,
    warnings: &Warnings,
    sender: &mpsc::Sender<Output>,
) -> io::Result<Result<()>> {
    let (reader, writer) = socket.into_split();
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, reader);
    let calls = Arc::new(Calls::new(request.client.clone(), request.registry.rights(), writer));
    calls.send(&Job::new(&request, choices), &[]).await?;
    let mut running = JoinSet::new();
    loop {
        let (message, body_bytes) = protocol::read_head(&mut reader).await?;
        let output = match message {
            FromChild::Call(id, call) => {
                while let Some(finished) = running.try_join_next() {
                    finished?;
                }
                running.spawn(Arc::clone(&calls).serve(id, call));
                continue;
            }
            FromChild::Rejected(rejected) => {
                (request.on_rejected)(rejected);
                continue;
            }
            FromChild::Warnings(added) => {
                warnings.lock().extend(added);
                continue;
            }
            FromChild::Columns(nodes) => Output::Columns(protocol::columns(nodes)?),
            FromChild::Rows { cost } => {
                // While the previous rows are unread, these stay in the child.
                drop(sender.reserve().await);
                let admission = match Admission::new(cost.max(body_bytes), request.limits) {
                    Ok(admission) => admission,
                    Err(error) => return Ok(Err(error)),
                };
                Output::Rows(read_rows(&mut reader, body_bytes).await?, admission)
            }
            FromChild::End(failure) => return Ok(failure.map_or(Ok(()), |it| Err(it.0))),
        };
        drop(sender.send(output).await);
    }
}

async fn read_rows(reader: &mut BufReader<OwnedReadHalf>, bytes: usize) -> io::Result<Vec<Row>> {
    let mut body = vec![0; bytes];
    reader.read_exact(&mut body).await?;
    let (mut body, mut rows) = (Reader::new(&body), Vec::new());
    while !body.rest().is_empty() {
        rows.push(body.row().map_err(|_| protocol::invalid("a row does not decode"))?);
    }
    Ok(rows)
}

fn lost() -> Error {
    Error::retriable("the query has stopped without a result; run it again")
}

#[cfg(test)]
mod tests {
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
        let read =
            |file: &str| fs::read_to_string(format!("/proc/{}/{file}", only_child())).unwrap();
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
            let query =
                start(CHILD_ARGUMENTS, request, choices, warnings, slot.unwrap(), interrupted);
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
        let stat =
            |used: usize| format!("anon {}\nfile {}\nshmem {MIB}", (used - 1) * MIB, 100 * MIB);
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
}
