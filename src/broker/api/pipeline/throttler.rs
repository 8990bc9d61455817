//! The quota state of a node: its token buckets with their clock and metrics.

use std::{net::IpAddr, time::Duration};

use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use ottla_access::net::Admit;
use ottla_core::{
    base::{LogLimit, Sharded},
    config::NodeConfig,
    security::quota::{QuotaKind, Quotas},
};
use ottla_limits::quota::{Buckets, Client, Limit, Windows, throttle_time_ms};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::info;

/// The longest delay for a new connection (KIP-612).
const CONNECTION_DELAY_MAX: Duration = Duration::from_secs(1);
/// The number of locks over the buckets.
const SHARDS: usize = 16;

#[derive(Debug)]
pub(crate) struct Throttler {
    windows: Windows,
    origin: Instant,
    buckets: Sharded<Mutex<Buckets>>,
    /// By [`QuotaKind`]. Clients choose their names, so those appear in the log and not in labels.
    delays: [Histogram; QuotaKind::RATES.len()],
    bucket_count: Gauge,
    rejected_connections: Counter,
    client_log: LogLimit,
    address_log: LogLimit,
}

impl Throttler {
    /// Metrics go to the current recorder.
    pub(crate) fn new(node: &NodeConfig) -> Self {
        describe_histogram!("ottla_quota_throttle_seconds", "Delays that quotas imposed.");
        describe_gauge!("ottla_quota_buckets", "Token buckets that track quota usage.");
        describe_counter!(
            "ottla_quota_connections_rejected_total",
            "Connections closed because their address exceeded connection_creation_rate."
        );
        Self {
            windows: Windows::read(node.layers(&(), &())),
            origin: Instant::now(),
            buckets: Sharded::new(SHARDS, || Mutex::new(Buckets::shard(SHARDS))),
            delays: QuotaKind::RATES
                .map(|kind| histogram!("ottla_quota_throttle_seconds", "quota" => kind.key())),
            bucket_count: gauge!("ottla_quota_buckets"),
            rejected_connections: counter!("ottla_quota_connections_rejected_total"),
            client_log: LogLimit::default(),
            address_log: LogLimit::default(),
        }
    }

    pub(crate) fn limit(
        &self,
        quotas: &Quotas,
        kind: QuotaKind,
        client: Client<'_>,
    ) -> Option<Limit> {
        Limit::for_client(quotas, self.windows, kind, client)
    }

    /// Runs `action` on the table that has the bucket of `limit`, with a time that never decreases
    /// between calls.
    pub(crate) fn with_buckets<T>(
        &self,
        limit: &Limit,
        action: impl FnOnce(&mut Buckets, Duration) -> T,
    ) -> T {
        let mut buckets = self.buckets.get(limit.bucket_hash()).lock();
        let before = buckets.len();
        let result = action(&mut buckets, self.origin.elapsed());
        if buckets.len() != before {
            self.bucket_count.increment(buckets.len() as f64 - before as f64);
        }
        result
    }

    /// Reports that a client has to wait.
    pub(crate) fn report(&self, kind: QuotaKind, client: Client<'_>, delay: Duration) {
        self.delays[kind as usize].record(delay.as_secs_f64());
        if let Some(more) = self.client_log.permits() {
            let (user, client_id) = (client.user, format!("{:.200}", client.id));
            let delay_ms = throttle_time_ms(delay);
            info!(?user, ?client_id, quota = kind.key(), delay_ms, more, "throttled a client");
        }
    }

    /// Applies `connection_creation_rate` to a new connection.
    pub(crate) fn admit(&self, quotas: &Quotas, address: IpAddr) -> Admit {
        let Some(limit) = Limit::for_address(quotas, self.windows, address) else {
            return Admit::Now;
        };
        let admitted = self.with_buckets(&limit, |buckets, now| {
            buckets.admit_connection(&limit, CONNECTION_DELAY_MAX, now)
        });
        match admitted {
            Some(Duration::ZERO) => Admit::Now,
            Some(delay) => {
                self.delays[limit.kind() as usize].record(delay.as_secs_f64());
                Admit::After(delay)
            }
            None => {
                self.rejected_connections.increment(1);
                if let Some(more) = self.address_log.permits() {
                    info!(%address, more, "rejected a connection: connection_creation_rate is exceeded");
                }
                Admit::CloseAfter(CONNECTION_DELAY_MAX)
            }
        }
    }
}
