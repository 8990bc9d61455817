use std::{collections::BTreeSet, env, fs, path::Path, time::Duration};

use metrics::{counter, histogram, with_local_recorder};
use tokio::time::Instant;

use super::{
    NameSets, Translator,
    row::{Origin, Reporter, Row},
    table::{self, ROWS},
};
use crate::{Registry, Render};

/// The sample lines of a scrape, `seconds` after the start.
fn scrape(translator: &mut Translator, ours: &Render, sets: &str, seconds: u64) -> Vec<String> {
    let now = translator.started + Duration::from_secs(seconds);
    let text = translator.translate(ours, sets.parse().unwrap(), now).finish();
    text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
}

fn once(ours: &Render, sets: &str) -> Vec<String> {
    scrape(&mut Translator::new(Instant::now()), ours, sets, 1)
}

/// Checks the one series whose name and labels end in `suffix`.
#[track_caller]
fn assert_near(lines: &[String], suffix: &str, expected: f64) {
    let samples = lines.iter().filter_map(|line| line.rsplit_once(' '));
    let found: Vec<f64> =
        samples.filter(|it| it.0.ends_with(suffix)).map(|it| it.1.parse().unwrap()).collect();
    let is_near = found.len() == 1 && (found[0] - expected).abs() <= expected * 1e-3;
    assert!(is_near, "{suffix} is {found:?}, expected {expected}: {lines:#?}");
}

#[test]
fn nothing_is_served_without_a_measurement() {
    assert_eq!(once(&Render::default(), "strimzi,confluent,exporter"), Vec::<String>::new());
}

