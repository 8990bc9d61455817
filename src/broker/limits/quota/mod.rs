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

#[cfg(test)]
mod tests {
    use std::{cmp::Reverse, collections::BinaryHeap};

    use ottla_core::security::quota::{CLIENT_ID, IP, QuotaKind::*, USER};
    use proptest::prelude::*;

    use super::{
        buckets::{BUCKETS_MAX, SWEEP_INTERVAL},
        *,
    };

    const ZERO: Duration = Duration::ZERO;
    const SECOND: Duration = Duration::from_secs(1);
    const MIB: f64 = 1_048_576.0;

    fn windows() -> Windows {
        Windows::read(BrokerLayers::DEFAULTS)
    }

    /// Parses `user=alice client-id`, in which a type without a name is the default.
    fn entity(text: &str) -> Entity {
        let parts = text.split(' ').map(|part| match part.split_once('=') {
            Some((kind, name)) => (kind, Some(name)),
            None => (part, None),
        });
        Entity::from_parts(parts).unwrap()
    }

    fn quotas(of: &str, kind: QuotaKind, value: f64) -> Quotas {
        let mut quotas = Quotas::default();
        quotas.set(&entity(of), kind, Some(value));
        quotas
    }

    fn limit_of(quotas: &Quotas, kind: QuotaKind, user: &str, id: &str) -> Option<Limit> {
        Limit::for_client(quotas, windows(), kind, Client { user, id })
    }

    fn limit(kind: QuotaKind, value: f64) -> Limit {
        limit_of(&quotas(USER, kind, value), kind, "alice", "app").unwrap()
    }

    #[track_caller]
    fn assert_seconds(actual: Duration, expected: f64) {
        assert!((actual.as_secs_f64() - expected).abs() < 1e-6, "{actual:?}, not {expected} s");
    }

    /// Runs connections that send a request whenever they are not muted, with a round trip of 1 ms.
    /// Returns the usage of each after 30 s.
    fn saturate(
        limit: &Limit,
        connections: usize,
        size: impl Fn(&Buckets, Duration) -> f64,
    ) -> Vec<f64> {
        let (mut buckets, mut usage) = (Buckets::default(), vec![0.0; connections]);
        let mut ready: BinaryHeap<_> =
            (0..connections).map(|index| Reverse((ZERO, index))).collect();
        while let Some(Reverse((now, index))) = ready.pop().filter(|next| next.0.0 < 30 * SECOND) {
            let amount = size(&buckets, now);
            usage[index] += amount;
            let delay = buckets.charge(limit, amount, now);
            ready.push(Reverse((now + delay + Duration::from_millis(1), index)));
        }
        usage
    }

    #[track_caller]
    fn assert_within_ten_percent(usage: &[f64], rate: f64) {
        let ratio = usage.iter().sum::<f64>() / (30.0 * rate);
        assert!(
            (0.9..=1.1).contains(&ratio),
            "{} connections used {ratio} of the quota",
            usage.len()
        );
    }

    #[test]
    fn the_most_specific_quota_applies() {
        let levels = [
            "user=alice client-id=app",
            "user=alice client-id",
            "user=alice",
            "user client-id=app",
            "user client-id",
            "user",
            "client-id=app",
            "client-id",
        ];
        let mut quotas = quotas("user=alice client-id=app", ConsumerByteRate, 99.0);
        for (level, rate) in levels.iter().zip(1..) {
            quotas.set(&entity(level), ProducerByteRate, Some(f64::from(rate)));
        }
        for (level, rate) in levels.iter().zip(1..) {
            let applied = quotas.for_client(ProducerByteRate, "alice", "app");
            assert_eq!(applied, Some((entity(level), f64::from(rate))));
            quotas.set(&entity(level), ProducerByteRate, None);
        }
        assert_eq!(limit_of(&quotas, ProducerByteRate, "alice", "app"), None);
        assert_eq!(limit_of(&quotas, ConsumerByteRate, "alice", "other"), None);
    }

