//! A service's sockets and stop signals.

use std::{io, net::SocketAddr, thread};

use ottla_core::http::Accept;
use tokio::{
    net::{TcpListener, TcpStream},
    signal::unix::{SignalKind, signal},
    sync::oneshot,
};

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
