//! The cluster's client metrics subscriptions, and what they request from one client.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::IpAddr,
    sync::Arc,
};

use ottla_core::config::{ClientField, Subscription};
use ottla_metadata::{ConfigResourceType, MetadataImage, Overrides};
use uuid::Uuid;

use super::Client;

/// In `metrics`, requests every metric.
const ALL: &str = "*";

/// The subscriptions of the newest image that a request has seen.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    applied_index: u64,
    /// Increases whenever a subscription changes.
    pub(super) generation: u64,
    /// The stored configs, and their parsed form if they are valid.
    by_name: BTreeMap<Arc<str>, (Overrides, Option<Subscription>)>,
}

impl Subscriptions {
    /// Parses the subscriptions that have changed.
    pub(super) fn refresh(&mut self, image: &MetadataImage) {
        if image.applied_index() <= self.applied_index {
            return;
        }
        self.applied_index = image.applied_index();
        let known = self.by_name.iter().map(|(name, (configs, _))| (name, configs));
        if image.configs_of(ConfigResourceType::ClientMetrics).eq(known) {
            return;
        }
        self.generation += 1;
        let mut previous = mem::take(&mut self.by_name);
        for (name, configs) in image.configs_of(ConfigResourceType::ClientMetrics) {
            let unchanged = previous.remove(name).filter(|(old, _)| old == configs);
            let entry =
                unchanged.unwrap_or_else(|| (configs.clone(), Subscription::parse(configs)));
            self.by_name.insert(Arc::clone(name), entry);
        }
    }

    /// Merges the subscriptions that match a client.
    pub(super) fn requested(&self, client: Client<'_>, instance_id: &str) -> Requested {
        let [software_name, software_version] = client.software.name_and_version();
        let matches = |subscription: &&Subscription| {
            subscription.selectors.iter().all(|(field, pattern)| match field {
                ClientField::InstanceId => pattern.matches(instance_id),
                ClientField::Id => pattern.matches(client.id),
                ClientField::SoftwareName => pattern.matches(software_name),
                ClientField::SoftwareVersion => pattern.matches(software_version),
                ClientField::SourceAddress => pattern.matches(&java_address(client.address.ip())),
                ClientField::SourcePort => pattern.matches(&client.address.port().to_string()),
            })
        };
        let (mut metrics, mut interval_ms) = (BTreeSet::new(), Subscription::DEFAULT_INTERVAL_MS);
        let valid = self.by_name.values().filter_map(|(_, parsed)| parsed.as_ref());
        for subscription in valid.filter(matches) {
            metrics.extend(subscription.metrics.iter().map(String::as_str));
            interval_ms = interval_ms.min(subscription.interval_ms);
        }
        if metrics.contains(ALL) {
            metrics = BTreeSet::from([ALL]);
        }
        Requested { metrics: metrics.into_iter().map(str::to_owned).collect(), interval_ms }
    }
}

/// What one client is to push.
#[derive(Debug)]
pub(super) struct Requested {
    /// Sorted prefixes of metric names, or only `*`.
    pub(super) metrics: Vec<String>,
    pub(super) interval_ms: i32,
}

impl Requested {
    pub(super) fn includes(&self, metric: &str) -> bool {
        self.metrics.iter().any(|prefix| prefix == ALL || metric.starts_with(prefix.as_str()))
    }

    /// The same on every node, so a client can push to any of them.
    pub(super) fn subscription_id(&self, instance_id: Uuid) -> i32 {
        let text = format!("{},{},{instance_id}", self.metrics.join(","), self.interval_ms);
        crc32c::crc32c(text.as_bytes()).cast_signed()
    }
}

/// An address as Java prints it, which patterns written for Kafka expect: IPv6 is not abbreviated.
fn java_address(address: IpAddr) -> String {
    match address.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|segment| format!("{segment:x}")).join(":"),
    }
}
