use std::{collections::BTreeMap, time::Duration};

use ottla_core::base::{NodeId, TokioClock, log_targets::AUDIT_TARGET};
use ottla_logging::CapturedLogs;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{entry::SUPPRESSED, *};

fn configured(settings: &[(&str, &str)]) -> Audit {
    let file: BTreeMap<String, String> =
        settings.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    let audit = Audit::default();
    let layers = BrokerLayers { file: &file, ..BrokerLayers::DEFAULTS };
    audit.configure(layers, TokioClock::starting_at(1_769_860_800_250));
    audit
}

fn event(kind: Kind, succeeded: bool, user: &str, port: u16) -> Event {
    Event {
        kind,
        succeeded,
        principal: Some(Principal::user(user)),
        address: ([10, 0, 0, 1], port).into(),
        listener: "SASL_SSL".into(),
        action: "PLAIN".to_owned(),
        resource: String::new(),
        detail: String::new(),
    }
}

fn to_json(record: &Record) -> Value {
    serde_json::from_slice(&record.to_json(NodeId(2), "id")).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_record_has_the_documented_fields() {
    let audit = configured(&[("listeners", "SASL_SSL://h:1")]);
    audit.set_has_writer(true);
    audit.record(event(Kind::Login, true, "alice", 7));
    let expected = json!({
        "version": 1, "id": "id", "time": "2026-01-31T12:00:00.250Z", "node": 2, "kind": "login",
        "outcome": "success", "principal": "User:alice", "address": "10.0.0.1", "port": 7,
        "listener": "SASL_SSL", "action": "PLAIN", "count": 1,
    });
    assert_eq!(to_json(&audit.take(false)[0]), expected);
}

#[tokio::test(start_paused = true)]
async fn repeated_failed_logins_are_one_line_and_a_count_under_any_settings() {
    let logs = CapturedLogs::warnings_of(AUDIT_TARGET);
    let audit = configured(&[
        ("ottla.audit.destination", "none"),
        ("ottla.audit.excluded.principals", "User:alice"),
    ]);
    (0..50).for_each(|port| audit.record(event(Kind::Login, false, "alice", port)));
    audit.record(event(Kind::Denial, false, "bob", 1));
    assert_eq!(logs.text().lines().count(), 1, "{}", logs.text());
    assert!(logs.text().contains("a login failed") && logs.text().contains("User:alice"));

    assert_eq!(audit.next_deadline(), Some(Instant::now() + WINDOW));
    tokio::time::advance(WINDOW).await;
    let counts: Vec<_> = audit.take(false).iter().map(|one| (one.count, one.port)).collect();
    assert_eq!(counts, [(49, None)]);
    assert_eq!(audit.next_deadline(), None);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_changes_cannot_hide_a_change_to_the_acls() {
    let settings =
        [("ottla.audit.destination", "log"), ("ottla.audit.max.changes.per.second", "1")];
    let audit = configured(&settings);
    audit.set_has_writer(true);
    let logs = CapturedLogs::of(AUDIT_TARGET, tracing::Level::INFO);
    for action in ["OffsetDelete"; 100].into_iter().chain(["DeleteAcls"]) {
        audit.record(Event { action: action.to_owned(), ..event(Kind::Change, true, "eve", 1) });
    }
    assert!(logs.text().contains("DeleteAcls") && !logs.text().contains("OffsetDelete"));
}

#[tokio::test(start_paused = true)]
async fn by_default_every_applied_change_is_queued_or_logged() {
    let audit = configured(&[("ottla.audit.destination", "log")]);
    audit.set_has_writer(true);
    let logs = CapturedLogs::of(AUDIT_TARGET, tracing::Level::INFO);
    let change = event(Kind::Change, true, "eve", 1);
    (0..12_000).for_each(|_| audit.record(change.clone()));
    assert_eq!((audit.take(false).len(), logs.text().lines().count()), (12_000, 0));

    // These exceed the queue of a stalled writer.
    let (large, count) =
        (Event { detail: "x".repeat(DETAIL_MAX_BYTES), ..change }, (16 << 20) / DETAIL_MAX_BYTES);
    (0..count).for_each(|_| audit.record(large.clone()));
    let (queued, logged) = (audit.take(false).len(), logs.text().lines().count());
    assert!(logged > 0 && queued + logged == count, "{queued} queued, {logged} logged");
}

#[tokio::test(start_paused = true)]
async fn a_flood_displaces_no_other_class_and_the_limit_recovers() {
    let audit = configured(&[
        ("ottla.audit.destination", "log"),
        ("ottla.audit.max.events.per.second", "2"),
    ]);
    audit.set_has_writer(true);
    let flood = || {
        for number in 0..1_000 {
            for kind in Kind::ALL {
                audit.record(event(kind, false, &number.to_string(), 1));
            }
        }
    };
    flood();
    audit.record(event(Kind::Login, true, "admin", 1));
    (0..100).for_each(|_| audit.record(event(Kind::Change, true, "admin", 1)));
    let records = audit.take(false);
    let of_admin = records.iter().filter(|one| one.entry.principal == "User:admin").count();
    assert_eq!((records.len(), of_admin), (4 * 20 + 101, 101));

    tokio::time::advance(Duration::from_secs(3)).await;
    flood();
    assert_eq!(audit.take(false).len(), 4 * 6);
    let records = audit.take(true);
    let suppressed = records.iter().filter(|one| one.entry.action == SUPPRESSED);
    assert_eq!(suppressed.map(|one| one.count).collect::<Vec<_>>(), [980 + 974; 4]);
}

#[tokio::test(start_paused = true)]
async fn the_queue_is_bounded_while_the_writer_is_stalled() {
    let audit = configured(&[
        ("ottla.audit.destination", "log"),
        ("ottla.audit.max.events.per.second", "1000000"),
    ]);
    audit.set_has_writer(true);
    for number in 0..1_000 {
        let denial = event(Kind::Denial, false, &number.to_string(), 1);
        audit.record(Event { detail: "x".repeat(100_000), ..denial });
    }
    let records = audit.take(true);
    assert!(records.iter().map(|one| one.entry.detail.capacity()).sum::<usize>() <= 1 << 20);
    assert_eq!(records.iter().map(|one| one.count).sum::<u64>(), 1_000);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_text_stays_within_one_bounded_field(text in "(?s)[\n\r\"\\\\\u{1b}=a é\u{1f600}]{0,400}") {
        let logs = CapturedLogs::warnings_of(AUDIT_TARGET);
        let entry = Entry { principal: text.clone(), ..Entry::new(Kind::Denial, Outcome::Failure, "Fetch") };
        let entry = Arc::new(entry.truncated());
        let record = Record { entry, port: None, time_ms: 0, count: 1 };
        record.log();
        let line = logs.text();
        prop_assert!(!line.trim_end_matches('\n').contains(char::is_control), "{line}");
        let json = to_json(&record);
        let stored = json["principal"].as_str().unwrap_or_default();
        prop_assert!(stored.len() <= 512);
        prop_assert!(stored == text || text.starts_with(stored.strip_suffix('…').unwrap()));
    }

    #[test]
    fn every_event_is_counted_exactly_once(
        steps in prop::collection::vec((0..3usize, any::<bool>(), 0..30u8, 0..400u64, any::<bool>()), 0..300),
    ) {
        let (mut buffer, mut instant, mut counted) = (Buffer::default(), Instant::now(), 0);
        let count = |records: Vec<Record>| records.iter().map(|one| one.count).sum::<u64>();
        for (kind, succeeded, action, elapsed_ms, is_taken) in steps.iter().copied() {
            instant += Duration::from_millis(elapsed_ms);
            let outcome = if succeeded { Outcome::Success } else { Outcome::Failure };
            let entry = Entry::new(Kind::ALL[kind], outcome, action.to_string());
            buffer.push(entry, None, Some(0.3), Now { instant, wall_ms: 0 });
            if is_taken {
                counted += count(buffer.take(instant, 0));
            }
        }
        counted += count(buffer.take(instant + WINDOW, 0));
        prop_assert_eq!(counted, steps.len() as u64);
        prop_assert_eq!(buffer.next_deadline(), None);
    }
}
