//! Starts the services of a process on their HTTP listeners.
//!
//! A port is reserved before the node starts, so that a conflict is reported early, and rejects
//! connections until the node is ready.

use std::{fmt, io, net::SocketAddr, sync::Arc};

use axum::Router;
use ottla_access::net::{Listener, SocketBuffers, TcpListener};
use ottla_core::{
    config::{Address, NodeConfig},
    http::{Accept, Tls},
    link::LinkHost,
    service::{ConsoleSettings, Host, Service, ServiceName},
    tls::FileValues,
};
use ottla_observability::Registry;
use tracing::info;

use super::{ListenerExposure, listener_of};
use crate::{Node, ProcessError, endpoint::start_tls};

/// Starts a service that serves HTTP on the listener.
type Start = Box<dyn FnOnce(Arc<dyn Host>, ServiceListener, Option<Tls>) -> Arc<dyn Service>>;
/// Creates the console, without starting a task.
pub(crate) type CreateConsole = Box<dyn FnOnce(ConsoleSettings) -> ConsoleParts>;
/// Connects the console to the node.
pub(crate) type AttachConsole = Box<dyn FnOnce(Arc<dyn Host>) -> Arc<dyn Service>>;
/// Starts the service of cluster links.
pub(crate) type StartLinks = Box<dyn FnOnce(Arc<dyn Host>, Arc<dyn LinkHost>) -> Arc<dyn Service>>;

/// The services that are part of the binary.
#[derive(Default)]
pub struct Launchers {
    pub services: Vec<Launcher>,
    pub console: Option<CreateConsole>,
    pub links: Option<StartLinks>,
    /// Runs after a stop signal, while the node still serves. It may block.
    pub before_stop: Option<Box<dyn FnOnce()>>,
}

/// The console, which shares the operator endpoint's listener.
pub struct ConsoleParts {
    /// At least one route, and no fallback. The routes check access themselves, and are served
    /// from before the node starts.
    pub router: Router,
    /// Called once the node is ready and the console is enabled.
    pub attach: AttachConsole,
}

/// A service with its own listener.
pub struct Launcher {
    pub name: ServiceName,
    pub start: Start,
    /// Whether the service uses a free port if the configured one is taken.
    pub accepts_any_port: bool,
}

impl fmt::Debug for Launchers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Launchers").field("services", &self.services).finish_non_exhaustive()
    }
}

impl fmt::Debug for ConsoleParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsoleParts").finish_non_exhaustive()
    }
}

impl fmt::Debug for Launcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Launcher").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The open HTTP listener of a service.
#[derive(Debug)]
pub struct ServiceListener(TcpListener);

impl Accept for ServiceListener {
    type Stream = tokio::net::TcpStream;

    fn accept(&mut self) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send {
        Listener::accept(&mut self.0)
    }
}

/// An enabled service that has not started yet.
pub(crate) struct Reserved {
    launcher: Launcher,
    address: Address,
    /// `None` if the port is taken and the service accepts another.
    socket: Option<TcpListener>,
    tls: Option<Tls>,
}

impl Reserved {
    /// Reserves the ports of the enabled services, and loads their TLS files.
    pub(crate) fn all(
        launchers: Vec<Launcher>,
        config: &NodeConfig,
        tls_files: &FileValues,
        metrics: &Registry,
    ) -> Result<Vec<Self>, ProcessError> {
        let mut all = Vec::new();
        for launcher in launchers {
            let (address, what) = match launcher.name {
                ServiceName::Registry => {
                    (config.registry_listener(), "set up TLS for ottla.registry.listener")
                }
                // They have no listener of their own.
                ServiceName::Console | ServiceName::Links => continue,
            };
            let Some(address) = address else { continue };
            let tls = start_tls(listener_of(launcher.name), config, tls_files, metrics)
                .map_err(|source| ProcessError::System { what, source })?;
            let socket = match reserve(&address.host, address.port) {
                Ok(socket) => Some(socket),
                Err(_) if launcher.accepts_any_port => None,
                Err(source) => return Err(bind_error(&address, source)),
            };
            all.push(Self { launcher, address, socket, tls });
        }
        Ok(all)
    }

    /// Starts the service, and returns its name and URL.
    pub(crate) fn start(mut self, node: &Node) -> Result<(ServiceName, String), ProcessError> {
        let (socket, bound) = self.open().map_err(|source| bind_error(&self.address, source))?;
        let Self { launcher: Launcher { name, start, .. }, tls, .. } = self;
        let url = format!("{}://{bound}", if tls.is_some() { "https" } else { "http" });
        let exposes_credentials = tls.is_none() && !bound.ip().to_canonical().is_loopback();
        let start = |host| start(host, ServiceListener(socket), tls);
        let exposure = ListenerExposure::always(exposes_credentials);
        node.services.add(name, node.services.with_host(name, exposure, start));
        info!(service = name.as_str(), url, "started a service");
        Ok((name, url))
    }

    /// Two processes can reserve one port, so only listening detects every conflict.
    fn open(&mut self) -> io::Result<(TcpListener, SocketAddr)> {
        let listen = |mut socket: TcpListener| {
            socket.open()?;
            let bound = socket.local_addr()?;
            Ok((socket, bound))
        };
        match self.socket.take().map(listen) {
            Some(opened) if opened.is_ok() || !self.launcher.accepts_any_port => opened,
            _ => listen(reserve(&self.address.host, 0)?),
        }
    }
}

fn reserve(host: &str, port: u16) -> io::Result<TcpListener> {
    TcpListener::reserve_host(host, port, SocketBuffers::default())
}

fn bind_error(address: &Address, source: io::Error) -> ProcessError {
    ProcessError::Bind { address: address.to_string(), source }
}
