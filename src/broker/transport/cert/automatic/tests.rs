//! Which automatic certificates nodes accept from each other, and for how long.

use std::time::Duration;

use ottla_core::base::{ClusterId, TokioClock};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::time::sleep;
use uuid::Uuid;

use super::*;
use crate::cert::{NewNode, Renewal, credentials::check_chain, new_node};

const NOW_MS: i64 = 1_800_000_000_000;

fn secret(key: u8) -> ClusterSecret {
    ClusterSecret::new(ClusterId(Uuid::from_u128(1)), [key; 32])
}

fn node(id: u32, keys: &[u8]) -> Credentials {
    let texts: Vec<_> = keys.iter().map(|key| secret(*key).expose()).collect();
    Credentials::from_secrets(&texts.join(",").parse().unwrap(), NodeId(id), NOW_MS).unwrap()
}

/// Whether `verifier` accepts `peer` both as a client and as a server.
fn accepts(verifier: &Credentials, peer: &Credentials, now_ms: i64) -> bool {
    check_chain(&peer.key.cert, &verifier.roots, &ottla_core::tls::crypto_provider(), now_ms)
        .is_ok()
}

#[test]
fn two_nodes_accept_each_other_exactly_if_they_share_a_secret() {
    let sets: [&[u8]; 6] = [&[1], &[2], &[1, 2], &[2, 1], &[2, 3], &[3, 4]];
    for ours in sets {
        for theirs in sets {
            let is_shared = ours.iter().any(|key| theirs.contains(key));
            let is_accepted = accepts(&node(1, ours), &node(2, theirs), NOW_MS);
            assert_eq!(is_accepted, is_shared, "{ours:?} and {theirs:?}");
        }
    }
}

#[test]
fn the_certificate_names_the_node_and_its_secrets() {
    let credentials = node(7, &[1, 2]);
    credentials.key.keys_match().unwrap();
    let chain = &credentials.key.cert;
    assert_eq!(Identity::of_certificate(&chain[0]).unwrap(), credentials.identity());
    assert_eq!(credentials.cluster_id(), secret(1).cluster_id());
    let claimed: Vec<_> = chain.iter().filter_map(claimed_fingerprint).collect();
    assert_eq!(claimed, [secret(1).fingerprint(), secret(2).fingerprint()]);
}

#[test]
fn a_key_survives_a_restart_and_depends_on_the_node_and_on_every_secret() {
    let key = |id, keys: &[u8]| node(id, keys).derive("test");
    assert_eq!(key(1, &[1, 2]), key(1, &[2, 1]));
    for other in [key(2, &[1, 2]), key(1, &[1]), key(1, &[2])] {
        assert_ne!(other, key(1, &[1, 2]));
    }
}

#[test]
fn a_certificate_tolerates_a_day_of_clock_skew_and_expires() {
    let (one, two) = (node(1, &[1]), node(2, &[1]));
    let at = |days: i64| accepts(&one, &two, NOW_MS + days * DAY_MS);
    assert_eq!([at(-2), at(-1), at(89), at(91)], [false, true, true, false]);
    assert_eq!(two.not_after_ms(), NOW_MS + 90 * DAY_MS);
}

#[test]
fn certificate_files_from_the_exported_ca_work_with_the_secret() {
    let ca = TempDir::new().unwrap();
    export_ca(ca.path(), &secret(1), NOW_MS, 30).unwrap();
    let again = export_ca(ca.path(), &secret(2), NOW_MS, 30);
    assert!(matches!(again, Err(CertError::Exists { .. })));
    let new = NewNode {
        ca: ca.path().to_owned(),
        directory: ca.path().join("node"),
        node_id: NodeId(1),
        hosts: Vec::new(),
        days: 30,
        renew: false,
    };
    let files = new_node(&new, NOW_MS).unwrap().load(NodeId(1), NOW_MS).unwrap();
    let automatic = node(2, &[1]);
    assert_eq!(files.cluster_id(), automatic.cluster_id());
    assert!(accepts(&files, &automatic, NOW_MS) && accepts(&automatic, &files, NOW_MS));
    assert!(!accepts(&node(2, &[2]), &files, NOW_MS));
    assert!(Renewal::of(&files, TokioClock::starting_at(NOW_MS)).is_none());
}

/// The expiry times of the certificates that are issued in `hours` from `start_ms`.
async fn renewals(start_ms: i64, hours: u64) -> Vec<i64> {
    let renewal = Renewal::of(&node(1, &[1]), TokioClock::starting_at(start_ms)).unwrap();
    let renewed = Mutex::new(Vec::new());
    tokio::select! {
        () = renewal.run(|new| renewed.lock().push(new.not_after_ms())) => {}
        () = sleep(Duration::from_secs(hours * 3600)) => {}
    }
    renewed.into_inner()
}

#[tokio::test(start_paused = true)]
async fn a_certificate_is_renewed_daily_and_after_a_clock_step() {
    let days = |ends: Vec<i64>| -> Vec<i64> {
        ends.iter().map(|end_ms| (end_ms - NOW_MS) / DAY_MS).collect()
    };
    assert_eq!(days(renewals(NOW_MS, 50).await), [91, 92]);
    assert_eq!(days(renewals(NOW_MS + 200 * DAY_MS, 1).await), [290]);
    assert_eq!(days(renewals(NOW_MS - 10 * DAY_MS, 1).await), [80]);
}
