//! Loads the key and trust stores of the TLS listeners, and reloads them when their files or
//! settings change (KIP-226).
//!
//! A listener keeps its settings until new ones have loaded and passed every check.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use metrics::{Counter, counter, describe_counter};
use ottla_access::net::{ListenError, TlsAcceptor, TlsSettings};
use ottla_core::{
    base::{
        Blocking, Clock, calendar,
        reload::{RETRY, Reload, When},
    },
    config::{BrokerLayers, Listener, SecurityProtocol},
    security::Properties,
    tls::{self, CertificateInfo, FileValues, PrincipalMapper, Stamp, TlsError},
};
use ottla_observability::{Registry, Render};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{error, info, warn};

/// The interval between polls of the files.
pub(super) const POLL: Duration = Duration::from_secs(1);
const DAY_MS: i64 = 24 * 3600 * 1000;
/// How long before its expiry a certificate is reported, once a day.
const EXPIRY_WARNING_MS: i64 = 30 * DAY_MS;

/// The `ssl.*` settings of one listener.
#[derive(Clone)]
pub struct Source {
    listener: Listener,
    properties: Properties,
    files: FileValues,
}

/// The result of loading a [`Source`].
pub(super) struct Loaded {
    source: Source,
    stamp: Stamp,
    settings: Arc<TlsSettings>,
    certificate: CertificateInfo,
    /// The earliest expiry in the certificate chain.
    expires_ms: i64,
}

impl Source {
    /// The settings of the listeners that use TLS.
    pub fn all(layers: BrokerLayers<'_>, listeners: &[Listener], files: &FileValues) -> Vec<Self> {
        let source = |listener: &Listener| {
            let properties = layers.listener_tls_properties(listener)?;
            let files = layers.listener_tls_files(&listener.name, files);
            Some(Self { listener: listener.clone(), properties, files })
        };
        listeners.iter().filter_map(source).collect()
    }

    /// Every reason why the listener could not start with these settings. Blocks.
    pub fn problems(self) -> Vec<ListenError> {
        let Err(first) = self.clone().load() else { return Vec::new() };
        let all = tls::server_problems(&self.properties);
        if all.is_empty() {
            return vec![first];
        }
        all.into_iter().map(|error| self.error(error)).collect()
    }

    /// Whether one of these broker keys is a TLS setting of the listener.
    pub(super) fn depends_on(&self, keys: &[String]) -> bool {
        keys.iter().any(|key| self.listener.uses_tls_key(key))
    }

    fn stamp(&self) -> Stamp {
        self.files.stamp(&self.properties)
    }

    fn load(self) -> Result<Loaded, ListenError> {
        let stamp = self.stamp();
        let server = self.files.read(&self.properties).and_then(|it| tls::server_config(&it));
        let server = server.map_err(|error| self.error(error))?;
        let rules = self.properties.get("ssl.principal.mapping.rules").unwrap_or_default();
        let mapper = PrincipalMapper::new(rules).map_err(|error| self.error(error))?;
        let mut chain = server.chain.iter().map(|one| CertificateInfo::parse(one));
        let certificate = chain.next().flatten();
        let certificate = certificate.ok_or_else(|| self.error(TlsError::MalformedCertificate))?;
        let expiries_ms = chain.flatten().map(|issuer| issuer.not_after_ms);
        let expires_ms = expiries_ms.fold(certificate.not_after_ms, i64::min);
        let mapper = (self.listener.protocol == SecurityProtocol::Ssl).then_some(mapper);
        let settings = Arc::new(TlsSettings { config: server.config, mapper });
        Ok(Loaded { source: self, stamp, settings, certificate, expires_ms })
    }

    fn error(&self, error: impl Into<TlsError>) -> ListenError {
        ListenError::Tls { listener: self.listener.name.clone(), error: Box::new(error.into()) }
    }
}

/// A listener whose settings are in use.
struct Active {
    loaded: Loaded,
    acceptor: Arc<TlsAcceptor>,
    reload: Reload<(Properties, Stamp)>,
    warned_at_ms: Option<i64>,
    reloads: Counter,
    failed_reloads: Counter,
}

