//! Opens and closes the client listeners as the configuration changes (KIP-226).
//!
//! A change is applied whole or not at all. If a port cannot be bound, the current listeners stay
//! and the change is retried. The endpoints that this module publishes always describe open
//! listeners; `lifecycle` registers them with the controller.

use std::{convert::Infallible, io, mem, sync::Arc, time::Duration};

use ottla_access::net::{
    Closing, Handler, ListenError, Listener, ListenerCommand, ListenerCommands, Proposal, Server,
    SocketBuffers,
};
use ottla_cluster::view::{DynamicConfig, Published};
use ottla_core::{
    base::{Blocking, reload::When},
    config::{self, ListenerSet, SecurityProtocol},
};
use ottla_metadata::ConfigResource;
use tokio::{
    sync::{oneshot, watch},
    task::JoinSet,
    time,
};
use tracing::{error, info, warn};

use super::{
    lifecycle::Endpoint,
    tls::{self, Source, TlsListeners},
};

/// The interval between attempts to bind a port.
const RETRY: Duration = Duration::from_secs(5);

/// A listener that has its port.
struct Bound<L> {
    config: config::Listener,
    /// Differs from the configured port if that is 0.
    port: u16,
    state: State<L>,
}

enum State<L> {
    /// Accepts no connections yet.
    Reserved(L),
    Serving {
        close: oneshot::Sender<()>,
        released: oneshot::Receiver<Infallible>,
    },
}

/// The client listeners of a node.
pub struct Listeners<L> {
    config: DynamicConfig,
    published: Published,
    blocking: Blocking,
    bound: Vec<Bound<L>>,
    tls: TlsListeners,
    applied: ListenerSet,
    /// The last failure, if the configuration is not applied.
    failure: Option<String>,
    endpoints: watch::Sender<Vec<Endpoint>>,
}

impl<L: Listener> Listeners<L> {
    /// Opens the sockets that were reserved for the listeners in the node's file, or replaces them
    /// if the dynamic configuration defines others.
    ///
    /// # Errors
    /// If a listener cannot be opened, with its name.
    pub async fn open(
        sockets: Vec<(String, L)>,
        config: DynamicConfig,
        published: Published,
        blocking: Blocking,
        tls: TlsListeners,
    ) -> Result<Self, (String, io::Error)> {
        let node = config.node();
        let applied = ListenerSet::resolve(node.layers(&(), &())).unwrap_or_default();
        let mut bound = Vec::with_capacity(sockets.len());
        for (name, socket) in sockets {
            if applied.controller.iter().any(|one| one.name.eq_ignore_ascii_case(&name)) {
                continue;
            }
            let address = socket.local_addr().map_err(|error| (name.clone(), error))?;
            let (host, port) = (address.ip().to_string(), address.port());
            let config = match node.listeners.iter().find(|one| one.name == name) {
                Some(configured) => configured.clone(),
                None => {
                    config::Listener { name, host, port, protocol: SecurityProtocol::Plaintext }
                }
            };
            bound.push(Bound { config, port, state: State::Reserved(socket) });
        }
        let is_cluster_listener = |one: &config::Listener| one.port == node.cluster_listener.port;
        if !(node.is_controller_only() && applied.controller.iter().all(is_cluster_listener)) {
            warn_of_controllers(&applied.controller);
        }
        let endpoints = watch::Sender::new(endpoints(&node.advertised_listeners, &bound));
        let mut listeners =
            Self { config, published, blocking, bound, tls, applied, failure: None, endpoints };
        // A failure is logged and retried. Meanwhile the file's listeners let an operator fix it.
        if let Err(error) = listeners.apply().await
            && let Some(name) = listeners.weaker_than_configured()
        {
            return Err((name, dynamic_settings_error(&error)));
        }
        let sources = listeners.tls_sources();
        let loaded = listeners.tls.load_new(&sources).await.map_err(|error| {
            let name = match &error {
                ListenError::Tls { listener, .. } => listener.clone(),
                _ => String::new(),
            };
            (name, dynamic_settings_error(&error))
        })?;
        listeners.tls.activate(&sources, loaded);
        for one in &mut listeners.bound {
            if let State::Reserved(socket) = &mut one.state {
                socket.open().map_err(|error| (one.config.name.clone(), error))?;
            }
        }
        Ok(listeners)
    }