    #[test]
    fn clients_share_a_bucket_if_they_agree_in_the_parts_of_the_entity() {
        for (of, by_user, by_id) in
            [("user client-id", true, true), (USER, true, false), (CLIENT_ID, false, true)]
        {
            let quotas = quotas(of, ProducerByteRate, 1.0);
            let key = |user, id| limit_of(&quotas, ProducerByteRate, user, id).unwrap().key;
            assert_eq!(key("alice", "app") != key("bob", "app"), by_user, "{of}");
            assert_eq!(key("alice", "app") != key("alice", ""), by_id, "{of}");
            assert_ne!(key("ab", "c"), key("a", "bc"));
        }
        assert_ne!(limit(ProducerByteRate, 1.0).key, limit(ConsumerByteRate, 1.0).key);
    }

    #[test]
    fn producers_stay_within_ten_percent_of_the_quota_over_thirty_seconds() {
        for (rate, bytes, connections) in [
            (MIB, 16_384.0, 1),
            (MIB, 16_384.0, 100),
            (MIB, MIB, 1),
            (100.0 * MIB, MIB, 100),
            (1_000.0, 100.0, 5),
        ] {
            let usage = saturate(&limit(ProducerByteRate, rate), connections, |_, _| bytes);
            assert_within_ten_percent(&usage, rate);
        }
    }

    #[test]
    fn consumers_stay_within_ten_percent_and_share_the_quota_evenly() {
        let limit = limit(ConsumerByteRate, MIB);
        // Whole batches, and at least one.
        let fetch = |buckets: &Buckets, now| {
            (buckets.fetch_allowance(&limit, now) / 16_384).max(1) as f64 * 16_384.0
        };
        for connections in [1, 3, 10] {
            let usage = saturate(&limit, connections, fetch);
            assert_within_ten_percent(&usage, MIB);
            let share = 30.0 * MIB / connections as f64;
            assert!(usage.iter().all(|bytes| *bytes > 0.9 * share), "{usage:?}");
        }
    }

    #[test]
    fn request_time_is_limited_but_one_delay_is_at_most_a_sample() {
        let limit = limit(RequestPercentage, 5.0);
        assert_within_ten_percent(&saturate(&limit, 8, |_, _| 0.002), 0.05);
        let mut buckets = Buckets::default();
        assert_eq!(buckets.charge(&limit, 1_000.0, ZERO), SECOND);
        assert_eq!(buckets.delay(&limit, 9 * SECOND), SECOND);
        assert_eq!(buckets.delay(&limit, 12 * SECOND), ZERO);
    }

    #[test]
    fn an_idle_client_saves_a_tenth_of_the_window() {
        let file = [("quota.window.num", "30"), ("quota.window.size.seconds", "2")];
        let file: std::collections::BTreeMap<_, _> =
            file.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let windows = Windows::read(BrokerLayers { file: &file, ..BrokerLayers::DEFAULTS });
        let limit = Limit { windows, ..limit(ProducerByteRate, 100.0) };
        let mut buckets = Buckets::default();
        assert_eq!(buckets.charge(&limit, 599.0, ZERO), ZERO);
        assert_seconds(buckets.charge(&limit, 700.0, 3_600 * SECOND), 1.0);
    }

    #[test]
    fn raising_a_quota_shortens_the_debt_and_lowering_it_does_not_lengthen_it() {
        let mut buckets = Buckets::default();
        assert_seconds(buckets.charge(&limit(ProducerByteRate, 100.0), 1_000.0, ZERO), 8.9);
        assert_seconds(buckets.delay(&limit(ProducerByteRate, 500.0), ZERO), 0.9);
        assert_seconds(buckets.delay(&limit(ProducerByteRate, 1.0), ZERO), 8.9);
    }

