//! One client instance: its subscription, the throttling of its requests, and its latest samples.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use kafka_protocol::messages::PushTelemetryRequest;
use ottla_core::protocol::{ResponseError, compression::Compression};
use ottla_limits::budget::Owner;
use tokio::time::Instant;
use uuid::Uuid;

use super::{
    Client, ClientSoftware,
    samples::{Identity, Samples, label_value},
    subscriptions::{Requested, Subscriptions},
};

/// The shortest time that an idle instance is kept, and how long its samples outlive its connection.
const RETENTION_MIN: Duration = Duration::from_secs(60);
/// The estimated memory of an instance, without its series and the prefixes that it is to push.
const INSTANCE_BYTES: usize = 4096;
const PREFIX_BYTES: usize = 32;
/// A series of the largest size, with its line in a response to a scrape.
pub(super) const SERIES_BYTES: u64 = 2048;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct InstanceKey {
    id: Uuid,
    /// The value of the `principal` label, so that two keys never export the same series.
    principal: String,
}

impl InstanceKey {
    pub(super) fn new(client: Client<'_>, id: Uuid) -> Self {
        Self { id, principal: label_value(client.principal.as_str()) }
    }
}

#[derive(Debug)]
pub(super) struct Instance {
    pub(super) owner: Owner,
    identity: Arc<Identity>,
    /// The connection of the first request.
    connection: Weak<ClientSoftware>,
    /// The generation of the subscriptions that `requested` comes from.
    generation: u64,
    requested: Arc<Requested>,
    last_get: Option<Instant>,
    last_push: Option<Instant>,
    /// The first push after GetTelemetrySubscriptions may come early, because clients add jitter.
    may_push_early: bool,
    /// The last push failed in a way that makes the client request its subscription again.
    may_get_early: bool,
    is_terminating: bool,
    expires_at: Instant,
    samples: Arc<Samples>,
}

impl Instance {
    /// Creates an instance that keeps only the samples of its `outdated` predecessor.
    pub(super) fn new(
        subscriptions: &Subscriptions,
        client: Client<'_>,
        key: &InstanceKey,
        outdated: Option<Self>,
        now: Instant,
    ) -> Self {
        let identity = Identity {
            client_id: label_value(client.id),
            instance_id: BASE64_URL_SAFE_NO_PAD.encode(key.id.as_bytes()),
            principal: key.principal.clone(),
        };
        Self {
            owner: Owner::named(client.principal.as_str()),
            requested: Arc::new(subscriptions.requested(client, &identity.instance_id)),
            identity: Arc::new(identity),
            connection: Arc::downgrade(client.software),
            generation: subscriptions.generation,
            last_get: None,
            last_push: None,
            may_push_early: false,
            may_get_early: false,
            is_terminating: false,
            expires_at: now,
            samples: outdated.map(|outdated| outdated.samples).unwrap_or_default(),
        }
    }

    /// As in Kafka, a change to any subscription or the loss of its connection resets an instance.
    pub(super) fn is_current(&self, subscriptions: &Subscriptions) -> bool {
        self.generation == subscriptions.generation && self.connection.strong_count() > 0
    }

    pub(super) fn is_subscribed(&self) -> bool {
        !self.requested.metrics.is_empty()
    }

    pub(super) fn series(&self) -> usize {
        self.samples.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        let prefixes = self.requested.metrics.iter().map(|prefix| PREFIX_BYTES + prefix.len());
        (INSTANCE_BYTES + prefixes.sum::<usize>()) as u64 + SERIES_BYTES * self.series() as u64
    }

    pub(super) const fn expires_at(&self) -> Instant {
        self.expires_at
    }

    /// The samples to render, if there are any.
    pub(super) fn export(&self) -> Option<(Arc<Identity>, Arc<Samples>)> {
        (self.series() > 0).then(|| (Arc::clone(&self.identity), Arc::clone(&self.samples)))
    }

    /// Admits a GetTelemetrySubscriptions request.
    pub(super) fn get(&mut self, now: Instant) -> Result<Arc<Requested>, ResponseError> {
        self.renew(now);
        if self.is_due(self.last_get.max(self.last_push), now) {
            self.last_get = Some(now);
            self.may_push_early = true;
        } else if !self.may_get_early {
            return Err(ResponseError::ThrottlingQuotaExceeded);
        }
        self.may_get_early = false;
        Ok(Arc::clone(&self.requested))
    }

    /// Admits a PushTelemetry request, and returns what is needed to decode it.
    pub(super) fn push(
        &mut self,
        request: &PushTelemetryRequest,
        max_bytes: usize,
        now: Instant,
    ) -> Result<(Arc<Requested>, Compression), ResponseError> {
        self.renew(now);
        let codec = self.check_push(request, max_bytes, now);
        self.is_terminating = request.terminating;
        self.may_get_early = matches!(
            codec,
            Err(ResponseError::UnknownSubscriptionId | ResponseError::UnsupportedCompressionType)
        );
        Ok((Arc::clone(&self.requested), codec?))
    }

    /// Replaces the samples with those of a new push.
    pub(super) fn store(&mut self, mut samples: Samples) {
        samples.accumulate(&self.samples);
        self.samples = Arc::new(samples);
    }

    /// Whether the instance has expired. A closed connection shortens the time that it has left.
    pub(super) fn check_expiry(&mut self, now: Instant) -> bool {
        if self.connection.strong_count() == 0 {
            self.expires_at = self.expires_at.min(now + RETENTION_MIN);
        }
        now >= self.expires_at
    }

    fn check_push(
        &mut self,
        request: &PushTelemetryRequest,
        max_bytes: usize,
        now: Instant,
    ) -> Result<Compression, ResponseError> {
        if self.is_terminating {
            return Err(ResponseError::InvalidRequest);
        }
        if self.may_push_early || self.is_due(self.last_push, now) {
            self.last_push = Some(now);
            self.may_push_early = false;
        } else if !request.terminating {
            return Err(ResponseError::ThrottlingQuotaExceeded);
        }
        if request.subscription_id != self.requested.subscription_id(request.client_instance_id) {
            return Err(ResponseError::UnknownSubscriptionId);
        }
        let codec = Compression::from_id(request.compression_type.cast_unsigned())
            .ok_or(ResponseError::UnsupportedCompressionType)?;
        if request.metrics.len() > max_bytes {
            return Err(ResponseError::TelemetryTooLarge);
        }
        Ok(codec)
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.requested.interval_ms.unsigned_abs().into())
    }

    fn is_due(&self, last: Option<Instant>, now: Instant) -> bool {
        last.is_none_or(|last| now >= last + self.interval())
    }

    fn renew(&mut self, now: Instant) {
        self.expires_at = now + RETENTION_MIN.max(self.interval() * 3);
    }
}
