//! Turns segmentation offload (GSO) on again after quinn-udp has turned it off.
//!
//! quinn-udp stops using offload for good after one `EINVAL` or `EIO`, because some network cards
//! reject it that way. A route that changes, or one invalid address, has the same effect.

use std::{sync::OnceLock, time::Duration};

use metrics::{Gauge, describe_gauge, gauge};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

/// Doubles with each failure, because on such a card every attempt loses packets.
const FIRST_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Offload {
    is_supported: bool,
    retry: Mutex<Retry>,
    gauge: OnceLock<Gauge>,
}

#[derive(Debug)]
struct Retry {
    /// `None` until offload is seen to be off.
    at: Option<Instant>,
    pause: Duration,
}

impl Offload {
    pub(super) const fn new(is_supported: bool) -> Self {
        let retry = Mutex::new(Retry { at: None, pause: FIRST_PAUSE });
        Self { is_supported, retry, gauge: OnceLock::new() }
    }

    /// Registers the metric with the current recorder.
    pub(super) fn report(&self) {
        describe_gauge!(
            "ottla_cluster_udp_offload",
            "1 while the cluster socket sends with segmentation offload."
        );
        self.gauge.get_or_init(|| gauge!("ottla_cluster_udp_offload"));
        self.publish(self.is_supported);
    }

    /// Call while offload is off. Runs `enable` when an attempt is due.
    pub(super) fn retry(&self, is_on: impl Fn() -> bool, enable: impl FnOnce()) {
        if !self.is_supported {
            return;
        }
        let (mut retry, now) = (self.retry.lock(), Instant::now());
        match retry.at {
            // Another thread has just turned it on.
            _ if is_on() => {}
            None => {
                warn!(
                    retry_s = retry.pause.as_secs(),
                    "a send failed, so the cluster socket has turned segmentation offload off, and \
                     replication needs more CPU. If this repeats, check the network card's \
                     checksum offload with `ethtool -k`"
                );
                self.publish(false);
                *retry = Retry { at: Some(now + retry.pause), pause: retry.pause * 2 };
            }
            Some(at) if at <= now => {
                enable();
                self.publish(is_on());
                retry.at = None;
            }
            Some(_) => {}
        }
    }

    fn publish(&self, is_on: bool) {
        if let Some(gauge) = self.gauge.get() {
            gauge.set(u8::from(is_on));
        }
    }
}
