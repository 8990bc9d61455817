//! A quota slows share consumers, and does not expire their locks.

use std::time::Duration;

use futures::future::join_all;
use ottla_client::{Producer, ProducerConfig};
use tokio::time::{Instant, timeout};

use super::share_delivery::{ACCEPT, Member, SMALL_STATE_TOPIC, metric, produce, reset};
use crate::{
    common::{LONG, TestNode, call, eventually, record, serve_with},
    security::quotas,
};

const BYTE_RATE: &str = "consumer_byte_rate";

async fn node_with_queue(lock_ms: &str, settings: &[(&str, &str)]) -> TestNode {
    let common = [
        SMALL_STATE_TOPIC,
        ("group.share.min.record.lock.duration.ms", "1000"),
        ("group.share.record.lock.duration.ms", lock_ms),
    ];
    let node = serve_with(&[&common[..], settings].concat()).await;
    node.create_topic("t").await;
    reset(&node, 0).await;
    node
}

async fn produce_batch(node: &TestNode, records: i64, bytes: usize) {
    let config = ProducerConfig { linger: LONG / 2, batch_bytes: 1_000_000, ..Default::default() };
    let producer = Producer::new(node.client(), config);
    for _ in 0..records {
        drop(producer.send("t", Some(0), record("k", Some(vec![0; bytes]), 1)).await.unwrap());
    }
    producer.flush().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_debt_that_outlasts_the_lock_delays_the_next_records_but_no_acknowledgement() {
    for (rate, lock_ms, records, bytes) in [(20e3, "5000", 8, 25_000), (15e3, "30000", 900, 1_000)]
    {
        let node = node_with_queue(lock_ms, &[]).await;
        produce_batch(&node, records, bytes).await;
        produce(&node, 1).await;
        quotas::set(&node, "user", BYTE_RATE, rate).await;
        let (mut a, mut b) = (Member::new(&node, "a").await, Member::new(&node, "b").await);
        assert_eq!(a.fetch(1_000).await, [(0, records - 1, 1)]);
        for (first, last) in (0..7).map(|at| (at, at)).chain([(7, records - 1)]) {
            assert_eq!(a.throttle_time_ms, 0, "a client would delay its acknowledgement");
            assert_eq!(a.acknowledge(&[(first, last, ACCEPT)]).await, None);
        }
        assert_eq!(quotas::throttled(&node, BYTE_RATE), 1.0);

        // A new connection does not evade the debt.
        (a.max_wait_ms, b.max_wait_ms) = (50, 50);
        assert_eq!((a.fetch(9).await, b.fetch(9).await), (vec![], vec![]));
        quotas::set(&node, "user", BYTE_RATE, 1e9).await;
        a.max_wait_ms = 60_000;
        assert_eq!(a.fetch(9).await, [(records, records, 1)]);
        assert_eq!(metric(&node, "lock_expired_records_total"), Some(0.0));
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_keep_to_a_shared_rate_and_consumers_do_not_starve_them() {
    let node = node_with_queue("30000", &[("quota.window.num", "1")]).await;
    for _ in 0..12 {
        produce_batch(&node, 1, 20_000).await;
    }
    node.create_topic("other").await;
    node.produce("other", [record("k", Some(vec![0; 1_000]), 1)]).await.remove(0).unwrap();
    quotas::set(&node, "user", BYTE_RATE, 100e3).await;
    let leader = &node;
    let work = |id| async move {
        let mut member = Member::new(leader, id).await;
        member.max_wait_ms = 20;
        let mut finished = 0;
        while finished < 4 {
            for (first, last, deliveries) in member.fetch(1).await {
                assert_eq!(deliveries, 1);
                assert_eq!(member.acknowledge(&[(first, last, ACCEPT)]).await, None);
                finished += 1;
            }
        }
    };
    // Together, these keep the bucket in debt.
    let consume = |()| async move {
        let mut stream = leader.connect().await;
        while call(&mut stream, &quotas::fetch("other", 0), 12).await.error_code == 0 {}
    };
    let started = Instant::now();
    tokio::select! {
        done = timeout(LONG, join_all(["a", "b", "c"].map(work))) => assert!(done.is_ok()),
        _ = join_all([(); 3].map(consume)) => panic!("the consumers failed"),
    }
    // Only the burst of 0.1 s and each worker's last batch of 0.2 s are not waited for.
    assert!(started.elapsed() >= Duration::from_millis(1_700), "{:?}", started.elapsed());
    node.stop().await;
}

/// Has `quota` delay a member for about 4 s, while it holds two records with locks of 3 s.
async fn delay_holder(quota: &str, rate: f64, exceed: impl AsyncFnOnce(&mut Member)) {
    let windows = [
        ("quota.window.size.seconds", "4"),
        ("quota.window.num", "1"),
        ("controller.quota.window.num", "1"),
    ];
    let node = node_with_queue("3000", &windows).await;
    produce_batch(&node, 2, 5_000).await;
    let mut member = Member::new(&node, "a").await;
    assert_eq!(member.fetch(2).await, [(0, 1, 1)]);
    let acquired = Instant::now();
    quotas::set(&node, "user", quota, rate).await;
    exceed(&mut member).await;
    assert_eq!(member.acknowledge(&[(0, 0, ACCEPT)]).await, None, "{quota}");
    assert!(acquired.elapsed() > Duration::from_secs(3), "{quota} caused no delay");
    assert_eq!(metric(&node, "lock_expired_records_total"), Some(0.0), "{quota}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_do_not_run_while_any_quota_mutes_their_connection() {
    let node = serve_with(&[]).await;
    let batch = quotas::batch(&node).await;
    node.stop().await;
    tokio::join!(
        Box::pin(delay_holder("request_percentage", 1e-6, async |member| {
            assert_eq!(member.acknowledge(&[(1, 1, ACCEPT)]).await, None);
        })),
        Box::pin(delay_holder("producer_byte_rate", 2_300.0, async |member| {
            call(&mut member.stream, &quotas::produce(&batch, 1), 9).await;
        })),
        Box::pin(delay_holder(BYTE_RATE, 2_300.0, async |member| {
            call(&mut member.stream, &quotas::fetch("t", 0), 12).await;
        })),
        Box::pin(delay_holder("controller_mutation_rate", 1.0, async |member| {
            call(&mut member.stream, &quotas::create(&["u"], 5), 5).await;
        })),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_do_not_run_while_a_fetch_waits_for_its_quota_but_afterwards() {
    let node = node_with_queue("2000", &[]).await;
    produce_batch(&node, 2, 5_000).await;
    quotas::set(&node, "user", BYTE_RATE, 100.0).await;
    let mut member = Member::new(&node, "a").await;
    assert_eq!((member.fetch(2).await, member.throttle_time_ms), (vec![(0, 1, 1)], 0));
    member.max_wait_ms = 2_500;
    assert_eq!(member.fetch(2).await, []);
    assert_eq!(member.acknowledge(&[(0, 0, ACCEPT)]).await, None);
    let has_expired = || (metric(&node, "lock_expired_records_total")? == 1.0).then_some(());
    eventually("the abandoned record's lock expires", has_expired).await;
    node.stop().await;
}
