//! Quota enforcement: token buckets that turn a client's usage into a delay. It does no I/O and reads
//! no clock. Time is an argument: a monotonic [`Duration`] since any origin.
//!
//! A request is always served and then charged, so a bucket can go into debt. The client waits until
//! the debt is repaid. The long-term rate therefore equals the quota for any request size and any
//! number of connections. Kafka averages over sampled windows instead, which lets a new client exceed
//! its quota by the whole window and then stalls it.
//!
//! State: one bucket per quota kind and group of clients that share a quota.
//!
//! Invariants:
//! - There are at most [`buckets::BUCKETS_MAX`] buckets, each of a fixed size.
//! - A missing bucket is equivalent to a full one, so full buckets can be dropped.
//!
//! References: KIP-13, KIP-124, KIP-219, KIP-599, KIP-612.

mod buckets;
mod mutations;
#[cfg(test)]
mod tests;

use std::{net::IpAddr, time::Duration};

pub use buckets::Buckets;
pub use mutations::{Enforcement, MutationQuota};
use ottla_core::{
    config::BrokerLayers,
    security::quota::{Entity, QuotaKind, Quotas},
};
use ring::digest;

/// The longest delay that a response can report.
const DELAY_MAX: Duration = Duration::from_millis(i32::MAX as u64);

/// A client may save up this share of the quota window. Its usage in any one window then exceeds the
/// quota by at most the same share.
const BURST_SHARE: f64 = 0.1;

/// A delay as the `throttle_time_ms` of a response, rounded up.
pub fn throttle_time_ms(delay: Duration) -> i32 {
    i32::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(i32::MAX)
}

/// The `quota.window.*` and `controller.quota.window.*` settings, in seconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Windows {
    sample: f64,
    client: f64,
    controller: f64,
}

impl Windows {
    pub fn read(layers: BrokerLayers<'_>) -> Self {
        let number = |key| {
            let value = layers.find(key).value.and_then(|value| value.as_integer());
            value.expect("the key has a default") as f64
        };
        let sample = number("quota.window.size.seconds");
        Self {
            sample,
            client: sample * number("quota.window.num"),
            controller: number("controller.quota.window.size.seconds")
                * number("controller.quota.window.num"),
        }
    }
}

/// The identity that selects a quota.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    /// The name of the principal, without its type.
    pub user: &'a str,
    pub id: &'a str,
}

/// Identifies a bucket. It is a digest, because a client id can have 32 KiB.
type Key = [u8; 16];

/// The quota that applies to one client, and the bucket that it is charged to.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Limit {
    kind: QuotaKind,
    key: Key,
    /// Bytes, CPU seconds, partitions or connections per second.
    rate: f64,
    windows: Windows,
}

impl Limit {
    /// Clients share a bucket if they agree in the parts that the quota's entity has. A default
    /// therefore gives each name a bucket of its own.
    pub fn for_client(
        quotas: &Quotas,
        windows: Windows,
        kind: QuotaKind,
        client: Client<'_>,
    ) -> Option<Self> {
        let (entity, value) = quotas.for_client(kind, client.user, client.id)?;
        let Entity::Client { user, client_id } = entity else { return None };
        let parts = [user.map(|_| client.user.as_bytes()), client_id.map(|_| client.id.as_bytes())];
        let rate = if kind == QuotaKind::RequestPercentage { value / 100.0 } else { value };
        Some(Self { kind, key: key(kind, &parts), rate: rate.max(f64::MIN_POSITIVE), windows })
    }

    /// An evenly distributed number for the limit's bucket.
    pub fn bucket_hash(&self) -> usize {
        usize::from(self.key[0])
    }

    /// The connection rate of an address. Each address has a bucket of its own.
    pub fn for_address(quotas: &Quotas, windows: Windows, address: IpAddr) -> Option<Self> {
        let (_, rate) = quotas.for_address(address)?;
        let octets = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
            IpAddr::V6(address) => address.octets(),
        };
        let kind = QuotaKind::ConnectionCreationRate;
        Some(Self { kind, key: key(kind, &[Some(&octets)]), rate, windows })
    }

    pub const fn kind(&self) -> QuotaKind {
        self.kind
    }

    /// The capacity of the bucket, in seconds at the quota's rate.
    fn burst_seconds(&self) -> f64 {
        match self.kind {
            // KIP-599 specifies the whole window.
            QuotaKind::ControllerMutationRate => self.windows.controller,
            // The first connection never waits.
            QuotaKind::ConnectionCreationRate => {
                (self.windows.client * BURST_SHARE).max(1.0 / self.rate)
            }
            _ => self.windows.client * BURST_SHARE,
        }
    }

    /// The longest delay for one request, and the largest debt, in seconds.
    fn bounds_seconds(&self) -> (f64, f64) {
        match self.kind {
            // As in Kafka. Longer delays would make heartbeats miss the group's session timeout.
            QuotaKind::RequestPercentage => (self.windows.sample, self.windows.client),
            _ => (f64::INFINITY, f64::INFINITY),
        }
    }
}

fn key(kind: QuotaKind, parts: &[Option<&[u8]>]) -> Key {
    let mut hash = digest::Context::new(&digest::SHA256);
    hash.update(&[kind as u8]);
    for part in parts {
        hash.update(&part.map_or(u64::MAX, |bytes| bytes.len() as u64).to_be_bytes());
        hash.update(part.unwrap_or_default());
    }
    *hash.finish().as_ref().first_chunk().expect("a SHA-256 digest has 32 bytes")
}
