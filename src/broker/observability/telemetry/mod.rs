//! Client telemetry: tells clients which metrics to push, and exports them on `/metrics`.
//!
//! State: the compiled subscriptions, and a cache of client instances with their latest samples.
//!
//! Invariants:
//! - A client that no subscription requests metrics from leaves no state on the node.
//! - The cache stays within the telemetry budget, and a principal evicts only its own instances.
//! - An instance belongs to one principal, so knowing its id gives no access to it.
//!
//! Must not: trust a name, label or length from a client, or hold its lock while it decodes or
//! renders.
//!
//! References: KIP-714.

mod instance;
mod otlp;
mod samples;
mod subscriptions;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    io::Read as _,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use kafka_protocol::messages::{GetTelemetrySubscriptionsResponse, PushTelemetryRequest};
use ottla_core::{
    base::{random_uuid, run_blocking_inline},
    config::TelemetryConfig,
    protocol::{
        ResponseError,
        compression::{Compression, Reader},
    },
    security::Principal,
};
use ottla_limits::budget::{Account, Budgets, Kind, Need, Owner, Sender};
use ottla_metadata::MetadataImage;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{sync::Semaphore, time::Instant};
use tracing::debug;
use uuid::Uuid;

use self::{
    instance::{Instance, InstanceKey, SERIES_BYTES},
    samples::Samples,
    subscriptions::{Requested, Subscriptions},
};
use crate::{Registry, Render};

/// The shortest time between two scans for expired instances that requests trigger.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// In order of preference.
const CODECS: [Compression; 4] =
    [Compression::Zstd, Compression::Lz4, Compression::Gzip, Compression::Snappy];
/// How much of a client's software name and version is kept.
const SOFTWARE_MAX_CHARS: usize = 128;

/// The software name and version that a connection sent in ApiVersions (KIP-511). It is dropped
/// when the connection closes.
#[derive(Debug, Default)]
pub struct ClientSoftware(OnceLock<[Box<str>; 2]>);

impl ClientSoftware {
    /// Keeps the first name and version of the connection.
    pub fn set(&self, name: &str, version: &str) {
        let copy = |text: &str| text.chars().take(SOFTWARE_MAX_CHARS).collect::<Box<str>>();
        self.0.get_or_init(|| [copy(name), copy(version)]);
    }

    pub fn name_and_version(&self) -> [&str; 2] {
        self.0.get().map_or(["unknown"; 2], |[name, version]| [&**name, &**version])
    }
}

/// The sender of a request.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    pub principal: &'a Principal,
    pub id: &'a str,
    pub address: SocketAddr,
    pub software: &'a Arc<ClientSoftware>,
}

/// The client telemetry of one node.
#[derive(Debug)]
pub struct Telemetry {
    max_bytes: i32,
    /// One payload is decoded at a time, which bounds the memory and CPU that pushes take.
    decoding: Semaphore,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    rng: StdRng,
    subscriptions: Subscriptions,
    instances: BTreeMap<InstanceKey, Instance>,
    account: Account,
    swept_at: Option<Instant>,
    accepted_pushes: u64,
    rejected_pushes: u64,
    dropped_samples: u64,
}

impl Telemetry {
    pub fn new(config: &TelemetryConfig, budgets: &Budgets, seed: u64) -> Self {
        let state = State {
            rng: StdRng::seed_from_u64(seed),
            subscriptions: Subscriptions::default(),
            instances: BTreeMap::new(),
            account: budgets.account(Kind::Telemetry),
            swept_at: None,
            accepted_pushes: 0,
            rejected_pushes: 0,
            dropped_samples: 0,
        };
        Self { max_bytes: config.max_bytes, decoding: Semaphore::new(1), state: Mutex::new(state) }
    }

    /// Adds the clients' metrics to `registry` for as long as `self` lives.
    pub fn register(self: &Arc<Self>, registry: &Registry) {
        let telemetry = Arc::downgrade(self);
        registry.on_render(Box::new(move |render| {
            if let Some(telemetry) = telemetry.upgrade() {
                telemetry.render(render);
            }
        }));
    }