/// What the metrics report of a Kafka or HTTP listener.
pub struct Status {
    pub expires_ms: Option<i64>,
    /// Whether its newest files or settings failed to load.
    pub is_rejected: bool,
}

impl Status {
    pub fn render(&self, listener: &str, render: &mut Render) {
        if let Some(expires_ms) = self.expires_ms {
            render.gauge(
                "ottla_tls_certificate_expiry_timestamp_seconds",
                "Expiry time of a listener's certificate chain, in Unix seconds.",
                &[("listener", listener)],
                expires_ms as f64 / 1000.0,
            );
        }
        render.gauge(
            "ottla_tls_reload_rejected",
            "1 while a listener cannot load its new TLS files or settings.",
            &[("listener", listener)],
            f64::from(self.is_rejected),
        );
    }
}

/// The TLS state of a node's client listeners.
pub struct TlsListeners {
    active: BTreeMap<String, Active>,
    /// The node's static TLS settings that were read from files.
    files: FileValues,
    /// What the metrics report. Unlike a registered gauge, it forgets a removed listener.
    statuses: Arc<Mutex<BTreeMap<String, Status>>>,
    handshake_timeout: Duration,
    clock: Arc<dyn Clock>,
    blocking: Blocking,
    registry: Registry,
}

impl TlsListeners {
    pub fn new(
        files: FileValues,
        handshake_timeout: Duration,
        clock: Arc<dyn Clock>,
        blocking: Blocking,
        registry: Registry,
    ) -> Self {
        let statuses = Arc::<Mutex<BTreeMap<String, Status>>>::default();
        let reported = Arc::downgrade(&statuses);
        registry.on_render(Box::new(move |render| {
            let Some(statuses) = reported.upgrade() else { return };
            for (listener, status) in &*statuses.lock() {
                status.render(listener, render);
            }
        }));
        Self {
            active: BTreeMap::new(),
            files,
            statuses,
            handshake_timeout,
            clock,
            blocking,
            registry,
        }
    }