#[test]
fn a_shared_name_has_one_series_with_the_labels_of_each_set() {
    let mut ours = Render::default();
    ours.gauge(table::BROKER_STATE, "", &[], 3.0);
    ours.gauge("ottla_follower_max_lag_records", "", &[], 7.0);
    for (sets, labels) in [
        ("strimzi", r#"clientId="Replica""#),
        ("confluent", r#"clientid="Replica""#),
        ("strimzi,confluent", r#"clientid="Replica",clientId="Replica""#),
    ] {
        assert_eq!(
            once(&ours, sets),
            [
                "kafka_server_kafkaserver_brokerstate 3".to_owned(),
                format!("kafka_server_replicafetchermanager_maxlag{{{labels}}} 7")
            ]
        );
    }
    assert!(once(&ours, "exporter").is_empty());
}

#[test]
fn a_sum_separates_similar_topics_in_any_order() {
    let mut ours = Render::default();
    for (topic, partition, lag) in
        [("t", "0", 1.0), ("t", "1", 2.0), ("t2", "0", 4.0), ("t", "2", 8.0)]
    {
        let labels = [("group", "g"), ("topic", topic), ("partition", partition)];
        ours.gauge("ottla_group_lag_records", "", &labels, lag);
    }
    let lines = once(&ours, "exporter");
    assert_near(&lines, r#"_sum{consumergroup="g",topic="t"}"#, 11.0);
    assert_near(&lines, r#"_sum{consumergroup="g",topic="t2"}"#, 4.0);
}

#[test]
fn label_values_survive_renaming_and_sums() {
    let mut ours = Render::default();
    for (partition, lag) in [("0", 96.0), ("1", 3.0)] {
        let labels = [("group", "é\",topic=\"x\n\\"), ("topic", "t"), ("partition", partition)];
        ours.gauge("ottla_group_lag_records", "", &labels, lag);
    }
    let labels = r#"consumergroup="é\",topic=\"x\n\\",topic="t""#;
    let expected = [
        format!("kafka_consumergroup_lag{{{labels},partition=\"0\"}} 96"),
        format!("kafka_consumergroup_lag{{{labels},partition=\"1\"}} 3"),
        format!("kafka_consumergroup_lag_sum{{{labels}}} 99"),
    ];
    assert_eq!(once(&ours, "exporter"), expected);
}

#[test]
fn an_incomplete_lag_is_reported() {
    for gap in ["partitions_left_out", "shards_left_out", "partitions_aggregated"] {
        let (mut ours, name) = (Render::default(), format!("ottla_group_lag_{gap}"));
        ours.gauge(&name, "", &[], 2.0);
        assert_eq!(once(&ours, "exporter"), [format!("{name} 2")]);
    }
}

#[test]
fn a_standby_controller_counts_neither_topics_nor_as_a_broker() {
    let mut ours = Render::default();
    for (name, value) in [
        (table::IS_CONTROLLER, 0.0),
        ("ottla_topics", 4.0),
        ("ottla_leaders", 0.0),
        ("ottla_under_replicated_partitions", 0.0),
        ("ottla_produced_bytes_total", 0.0),
        ("ottla_group_offsets", 0.0),
    ] {
        ours.gauge(name, "", &[], value);
    }
    assert_eq!(
        once(&ours, "strimzi"),
        ["kafka_controller_kafkacontroller_activecontrollercount 0"]
    );
}

#[test]
fn a_rate_does_not_depend_on_the_scrape_interval() {
    for interval in [1, 15, 60] {
        let (registry, mut translator) = (Registry::new(), Translator::new(Instant::now()));
        let entries =
            with_local_recorder(&registry, || counter!("ottla_raft_appended_entries_total"));
        let mut lines = Vec::new();
        // Ten per second for ten minutes, and none for one minute.
        for seconds in (0..=660_u64).step_by(interval) {
            entries.absolute(10 * seconds.min(600));
            lines = scrape(&mut translator, &registry.snapshot(), "strimzi", seconds);
        }
        assert_near(&lines, "raftmetrics_append_records_rate", 10.0 / std::f64::consts::E);
    }
}

#[test]
fn the_idle_share_follows_the_load_and_the_idle_time_never_falls() {
    let mut translator = Translator::new(Instant::now());
    for (seconds, busy, share) in [(1_000_u64, 1_000.0, 0.75), (2_000, 5_100.0, 0.0)] {
        let (mut ours, pool) = (Render::default(), [("pool", "data")]);
        ours.counter("ottla_thread_busy_seconds_total", "", &pool, busy);
        ours.counter(table::THREAD_CAPACITY, "", &pool, 4.0 * seconds as f64);
        ours.gauge(table::THREADS, "", &pool, 4.0);
        let lines = scrape(&mut translator, &ours, "strimzi,confluent", seconds);
        assert_near(&lines, "_networkprocessoravgidle_percent", share);
        assert_near(&lines, "_requesthandleravgidlepercent_oneminuterate", share);
        assert_near(&lines, "_requesthandleravgidlepercent", 750e9);
    }
}

#[test]
fn quantiles_are_recent_milliseconds_and_last_while_idle() {
    let (registry, mut translator) = (Registry::new(), Translator::new(Instant::now()));
    let [local, remote] = ["local", "remote"].map(|stage| {
        with_local_recorder(
            &registry,
            || histogram!("ottla_request_stage_seconds", "api" => "Fetch", "stage" => stage),
        )
    });
    let median = r#"localtimems{request="FetchConsumer",quantile="0.50"}"#;
    (0..1_000).for_each(|_| local.record(0.007));
    remote.record(0.0);
    assert!(!registry.render().contains("stage"));
    let lines = scrape(&mut translator, &registry.detailed_snapshot(), "confluent", 10);
    assert_near(&lines, median, 7.5);
    assert_near(&lines, r#"localtimems{request="Fetch"}"#, 1_000.0);
    assert_near(&lines, r#"remotetimems{request="Fetch",quantile="0.99"}"#, 0.0);

    local.record(0.7);
    for day in 1..40 {
        let lines = scrape(&mut translator, &registry.detailed_snapshot(), "strimzi", day * 86_400);
        assert_near(&lines, median, 750.0);
        assert_near(&lines, r#"localtimems_count{request="Fetch"}"#, 1_001.0);
    }
}

#[test]
fn only_a_topic_meter_and_its_total_share_a_name() {
    let mut seen = BTreeSet::new();
    for row in ROWS {
        for (name, _) in row.names(NameSets::ALL) {
            assert!(seen.insert((name, row.source.starts_with("ottla_topic_"))), "{row:?}");
        }
    }
}

const REFERENCE_INTRO: &str = "\
# Kafka's metric names

<!-- Generated; do not edit. Run: OTTLA_UPDATE_DOCS=1 cargo test --workspace --lib kafka_names -->

[`/metrics/kafka`](../operations/kafka-metrics.md) serves these names. (S) marks a name that only Strimzi's rules give, and (C) one that
only Confluent's give. [Metrics](metrics.md) describes the sources.
";

/// The section of the reference that a row belongs to, and its line.
fn reference_line(row: &Row) -> (&'static str, String) {
    let (section, jmx) = match row.origin {
        Origin::Bean(bean, name) | Origin::Attribute(bean, name) => (bean, name),
        Origin::Exporter(_) => ("kafka_exporter", "None"),
        Origin::Unchanged => ("Unchanged names", "None"),
    };
    let names = row.names(NameSets::ALL).into_iter().map(|(name, sets)| {
        match (sets.strimzi, sets.confluent) {
            (true, false) => format!("`{name}` (S)"),
            (false, true) => format!("`{name}` (C)"),
            _ => format!("`{name}`"),
        }
    });
    let names = names.collect::<Vec<_>>().join(", ");
    let reporter = match row.reporter() {
        Reporter::Any => "",
        Reporter::Broker => ", on brokers",
        Reporter::Controller => ", on the active controller",
    };
    (section, format!("| {jmx} | {names} | {}{reporter} |\n", row.formula()))
}

#[test]
fn the_reference_is_current() {
    let (mut page, mut current) = (REFERENCE_INTRO.to_owned(), "");
    for (section, line) in ROWS.iter().map(reference_line) {
        if section != current {
            page.extend([
                "\n## ",
                section,
                "\n\n| JMX name | Prometheus names | Source |\n|---|---|---|\n",
            ]);
            current = section;
        }
        page.push_str(&line);
    }
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/kafka-metric-names.md");
    if env::var_os("OTTLA_UPDATE_DOCS").is_some_and(|value| value == "1") {
        fs::write(&path, &page).unwrap();
    }
    let stored = fs::read_to_string(path).unwrap_or_default();
    assert!(stored == page, "docs/reference/kafka-metric-names.md is stale; it must be:\n{page}");
}