    /// The advertised endpoints.
    pub fn endpoints(&self) -> watch::Receiver<Vec<Endpoint>> {
        self.endpoints.subscribe()
    }

    /// Serves the listeners. Returns after `server` has stopped and all connections have closed.
    pub async fn run<H: Handler>(mut self, server: Arc<Server<H>>, mut commands: ListenerCommands) {
        let mut serving = JoinSet::new();
        let mut changes = self.config.subscribe();
        // The configuration may have changed since the listeners were opened.
        changes.mark_changed();
        let mut poll = time::interval_at(time::Instant::now() + tls::POLL, tls::POLL);
        poll.set_missed_tick_behavior(time::MissedTickBehavior::Delay);
        let follow = async {
            // A deadline, because polls would keep restarting a relative sleep.
            let mut retry_at = time::Instant::now() + RETRY;
            loop {
                self.serve(&server, &mut serving);
                tokio::select! {
                    biased;
                    Ok(()) = changes.changed() => {
                        let _ = self.apply().await;
                        retry_at = time::Instant::now() + RETRY;
                    }
                    Some((command, reply)) = commands.recv() => {
                        let outcome = match command {
                            ListenerCommand::Probe(proposal) => self.probe(&proposal).await,
                            ListenerCommand::Apply { tls_keys } => self.apply_now(&tls_keys).await,
                        };
                        // The client may have disconnected.
                        let _ = reply.send(outcome);
                    }
                    Some(_) = serving.join_next() => {}
                    () = time::sleep_until(retry_at), if self.failure.is_some() => {
                        let _ = self.apply().await;
                        retry_at = time::Instant::now() + RETRY;
                    }
                    _ = poll.tick(), if !self.tls.is_empty() => {
                        for source in self.tls_sources() {
                            // A failure is logged and retried.
                            let _ = self.tls.reload(&source, When::Settled).await;
                        }
                    }
                }
            }
        };
        tokio::select! {
            biased;
            () = follow => {}
            () = server.stopping() => {}
        }
        drop(commands);
        while serving.join_next().await.is_some() {}
    }

    /// Starts to accept connections on the listeners that do not yet.
    fn serve<H: Handler>(&mut self, server: &Arc<Server<H>>, serving: &mut JoinSet<()>) {
        for one in self.bound.iter_mut().filter(|one| matches!(one.state, State::Reserved(_))) {
            let (closing, close, released) = Closing::new();
            let state = mem::replace(&mut one.state, State::Serving { close, released });
            let State::Reserved(socket) = state else { continue };
            let (server, config) = (Arc::clone(server), one.config.clone());
            let tls = self.tls.acceptor(&config.name);
            serving.spawn(async move {
                let served =
                    server.serve_until(socket, &config.name, config.protocol, tls, closing);
                if let Err(error) = served.await {
                    warn!(listener = config.name, %error, "a listener has stopped");
                }
            });
        }
    }

    /// Applies the published configuration, and logs a failure once.
    async fn apply(&mut self) -> Result<(), ListenError> {
        let wanted = self.with_layers(|layers| ListenerSet::resolve(layers).ok());
        let outcome = match wanted.filter(|wanted| *wanted != self.applied) {
            Some(wanted) => self.change_to(wanted).await,
            None => Ok(()),
        };
        let failure = outcome.as_ref().err().map(ToString::to_string);
        if let Some(cause) = failure.as_ref().filter(|_| failure != self.failure) {
            error!(
                cause,
                "cannot apply the dynamic listeners; keeping the current ones and retrying"
            );
        }
        self.failure = failure;
        outcome
    }

