//! The ports of the REST API.

use std::{io, net, time::Duration};

use futures::future::join_all;
use ottla_core::{
    base::Blocking,
    http::{Limits, Routes, Server, Streaming, Tls},
    tls::FileValues,
};
use ottla_service::{
    process::Socket,
    settings::{self as shared, Listener},
};
use tokio::{
    net::{TcpListener, TcpSocket, lookup_host},
    sync::watch,
};
use tracing::warn;

use super::ServerError;
use crate::{rest, security::Security, settings::Settings};

/// Of each listener. Each push query and insert stream over HTTP/1.1 takes one.
const CONNECTIONS_MAX: usize = 1024;
const STREAMS_PER_CONNECTION: u32 = 128;
const BACKLOG: u32 = 1024;
/// For a statement of the largest size on a slow network.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Listeners {
    /// With their actual ports. There is at least one.
    bound: Vec<(Listener, net::TcpListener)>,
    tls: Option<(Tls, Blocking)>,
    limits: Limits,
    streaming: Streaming,
}

impl Listeners {
    pub(super) async fn bind(settings: &Settings) -> Result<Self, ServerError> {
        let (config, mut bound, mut tls) = (&settings.config, Vec::new(), None);
        if settings.listeners.iter().any(|listener| listener.is_https) {
            let loaded = Tls::load(shared::https(config), FileValues::default())
                .map_err(ServerError::Https)?;
            tls = Some((loaded, Blocking::threads("tls", 1, 1).map_err(ServerError::Thread)?));
        }
        for listener in &settings.listeners {
            let socket = bind(listener).await.map_err(|cause| failed(listener, cause))?;
            let port = socket.local_addr().map_err(|cause| failed(listener, cause))?.port();
            if settings.authenticates() && !listener.is_https && !listener.is_loopback() {
                warn!(%listener, "callers send their passwords unencrypted; use an https listener");
            }
            bound.push((Listener { port, ..listener.clone() }, socket));
        }
        let idle_seconds = config.number("ksql.idle.connection.timeout.seconds").unsigned_abs();
        let limits = Limits {
            connections: CONNECTIONS_MAX,
            body_timeout: BODY_TIMEOUT,
            idle_timeout: Duration::from_secs(idle_seconds),
            ..Limits::default()
        };
        let streaming = Streaming {
            streams: STREAMS_PER_CONNECTION,
            stall_timeout: config.millis("ottla.sql.rest.stall.timeout.ms"),
            open_bodies: rest::OPEN_BODIES,
        };
        Ok(Self { bound, tls, limits, streaming })
    }

    pub(super) fn first(&self) -> &Listener {
        &self.bound[0].0
    }

    /// Serves until `until` completes, and returns its result. The ports stay open afterwards, and
    /// new connections wait for the next call.
    pub(super) async fn serve<T>(
        &self,
        routes: impl Fn() -> Routes<Security>,
        until: impl Future<Output = T>,
    ) -> Result<T, ServerError> {
        let (stopping, mut servers) = (watch::Sender::new(false), Vec::new());
        for (listener, socket) in &self.bound {
            let socket = socket.try_clone().and_then(TcpListener::from_std);
            let socket = Socket(socket.map_err(|cause| failed(listener, cause))?);
            let tls = self.tls.as_ref().filter(|_| listener.is_https).map(|(tls, _)| tls.clone());
            let server = Server { limits: self.limits.clone(), tls };
            let mut stopping = stopping.subscribe();
            let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
            servers.push(server.serve_streaming(socket, routes(), self.streaming.clone(), stopped));
        }
        let until = async {
            let result = until.await;
            stopping.send_replace(true);
            result
        };
        let reload_tls = async {
            if let Some((tls, blocking)) = self.tls.clone() {
                tls.watch(blocking).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            (result, _) = async { tokio::join!(until, join_all(servers)) } => Ok(result),
            never = reload_tls => never,
        }
    }
}

fn failed(listener: &Listener, cause: io::Error) -> ServerError {
    ServerError::Listen { address: listener.to_string(), cause }
}

/// Binds the first address of the host that is available.
async fn bind(listener: &Listener) -> io::Result<net::TcpListener> {
    let bind = |address: net::SocketAddr| {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        // Connections inherit it. It ends a silent push query whose client has vanished.
        socket.set_keepalive(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)?.into_std()
    };
    let mut result = Err(io::Error::other("the host has no address"));
    for address in lookup_host((&*listener.host, listener.port)).await? {
        result = result.or_else(|_| bind(address));
    }
    result
}
