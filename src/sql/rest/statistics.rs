//! The statistics of `DESCRIBE … EXTENDED`, and the tasks of `EXPLAIN`.

use std::{collections::BTreeMap, fmt::Write as _};

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::{
    engine::{Activity, QueryListing, SourceDescription},
    runtime::{self, Errors, Meter, StageProgress},
};

/// Named numbers, as a line of text and as a list.
#[derive(Default)]
pub(super) struct Statistics {
    pub(super) text: String,
    pub(super) list: Vec<Value>,
}

impl Statistics {
    /// The text ends with `last_name` and the latest time of `meters`.
    fn new<const N: usize>(
        activity: &Activity,
        numbers: [(&str, Value); N],
        (last_name, meters): (&str, &[Meter]),
    ) -> Self {
        let mut statistics = Self::default();
        let (host, now_ms) = (&activity.host, activity.now_ms);
        for (name, value) in numbers {
            // Writing to a string cannot fail.
            let _ = write!(statistics.text, "{name}: {value} ");
            let entry = json!({ "name": name, "host": host, "value": value, "timestamp": now_ms });
            statistics.list.push(entry);
        }
        let last_ms = meters.iter().filter_map(|meter| meter.last_ms).max();
        let last = last_ms.and_then(|ms| Timestamp::from_millisecond(ms).ok());
        let last = last.map_or_else(|| "n/a".to_owned(), |time| time.to_string());
        let _ = write!(statistics.text, "{last_name}: {last}");
        statistics
    }
}

/// The traffic and the errors of a source's queries on this server. Both are empty without `EXTENDED`.
pub(super) fn of_source(described: &SourceDescription, activity: &Activity) -> [Statistics; 2] {
    let SourceDescription { source, readers, writers, details } = described;
    if details.is_none() {
        return Default::default();
    }
    let of = |queries: &[QueryListing]| {
        Vec::from_iter(queries.iter().filter_map(|query| activity.statistics.get(&query.id)))
    };
    let (readers, writers) = (&of(readers), &of(writers));
    let read =
        Vec::from_iter(readers.iter().filter_map(|it| it.inputs.get(&source.topic).copied()));
    let written = Vec::from_iter(writers.iter().map(|it| it.output));
    let failed = Vec::from_iter(writers.iter().map(|it| it.errors.all));

    let records = |meters: &[Meter]| Value::from(meters.iter().map(|it| it.records).sum::<u64>());
    let bytes = |meters: &[Meter]| Value::from(meters.iter().map(|it| it.bytes).sum::<u64>());
    let rate = |meters: &[Meter]| {
        let sum = meters.iter().fold(0.0, |sum, it| sum + it.per_second(activity.now_ms));
        Value::from((sum * 100.0).round() / 100.0)
    };
    let count = |queries: &[&runtime::Statistics], part: &dyn Fn(&Errors) -> u64| {
        Value::from(queries.iter().map(|query| part(&query.errors)).sum::<u64>())
    };
    let unreadable = |errors: &Errors| errors.by_topic.get(&source.topic).copied().unwrap_or(0);
    let traffic = [
        ("consumer-total-messages", records(&read)),
        ("total-messages", records(&written)),
        ("consumer-total-bytes", bytes(&read)),
        ("total-bytes", bytes(&written)),
        ("consumer-messages-per-sec", rate(&read)),
        ("messages-per-sec", rate(&written)),
    ];
    let errors = [
        ("failed-messages", records(&failed)),
        ("late-messages", count(writers, &|errors| errors.late)),
        ("deleted-messages", count(writers, &|errors| errors.deleted)),
        ("misplaced-messages", count(writers, &|errors| errors.misplaced)),
        ("overtaken-messages", count(writers, &|errors| errors.overtaken)),
        ("consumer-failed-messages", count(readers, &unreadable)),
        ("failed-messages-per-sec", rate(&failed)),
    ];
    [
        Statistics::new(activity, traffic, ("last-message", &[read, written].concat())),
        Statistics::new(activity, errors, ("last-failed", &failed)),
    ]
}

/// The tasks of a query on all servers.
pub(super) fn tasks(progress: &[StageProgress]) -> Value {
    let mut tasks = BTreeMap::<_, Vec<Value>>::new();
    for (stage, input) in progress {
        tasks.entry((*stage, input.partition)).or_default().push(json!({
            "topicPartitionEntity": { "topic": input.topic, "partition": input.partition },
            "endOffset": input.end_offset,
            "committedOffset": input.committed_offset.unwrap_or(-1),
        }));
    }
    let tasks = tasks.into_iter().map(|((stage, partition), offsets)| {
        json!({ "taskId": format!("{stage}_{partition}"), "topicOffsets": offsets })
    });
    tasks.collect()
}