    /// Handles GetTelemetrySubscriptions. A client without an instance id receives one.
    pub fn subscribe(
        &self,
        image: &MetadataImage,
        client: Client<'_>,
        instance_id: Uuid,
    ) -> Result<GetTelemetrySubscriptionsResponse, ResponseError> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let id = if instance_id.is_nil() { random_uuid(state.rng.random()) } else { instance_id };
        let key = InstanceKey::new(client, id);
        let requested = state.update(image, client, key, now, |instance| instance.get(now))?;
        let metrics = requested.metrics.iter().map(|prefix| prefix.clone().into());
        Ok(GetTelemetrySubscriptionsResponse::default()
            .with_client_instance_id(id)
            .with_subscription_id(requested.subscription_id(id))
            .with_accepted_compression_types(CODECS.map(|one| one.id().cast_signed()).into())
            .with_push_interval_ms(requested.interval_ms)
            .with_telemetry_max_bytes(self.max_bytes)
            .with_delta_temporality(true)
            .with_requested_metrics(metrics.collect()))
    }

    /// Handles PushTelemetry.
    pub async fn push(
        &self,
        image: &MetadataImage,
        client: Client<'_>,
        request: PushTelemetryRequest,
    ) -> Result<(), ResponseError> {
        let result = self.accept(image, client, request).await;
        let mut state = self.state.lock();
        match result {
            Ok(()) => state.accepted_pushes += 1,
            Err(_) => state.rejected_pushes += 1,
        }
        result
    }

    async fn accept(
        &self,
        image: &MetadataImage,
        client: Client<'_>,
        request: PushTelemetryRequest,
    ) -> Result<(), ResponseError> {
        // Kafka reserves the ids 0 and 1.
        if request.client_instance_id.as_u128() <= 1 {
            return Err(ResponseError::InvalidRequest);
        }
        let (key, now) = (InstanceKey::new(client, request.client_instance_id), Instant::now());
        let max_bytes = usize::try_from(self.max_bytes).unwrap_or(0);
        let admit = |instance: &mut Instance| instance.push(&request, max_bytes, now);
        let (requested, codec) =
            self.state.lock().update(image, client, key.clone(), now, admit)?;
        if requested.metrics.is_empty() || request.metrics.is_empty() {
            return Ok(());
        }
        let _permit = self.decoding.acquire().await;
        let decoded = run_blocking_inline(|| decode(request, codec, max_bytes, &requested));
        let samples = decoded.map_err(|error| {
            debug!(peer = %client.address, %error, "cannot decode a client's metrics");
            ResponseError::InvalidRecord
        })?;
        self.state.lock().store(client, &key, samples);
        Ok(())
    }

    fn render(&self, render: &mut Render) {
        let mut state = self.state.lock();
        state.sweep(Instant::now());
        let help = "Client instances that a client metrics subscription applies to.";
        render.gauge("ottla_telemetry_instances", help, &[], state.instances.len() as f64);
        let help = "Series that this node exports for its clients.";
        let series: usize = state.instances.values().map(Instance::series).sum();
        render.gauge("ottla_telemetry_series", help, &[], series as f64);
        for (result, count) in
            [("accepted", state.accepted_pushes), ("rejected", state.rejected_pushes)]
        {
            let (help, labels) = ("PushTelemetry requests.", [("result", result)]);
            render.counter("ottla_telemetry_pushes_total", help, &labels, count as f64);
        }
        let help = "Pushed samples that were not exported because of a limit or their type.";
        let dropped = state.dropped_samples as f64;
        render.counter("ottla_telemetry_dropped_samples_total", help, &[], dropped);
        let exports: Vec<_> = state.instances.values().filter_map(Instance::export).collect();
        drop(state);
        for (identity, samples) in exports {
            samples.render(&identity, render);
        }
    }
}