    #[test]
    fn connections_are_delayed_up_to_a_bound_and_rejected_ones_are_not_charged() {
        let mut quotas = quotas(IP, ConnectionCreationRate, 10.0);
        quotas.set(&entity("ip=10.0.0.1"), ConnectionCreationRate, Some(1.0));
        let of =
            |text: &str| Limit::for_address(&quotas, windows(), text.parse().unwrap()).unwrap();
        assert_eq!(of("10.0.0.1"), of("::ffff:10.0.0.1"));
        assert_ne!(of("10.0.0.2").key, of("10.0.0.3").key);

        let mut buckets = Buckets::default();
        let delays = [(); 3].map(|()| buckets.admit_connection(&of("10.0.0.1"), SECOND, ZERO));
        assert_eq!((delays[0], delays[2]), (Some(ZERO), None));
        assert_seconds(delays[1].unwrap(), 0.9);

        let (limit, attempts) = (of("10.0.0.2"), (0..30_000).map(Duration::from_millis));
        let admitted =
            attempts.filter(|now| buckets.admit_connection(&limit, SECOND, *now).is_some());
        assert_within_ten_percent(&[admitted.count() as f64], 10.0);
    }

    #[test]
    fn a_mutation_may_exceed_the_burst_and_only_strict_clients_are_rejected_afterwards() {
        let (limit, mut buckets) = (limit(ControllerMutationRate, 2.0), Buckets::default());
        let mut strict = MutationQuota::new(&mut buckets, limit, Enforcement::Strict, ZERO);
        assert!(strict.admits());
        strict.charge(30);
        assert_eq!(strict.throttle_time(), ZERO);
        assert!(!strict.admits());
        assert_seconds(strict.throttle_time(), 4.0);

        let mut permissive = MutationQuota::new(&mut buckets, limit, Enforcement::Permissive, ZERO);
        assert!(permissive.admits());
        permissive.charge(2);
        assert_seconds(permissive.throttle_time(), 5.0);
        assert!(MutationQuota::new(&mut buckets, limit, Enforcement::Strict, 5 * SECOND).admits());
    }

    #[test]
    fn a_flood_of_client_ids_is_bounded_expires_and_does_not_erase_a_debt() {
        let (debtor, mut buckets) = (limit(ProducerByteRate, 100.0), Buckets::default());
        let debt = buckets.charge(&debtor, 100_000.0, ZERO);
        for id in 0..BUCKETS_MAX as u128 + 100 {
            buckets.charge(&Limit { key: id.to_be_bytes(), ..debtor }, 500.0, ZERO);
            assert!(buckets.len() <= BUCKETS_MAX);
        }
        assert!(buckets.len() > BUCKETS_MAX / 2);
        assert_eq!(buckets.delay(&debtor, ZERO), debt);
        buckets.charge(&debtor, 1.0, SWEEP_INTERVAL);
        assert_eq!(buckets.len(), 1);
    }

    fn positive() -> impl Strategy<Value = f64> {
        use proptest::num::f64::{NORMAL, POSITIVE, SUBNORMAL};
        POSITIVE | NORMAL | SUBNORMAL
    }

    proptest! {
        #[test]
        fn any_quota_and_usage_give_a_delay_that_a_response_can_report(
            kind in prop::sample::select(&QuotaKind::VARIANTS[..4]),
            steps in prop::collection::vec((positive(), any::<u32>(), 0..100_000_u64), 1..20),
        ) {
            let (mut buckets, mut now) = (Buckets::default(), ZERO);
            for (value, amount, elapsed_ms) in steps {
                now += Duration::from_millis(elapsed_ms);
                let limit = limit(kind, value);
                buckets.fetch_allowance(&limit, now);
                prop_assert!(buckets.charge(&limit, amount.into(), now) <= DELAY_MAX + SECOND / 1_000);
            }
        }

        #[test]
        fn a_parsed_entity_survives_its_wire_form(
            parts in prop::collection::vec(
                ("user|client-id|ip|.{0,3}", prop::option::of(r".{0,4}|\[?::(ffff:)?1\.2\.3\.4\]?")),
                0..4,
            ),
        ) {
            let parsed = Entity::from_parts(parts.iter().map(|(kind, name)| (&**kind, name.as_deref())));
            if let Ok(entity) = parsed {
                let wire = entity.parts();
                let again = Entity::from_parts(wire.iter().map(|(kind, name)| (*kind, name.as_deref())));
                prop_assert_eq!(again, Ok(entity));
            }
        }
    }
}