    /// Applies the published configuration, and reloads the listeners that use one of `tls_keys`.
    async fn apply_now(&mut self, tls_keys: &[String]) -> Result<(), ListenError> {
        let mut outcome = self.apply().await;
        for source in self.tls_sources().iter().filter(|source| source.depends_on(tls_keys)) {
            outcome = outcome.and(self.tls.reload(source, When::Always).await);
        }
        outcome
    }

    /// The published TLS settings of the bound listeners.
    fn tls_sources(&self) -> Vec<Source> {
        let listeners: Vec<_> = self.bound.iter().map(|one| one.config.clone()).collect();
        self.with_layers(|layers| self.tls.sources(layers, &listeners))
    }

    /// The name of a bound listener that the published configuration replaces with a secured one.
    /// Serving it would admit clients that the operator has shut out.
    fn weaker_than_configured(&self) -> Option<String> {
        let wanted = self.with_layers(|layers| ListenerSet::resolve(layers).ok())?.listeners;
        let is_secured = wanted.iter().any(|one| one.protocol != SecurityProtocol::Plaintext);
        let is_replaced = |bound: &&config::Listener| {
            !wanted.iter().any(|one| one.name == bound.name && one.protocol == bound.protocol)
        };
        let replaced = self.bound.iter().map(|one| &one.config).find(is_replaced);
        replaced.filter(|_| is_secured).map(|one| one.name.clone())
    }

    async fn change_to(&mut self, wanted: ListenerSet) -> Result<(), ListenError> {
        let set = wanted.clone();
        let advertised = self.blocking.run(move || set.advertised_with_host_names()).await;
        let advertised = advertised.map_err(|_| ListenError::Stopped)?;
        let sources = self.with_layers(|layers| self.tls.sources(layers, &wanted.listeners));
        let loaded = self.tls.load_new(&sources).await?;
        let (mut added, deferred) = self.bind_free_ports(&wanted).await?;

        let is_kept = |one: &Bound<L>| wanted.listeners.contains(&one.config);
        let (kept, removed): (Vec<_>, Vec<_>) =
            mem::take(&mut self.bound).into_iter().partition(is_kept);
        self.bound = kept;
        let mut closed = Vec::with_capacity(removed.len());
        for Bound { config, port, state } in removed {
            if let State::Serving { close, released } = state {
                let _ = close.send(());
                let _ = released.await;
            }
            closed.push((config, port));
        }
        for config in deferred {
            match self.bind(&config, config.port).await {
                Ok(bound) => added.push(bound),
                Err(error) => {
                    drop(added);
                    self.restore(closed).await;
                    return Err(error);
                }
            }
        }

        for (config, _) in closed {
            info!(listener = %config, "closed a listener");
        }
        for one in &added {
            info!(listener = %one.config, port = one.port, "opened a listener");
            if advertised.iter().all(|other| other.name != one.config.name) {
                warn!(
                    listener = one.config.name,
                    "clients cannot use this listener until it is in advertised.listeners"
                );
            }
        }
        if wanted.controller != self.applied.controller {
            warn_of_controllers(&wanted.controller);
        }
        self.bound.extend(added);
        self.tls.activate(&sources, loaded);
        self.endpoints.send_replace(endpoints(&advertised, &self.bound));
        self.applied = wanted;
        Ok(())
    }

    /// Reopens the listeners that a failed change has closed.
    async fn restore(&mut self, closed: Vec<(config::Listener, u16)>) {
        for (config, port) in closed {
            match self.bind(&config, port).await {
                Ok(bound) => self.bound.push(bound),
                Err(error) => {
                    error!(%error, "cannot reopen a listener after a failed change");
                    self.applied.listeners.retain(|one| *one != config);
                    self.endpoints.send_modify(|all| all.retain(|one| one.name != config.name));
                }
            }
        }
    }

