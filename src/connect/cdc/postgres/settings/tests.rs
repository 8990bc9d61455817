//! Each key acts, is rejected, or produces a warning.

use ottla_connect_api::RawConfig;

use super::*;

/// The required keys, and `key=value` pairs that are separated by spaces.
pub(super) fn raw(pairs: &str) -> RawConfig {
    let required = ["topic.prefix", "database.hostname", "database.user", "database.dbname"];
    let pairs = pairs.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    let all = required.map(|key| (key, "x")).into_iter().chain(pairs);
    all.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

pub(super) fn settings(pairs: &str) -> Settings {
    Settings::new(&definition().parse(raw(pairs)).unwrap()).unwrap()
}

/// The numbers of errors and warnings.
fn problems(pairs: &str) -> (usize, usize) {
    let found = definition().validate(&raw(pairs));
    (found.errors.len(), found.warnings.len())
}

#[test]
fn keys_that_affect_data_are_errors_and_tuning_keys_warn() {
    for pair in [
        "column.mask.with.12.chars=public.a.b",
        "column.mask.hash.v2.SHA-256.with.salt.x=public.a.b",
        "column.truncate.to.3.chars=public.a.b",
        "signal.kafka.topic=signals",
        "database.sslfactory=x",
        "table.whitelist=(",
        "slot.drop.on.stop=true",
        "slot.name=a;b",
        "time.precision.mode=structured",
        "table.include.list=(",
    ] {
        assert_eq!(problems(pair).0, 1, "{pair}");
    }
    assert_eq!(problems("slot.drop.on.stop=false"), (0, 0));
    assert_eq!(problems("max.queue.size=1"), (0, 1));
}

#[test]
fn retired_keys_have_their_former_meaning_unless_their_successors_are_set() {
    for (pairs, skips) in [
        ("truncate.handling.mode=include", false),
        ("truncate.handling.mode=skip", true),
        ("truncate.handling.mode=include skipped.operations=t", true),
        ("truncate.handling.mode=skip skipped.operations=none", false),
    ] {
        assert_eq!((settings(pairs).skips("t"), problems(pairs)), (skips, (0, 1)), "{pairs}");
    }
    for (pairs, field) in [
        ("sanitize.field.names=true", "_1_a"),
        ("sanitize.field.names=false", "1 a"),
        ("sanitize.field.names=true field.name.adjustment.mode=none", "1 a"),
    ] {
        let name = settings(pairs).field_names.field("1 a");
        assert_eq!((&*name, problems(pairs)), (field, (0, 1)), "{pairs}");
    }
    for (pairs, topic) in [
        ("transaction.topic=tx.${database.server.name}", "tx.x"),
        ("transaction.topic=tx topic.transaction=t", "x.t"),
    ] {
        let found = settings(&format!("provide.transaction.metadata=true {pairs}"));
        assert_eq!((found.transaction_topic.as_deref(), problems(pairs)), (Some(topic), (0, 1)));
    }
}

#[test]
fn a_key_that_depends_on_another_warns_without_it() {
    let unused = |pairs: &str| {
        let found = unused::in_config(&definition().parse(raw(pairs)).unwrap());
        found.into_iter().map(|problem| problem.key).collect::<Vec<_>>()
    };
    for (pair, without, with) in [
        ("heartbeat.action.query=x", "", "heartbeat.interval.ms=1"),
        ("topic.heartbeat.name=x", "", "heartbeat.interval.ms=1"),
        ("topic.transaction=x", "", "provide.transaction.metadata=true"),
        ("incremental.snapshot.chunk.size=1", "", "signal.data.collection=a.b"),
        ("money.fraction.digits=3", "decimal.handling.mode=double", ""),
        ("database.sslrootcert=x", "", "database.sslmode=require"),
        ("database.sslpassword=x", "", "database.sslkey=x"),
        ("database.sslcert=x", "database.sslmode=disable", ""),
        ("snapshot.include.collection.list=x", "snapshot.mode=never", ""),
        ("slot.failover=true", "snapshot.mode=initial_only", ""),
        ("truncate.handling.mode=include", "skipped.operations=u", ""),
        ("sanitize.field.names=true", "field.name.adjustment.mode=none", ""),
    ] {
        assert_eq!(unused(&format!("{pair} {without}")), [pair.split_once('=').unwrap().0]);
        assert_eq!(unused(&format!("{pair} {with}")), [""; 0], "{pair}");
    }
}
