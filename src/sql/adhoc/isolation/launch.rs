//! Starts and reaps a query's process, and explains why it died.

use std::{
    env, fs, io,
    os::{
        fd::OwnedFd,
        unix::{net::UnixStream as BlockingStream, process::ExitStatusExt as _},
    },
    process::{ExitStatus, Stdio},
    sync::Once,
    time::Duration,
};

use rustix::process::Signal;
use tokio::{
    io::AsyncReadExt as _,
    net::UnixStream,
    process::{Child, ChildStderr, Command},
    task::JoinHandle,
    time::timeout,
};
use tracing::warn;

use super::memory;
use crate::{adhoc::Limits, model::Error};

/// The name that `ps` shows.
pub(super) const NAME: &str = "ottla-sql-adhoc";
/// The variable that marks a child.
pub(super) const MARKER: &str = "OTTLA_ADHOC_CHILD";
/// Unlike the program's path, this still names the running build after an upgrade has replaced it.
const OWN_PROGRAM: &str = "/proc/self/exe";
/// The child inherits only these variables, because any other may hold a secret.
const INHERITED: [&str; 8] = [
    "HOSTALIASES",
    "LD_LIBRARY_PATH",
    "LOCALDOMAIN",
    "RES_OPTIONS",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
    "TZ",
    "TZDIR",
];
/// The limit counts mapped memory, so jemalloc must reuse or unmap what the query has freed.
const ALLOCATOR: (&str, &str) = ("_RJEM_MALLOC_CONF", "narenas:1,retain:false,dirty_decay_ms:1000");
/// How much of the end of the child's standard error is kept.
const STDERR_BYTES: usize = 4096;
/// How long a child that has closed its socket may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The arguments with which this program reaches [`exit_if_child`](super::exit_if_child).
pub(in crate::adhoc) const CHILD_ARGUMENTS: &[&str] = if cfg!(test) {
    &["--exact", "adhoc::isolation::tests::a_child_is_confined", "--nocapture"]
} else {
    &[]
};

/// The process of one query.
pub(super) struct Runner {
    child: Child,
    stderr: JoinHandle<String>,
    limits: Limits,
}

impl Runner {
    /// The child waits for its job on the socket.
    pub(super) fn start(arguments: &[&str], limits: Limits) -> io::Result<(Self, UnixStream)> {
        let (ours, theirs) = BlockingStream::pair()?;
        ours.set_nonblocking(true)?;
        let ours = UnixStream::from_std(ours)?;
        let inherited = INHERITED.into_iter().filter_map(|name| Some((name, env::var_os(name)?)));
        let mut child = Command::new(OWN_PROGRAM)
            .arg0(NAME)
            .args(arguments)
            .env_clear()
            .envs(inherited)
            .envs([(MARKER, "1"), ALLOCATOR])
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            // Ctrl-C must reach only the server, which then ends its queries with a cause.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        child.id().into_iter().for_each(prefer_as_victim);
        let stderr = tokio::spawn(tail(child.stderr.take()));
        Ok((Self { child, stderr, limits }, ours))
    }

    pub(super) async fn stop(mut self) {
        drop(self.child.kill().await);
    }

    /// Stops a child whose socket failed with `broken`, and returns the query's error.
    pub(super) async fn explain(self, broken: &io::Error) -> Error {
        let unexplained = || {
            warn!(error = %broken, "lost the connection to an ad-hoc query");
            Error::fatal(format!("the query's process failed: {broken}; report this as a bug"))
        };
        let Self { mut child, stderr, limits } = self;
        let Ok(Ok(status)) = timeout(EXIT_TIMEOUT, child.wait()).await else {
            drop(child.kill().await);
            return unexplained();
        };
        if status.success() {
            return unexplained();
        }
        let stderr = stderr.await.unwrap_or_default();
        warn!(%status, stderr, "the process of an ad-hoc query died");
        cause(status, &stderr, limits)
    }
}

/// Makes the kernel kill the child before any other process when memory runs out.
fn prefer_as_victim(pid: u32) {
    static LOGGED: Once = Once::new();
    if let Err(error) = fs::write(format!("/proc/{pid}/oom_score_adj"), "1000") {
        LOGGED.call_once(|| {
            warn!(%error, "cannot set oom_score_adj; the kernel may kill the server for a query");
        });
    }
}

async fn tail(stderr: Option<ChildStderr>) -> String {
    let (mut kept, mut buffer) = (Vec::new(), vec![0; STDERR_BYTES]);
    if let Some(mut stderr) = stderr {
        while let Ok(count @ 1..) = stderr.read(&mut buffer).await {
            kept.extend_from_slice(&buffer[..count]);
            kept.drain(..kept.len().saturating_sub(STDERR_BYTES));
        }
    }
    String::from_utf8_lossy(&kept).trim().to_owned()
}

/// Rust aborts after a failed allocation and after a stack overflow, so only its message differs.
fn cause(status: ExitStatus, stderr: &str, limits: Limits) -> Error {
    if stderr.contains("has overflowed its stack") {
        Error::statement("the query is nested too deeply, and overflowed its stack; split it")
    } else if memory::reports_exhaustion(stderr) || status.code() == Some(memory::OVER_LIMIT) {
        memory::exceeded(limits)
    } else if status.code() == Some(memory::CONTAINER_FULL) {
        memory::container_full()
    } else if status.signal() == Some(Signal::KILL.as_raw()) {
        Error::retriable(
            "the query's process was killed, probably because the server's machine or container \
             ran out of memory; make the query smaller, or run it when fewer others do",
        )
    } else {
        Error::fatal(format!(
            "the query's process crashed ({status}); the server's log has the details"
        ))
    }
}
