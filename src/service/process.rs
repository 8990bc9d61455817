//! The process of a service with a binary of its own: its sockets, signals and exit.

use std::{
    collections::BTreeMap, env, io, net::SocketAddr, process::ExitCode, thread, time::Duration,
};

use ottla_core::http::Accept;
use ottla_logging::print_error;
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::Runtime,
    signal::unix::{SignalKind, signal},
    sync::oneshot,
};

/// How long the exit waits for blocked threads, such as a DNS lookup.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The listener of a REST API.
pub struct Socket(pub TcpListener);

impl Accept for Socket {
    type Stream = TcpStream;

    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, address) = self.0.accept().await?;
        // It fails only if the client has closed the connection, which the first read reports.
        let _ = stream.set_nodelay(true);
        Ok((stream, address))
    }
}

/// Completes at SIGTERM or SIGINT, and optionally at the end of standard input.
pub fn stop_requested(with_stdin: bool) -> io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let (open, closed) = oneshot::channel::<()>();
    if with_stdin {
        thread::Builder::new().name("stdin".to_owned()).spawn(move || {
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            drop(open);
        })?;
    }
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = closed, if with_stdin => {}
        }
    })
}

/// The environment variables that are valid Unicode.
#[must_use]
pub fn variables() -> BTreeMap<String, String> {
    env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Runs the service, and then stops the runtime.
pub fn run_to_end<T>(runtime: Runtime, service: impl Future<Output = T>) -> T {
    let result = runtime.block_on(service);
    runtime.shutdown_timeout(EXIT_TIMEOUT);
    result
}

/// Runs the body of `main`, reports its panics and its error, and flushes the log.
pub fn run_main(main: impl FnOnce() -> anyhow::Result<()>) -> ExitCode {
    ottla_logging::report_panics(false);
    let result = main().inspect_err(|error| print_error(&format!("error: {error:#}\n")));
    // If the flush fails, only the exit status can still report that audit lines are lost.
    if ottla_logging::flush() && result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