    pub(super) fn sources(&self, layers: BrokerLayers<'_>, listeners: &[Listener]) -> Vec<Source> {
        Source::all(layers, listeners, &self.files)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    pub(super) fn acceptor(&self, listener: &str) -> Option<Arc<TlsAcceptor>> {
        self.active.get(listener).map(|active| Arc::clone(&active.acceptor))
    }

    /// Loads the settings of the listeners that are not active yet.
    pub(super) async fn load_new(&self, sources: &[Source]) -> Result<Vec<Loaded>, ListenError> {
        let mut loaded = Vec::new();
        for source in sources.iter().filter(|source| self.find(source).is_none()) {
            loaded.push(self.load(source).await?);
        }
        Ok(loaded)
    }

    /// Makes `sources` the active listeners. `new` is the result of [`Self::load_new`] for them.
    pub(super) fn activate(&mut self, sources: &[Source], new: Vec<Loaded>) {
        self.active.retain(|name, _| sources.iter().any(|source| source.listener.name == *name));
        for loaded in new {
            let name = loaded.source.listener.name.clone();
            let activate = || Active::new(loaded, self.handshake_timeout);
            let mut active = metrics::with_local_recorder(&self.registry, activate);
            active.warn_of_expiry(self.clock.wall_ms());
            self.active.insert(name, active);
        }
        self.publish();
    }

    /// Checks that an active listener could change to these settings.
    pub(super) async fn check_change(&self, source: &Source) -> Result<(), ListenError> {
        match self.find(source) {
            Some(active) => self.load_replacement(active, source).await.map(drop),
            None => Ok(()),
        }
    }

    /// Reloads an active listener if that is due. Logs a failure once.
    pub(super) async fn reload(&mut self, source: &Source, when: When) -> Result<(), ListenError> {
        let Some(active) = self.find(source) else { return Ok(()) };
        // Unlike files, settings change all together, so they need not settle.
        let has_new_settings = source.properties != active.loaded.source.properties;
        let when = if has_new_settings && when == When::Settled { When::Changed } else { when };
        let (name, polled) = (&source.listener.name, source.clone());
        let stamp = self.blocking.run(move || polled.stamp()).await;
        let found = (source.properties.clone(), stamp.map_err(|_| ListenError::Stopped)?);
        let Some(active) = self.active.get_mut(name) else { return Ok(()) };
        let outcome = match active.reload.poll(&found, when, Instant::now().into_std()) {
            true => Some(self.load_replacement(&self.active[name], source).await),
            false => None,
        };
        let Some(active) = self.active.get_mut(name) else { return Ok(()) };
        let result = outcome.map_or(Ok(()), |outcome| active.apply(found, outcome));
        active.warn_of_expiry(self.clock.wall_ms());
        self.publish();
        result
    }

    /// A listener that changes its protocol counts as a new one.
    fn find(&self, source: &Source) -> Option<&Active> {
        let active = self.active.get(&source.listener.name);
        active.filter(|active| active.loaded.source.listener.protocol == source.listener.protocol)
    }

    async fn load(&self, source: &Source) -> Result<Loaded, ListenError> {
        let source = source.clone();
        self.blocking.run(move || source.load()).await.map_err(|_| ListenError::Stopped)?
    }

    async fn load_replacement(
        &self,
        active: &Active,
        source: &Source,
    ) -> Result<Loaded, ListenError> {
        let new = self.load(source).await?;
        new.certificate
            .check_replaces(&active.loaded.certificate, &source.properties, self.clock.wall_ms())
            .map_err(|error| source.error(error))?;
        Ok(new)
    }

    fn publish(&self) {
        let statuses = self.active.iter().map(|(name, one)| {
            let expires_ms = Some(one.loaded.expires_ms);
            (name.clone(), Status { expires_ms, is_rejected: one.reload.is_rejected() })
        });
        *self.statuses.lock() = statuses.collect();
    }
}

impl Active {
    fn new(loaded: Loaded, handshake_timeout: Duration) -> Self {
        describe_counter!(
            "ottla_tls_reloads_total",
            "Reloads of a client listener's TLS settings, by result."
        );
        let listener = &loaded.source.listener.name;
        let reloads = |result: &str| {
            let labels = [("listener", listener.clone()), ("result", result.to_owned())];
            counter!("ottla_tls_reloads_total", &labels)
        };
        let acceptor = TlsAcceptor::new(listener, Arc::clone(&loaded.settings), handshake_timeout);
        Self {
            acceptor: Arc::new(acceptor),
            reload: Reload::new((loaded.source.properties.clone(), loaded.stamp.clone()), RETRY),
            warned_at_ms: None,
            reloads: reloads("success"),
            failed_reloads: reloads("failure"),
            loaded,
        }
    }

    /// Puts the loaded settings in use, or returns why `version` was rejected.
    fn apply(
        &mut self,
        version: (Properties, Stamp),
        outcome: Result<Loaded, ListenError>,
    ) -> Result<(), ListenError> {
        let should_log = self.reload.record(version, &outcome, Instant::now().into_std());
        let loaded = outcome.inspect_err(|error| {
            self.failed_reloads.increment(1);
            if should_log {
                error!(%error, "cannot reload the TLS settings; keeping the current ones");
            }
        })?;
        self.acceptor.replace(Arc::clone(&loaded.settings));
        self.reloads.increment(1);
        info!(
            listener = loaded.source.listener.name, subject = loaded.certificate.subject,
            valid_until = %calendar::day(loaded.expires_ms), "reloaded the TLS settings"
        );
        (self.loaded, self.warned_at_ms) = (loaded, None);
        Ok(())
    }

    fn warn_of_expiry(&mut self, now_ms: i64) {
        let left_ms = self.loaded.expires_ms.saturating_sub(now_ms);
        if left_ms >= EXPIRY_WARNING_MS || self.warned_at_ms.is_some_and(|at| now_ms - at < DAY_MS)
        {
            return;
        }
        self.warned_at_ms = Some(now_ms);
        let (listener, valid_until) =
            (&self.loaded.source.listener.name, calendar::day(self.loaded.expires_ms));
        if left_ms <= 0 {
            error!(
                listener, %valid_until,
                "a listener's certificate has expired, so clients reject it; replace its key store"
            );
        } else {
            warn!(
                listener, %valid_until, days_left = left_ms / DAY_MS,
                "a listener's certificate is about to expire; replace its key store"
            );
        }
    }
}