impl State {
    /// Calls `handle` with the client's instance, under the current subscriptions.
    fn update<T>(
        &mut self,
        image: &MetadataImage,
        client: Client<'_>,
        key: InstanceKey,
        now: Instant,
        handle: impl FnOnce(&mut Instance) -> T,
    ) -> T {
        self.subscriptions.refresh(image);
        if self.swept_at.is_none_or(|at| now >= at + SWEEP_INTERVAL) {
            self.sweep(now);
        }
        let known = self.remove(&key);
        let held = known.as_ref().map_or(0, Instance::bytes);
        let mut instance = match known {
            Some(known) if known.is_current(&self.subscriptions) => known,
            outdated => Instance::new(&self.subscriptions, client, &key, outdated, now),
        };
        let result = handle(&mut instance);
        // Differs from Kafka: a client with nothing to push is not cached, and so not throttled.
        if instance.is_subscribed() && (instance.bytes() <= held || self.admit(client, &instance)) {
            self.account.resize(instance.owner, 0, instance.bytes());
            self.instances.insert(key, instance);
        }
        result
    }

    /// Whether `instance` fits the budget, after evicting at most one other of its principal.
    fn admit(&mut self, client: Client<'_>, instance: &Instance) -> bool {
        // Series are `Need::New`, so they leave memory for the instances.
        let (owner, bytes, need) = (instance.owner, instance.bytes(), Need::Growth);
        if self.account.budget().available(owner, need) < bytes {
            self.evict(owner);
        }
        let sender = Sender::new(client.principal.clone());
        self.account.budget().admit(&sender, client.id, bytes, need).is_ok()
    }

    /// Replaces the samples of an instance, and drops those that exceed the budget.
    fn store(&mut self, client: Client<'_>, key: &InstanceKey, mut samples: Samples) {
        let Some(instance) = self.instances.get_mut(key) else {
            self.dropped_samples += samples.dropped() + samples.len() as u64;
            return;
        };
        let budget = self.account.budget();
        let more = budget.available(instance.owner, Need::New) / SERIES_BYTES;
        let series_max =
            instance.series().saturating_add(usize::try_from(more).unwrap_or(usize::MAX));
        if samples.len() > series_max {
            budget.reject(&Sender::new(client.principal.clone()), client.id);
            samples.truncate(series_max);
        }
        self.dropped_samples += samples.dropped();
        let before = instance.bytes();
        instance.store(samples);
        self.account.resize(instance.owner, before, instance.bytes());
    }

    fn remove(&mut self, key: &InstanceKey) -> Option<Instance> {
        let instance = self.instances.remove(key)?;
        self.account.resize(instance.owner, instance.bytes(), 0);
        Some(instance)
    }

    /// Removes the owner's instance that expires first, preferring one that has pushed nothing.
    fn evict(&mut self, owner: Owner) {
        let own = self.instances.iter().filter(|(_, one)| one.owner == owner);
        let first = own.min_by_key(|(_, one)| (one.series() > 0, one.expires_at()));
        if let Some(key) = first.map(|(key, _)| key.clone()) {
            self.remove(&key);
            self.account.budget().count_eviction();
        }
    }

    fn sweep(&mut self, now: Instant) {
        self.swept_at = Some(now);
        self.instances.retain(|_, instance| {
            let has_expired = instance.check_expiry(now);
            if has_expired {
                self.account.resize(instance.owner, instance.bytes(), 0);
            }
            !has_expired
        });
    }
}

#[derive(Debug, thiserror::Error)]
enum PayloadError {
    #[error(transparent)]
    Codec(#[from] ottla_core::protocol::compression::CompressionError),
    #[error("decompression failed: {0}")]
    Decompress(#[from] std::io::Error),
    #[error(transparent)]
    Otlp(#[from] otlp::Malformed),
}

fn decode(
    request: PushTelemetryRequest,
    codec: Compression,
    max_bytes: usize,
    requested: &Requested,
) -> Result<Samples, PayloadError> {
    let mut payload = Vec::new();
    Reader::new(codec, request.metrics, max_bytes)?.read_to_end(&mut payload)?;
    Ok(Samples::decode(&payload, |name| requested.includes(name))?)
}