    async fn probe(&mut self, proposal: &Proposal) -> Result<(), ListenError> {
        let resolved = self.with_layers(|layers| {
            let layers = config::BrokerLayers { broker: &proposal.settings, ..layers };
            let wanted = ListenerSet::resolve(layers).ok()?;
            Some((self.tls.sources(layers, &wanted.listeners), wanted))
        });
        let Some((sources, wanted)) = resolved else { return Ok(()) };
        self.tls.load_new(&sources).await?;
        for source in sources.iter().filter(|source| source.depends_on(&proposal.tls_keys)) {
            self.tls.check_change(source).await?;
        }
        self.bind_free_ports(&wanted).await.map(drop)
    }

    /// Binds the new listeners of `wanted`. Also returns those that need the port of a listener
    /// which `wanted` removes; for them, only the host is checked.
    async fn bind_free_ports(
        &mut self,
        wanted: &ListenerSet,
    ) -> Result<(Vec<Bound<L>>, Vec<config::Listener>), ListenError> {
        let (mut added, mut deferred) = (Vec::new(), Vec::new());
        for config in &wanted.listeners {
            if self.bound.iter().any(|one| one.config == *config) {
                continue;
            }
            let frees_port =
                |one: &Bound<L>| one.port == config.port && !wanted.listeners.contains(&one.config);
            if self.bound.iter().any(frees_port) {
                self.bind(config, 0).await?;
                deferred.push(config.clone());
            } else {
                added.push(self.bind(config, config.port).await?);
            }
        }
        Ok((added, deferred))
    }

    /// Binds and listens, because only listening detects every conflict over a port.
    fn bind(
        &self,
        config: &config::Listener,
        port: u16,
    ) -> impl Future<Output = Result<Bound<L>, ListenError>> + Send + use<L> {
        let buffers = self.with_layers(|layers| SocketBuffers::of_listener(layers, &config.name));
        let (config, blocking) = (config.clone(), self.blocking.clone());
        async move {
            let host = config.host.clone();
            let reserved = blocking.run(move || L::reserve_host(&host, port, buffers)).await;
            let opened = reserved.map_err(|_| ListenError::Stopped)?.and_then(|mut socket| {
                socket.open()?;
                Ok((socket.local_addr()?.port(), socket))
            });
            match opened {
                Ok((port, socket)) => Ok(Bound { config, port, state: State::Reserved(socket) }),
                Err(error) => Err(ListenError::Bind { listener: config.to_string(), error }),
            }
        }
    }

    fn with_layers<T>(&self, read: impl FnOnce(config::BrokerLayers<'_>) -> T) -> T {
        let image = self.published.image();
        let broker = image.config(&ConfigResource::broker(self.config.node_id()));
        let cluster_default = image.config(&ConfigResource::all_brokers());
        read(self.config.node().layers(&broker, &cluster_default))
    }
}

/// The advertised listeners, with port 0 replaced by the port that was bound.
fn endpoints<L>(advertised: &[config::Listener], bound: &[Bound<L>]) -> Vec<Endpoint> {
    let endpoint = |one: &config::Listener| {
        let port = match (one.port, bound.iter().find(|bound| bound.config.name == one.name)) {
            (0, Some(bound)) => bound.port,
            (port, _) => port,
        };
        Endpoint { name: one.name.clone(), host: one.host.clone(), port, protocol: one.protocol }
    };
    advertised.iter().map(endpoint).collect()
}

fn dynamic_settings_error(error: &ListenError) -> io::Error {
    io::Error::other(format!(
        "this broker's dynamic settings cannot be applied: {error}. Fix the cause, or delete the \
         settings through another broker"
    ))
}

fn warn_of_controllers(listeners: &[config::Listener]) {
    for listener in listeners {
        warn!(
            %listener,
            "this controller listener is not opened: controllers use ottla.cluster.listener"
        );
    }
}
