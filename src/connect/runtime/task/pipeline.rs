//! Transforms and converts records in both directions, and applies the `errors.*` keys.
//!
//! Only [`Error::Data`] can skip a record. A retriable error is retried for `errors.retry.timeout`
//! and then restarts the task, whatever the tolerance.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_client::{ConsumedRecord, Partition};
use ottla_connect_api::{
    ConfigDef, Converter, Data, Error, Header, Lossy, LossyModes, OnUnchanged, Origin, Part,
    Plugin, Predicate, RawConfig, Record, Report, Result, Route, SinkConnector, Transform, Value,
    headers::exact_field, loss_rule, with_prefix,
};
use ottla_connect_transform as transform;
use ottla_core::base::Backoff;
use ottla_schema::wire;
use tokio::time::{Instant, sleep};

use super::{
    check::{CONVERTERS, plugin_keys},
    keys,
    supervisor::Run,
    unchanged,
};

const DEFAULT_HEADER_CONVERTER: &str = "org.apache.kafka.connect.storage.SimpleHeaderConverter";
/// Each report of a skipped record is a write to the status topic. The records that follow within
/// this time are covered by its problem, which no user can have repaired meanwhile.
const SKIP_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The key of the problem of records that were skipped without a dead letter.
pub(super) const SKIPPED_RECORD: &str = "skipped_record";
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(300);

/// Where a record failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Poll,
    Converter(Part),
    Transformation,
    Produce,
    Put,
}

impl Stage {
    /// Kafka's name, as in the header `__connect.errors.stage`.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Poll => "TASK_POLL",
            Self::Converter(Part::Key) => "KEY_CONVERTER",
            Self::Converter(Part::Value) => "VALUE_CONVERTER",
            Self::Converter(Part::Header) => "HEADER_CONVERTER",
            Self::Transformation => "TRANSFORMATION",
            Self::Produce => "KAFKA_PRODUCE",
            Self::Put => "TASK_PUT",
        }
    }
}

/// The failure of one record.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) stage: Stage,
    /// The class of the plugin that failed.
    pub(super) class: &'static str,
    pub(super) error: Error,
}

/// A record that is ready to be produced.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) topic: Arc<str>,
    pub(super) partition: Option<i32>,
    pub(super) record: ottla_client::Record,
}

struct Instance<T: ?Sized> {
    class: &'static str,
    plugin: Box<T>,
}

struct Step {
    alias: String,
    transform: Instance<dyn Transform>,
    predicate: Option<Box<dyn Predicate>>,
    is_negated: bool,
    /// The transform's report, and its count of skipped records after the last one that it dropped.
    report: Option<Report>,
    skipped: u64,
}

pub(super) struct Pipeline {
    run: Arc<Run>,
    /// Indexed by [`Part`].
    converters: Vec<Instance<dyn Converter>>,
    steps: Vec<Step>,
    /// Whether headers bypass the type inference of the default converter.
    keeps_header_text: bool,
    /// See [`SinkConnector::keeps_exact_headers`].
    drops_exact_headers: bool,
    on_unchanged: OnUnchanged,
    /// See [`SinkConnector::stores_exact_values`].
    stores_exact_values: bool,
    modes: LossyModes,
    pub(super) tolerates_errors: bool,
    /// By the key of their problem.
    skips_reported_at: BTreeMap<String, Instant>,
    /// What the runtime itself skips.
    pub(super) report: Report,
}

impl Pipeline {
    /// Creates the plugins of a config that has passed [`check`](super::check()).
    pub(super) fn new(run: &Arc<Run>) -> Result<Self> {
        Self::create(run, false)
    }

    pub(super) fn for_sink(run: &Arc<Run>, connector: &dyn SinkConnector) -> Result<Self> {
        let mut pipeline = Self::create(run, connector.stores_exact_values())?;
        pipeline.keeps_header_text = connector.stores_header_text(&run.config)
            && pipeline.converters[Part::Header as usize].class == DEFAULT_HEADER_CONVERTER;
        pipeline.drops_exact_headers = !connector.keeps_exact_headers(&run.config);
        pipeline.on_unchanged = connector.on_unchanged(&run.config);
        Ok(pipeline)
    }

    fn create(run: &Arc<Run>, stores_exact_values: bool) -> Result<Self> {
        let (config, catalog) = (&run.config, &run.runtime.0.catalog);
        let (modes, aliases) = (LossyModes::new(config.raw()), config.list("transforms"));
        let mut converters = Vec::new();
        for (name, part) in CONVERTERS {
            let default = (part == Part::Header).then_some(DEFAULT_HEADER_CONVERTER);
            let plugin = config.get(name).or(default).and_then(|class| catalog.converter(class));
            let section = with_prefix(config.raw(), &format!("{name}."));
            let mut converter = create(run, name, plugin, section, part)?;
            if stores_exact_values {
                converter.plugin.mark_logical_types();
                // Transforms do not know details.
                if aliases.is_empty() {
                    converter.plugin.keep_details();
                }
            }
            converter.plugin.check_losses(loss_rule(modes));
            converters.push(converter);
        }
        let section = |prefix: &str, alias: &str, outer: ConfigDef| {
            let all = with_prefix(config.raw(), &format!("{prefix}.{alias}."));
            let own = plugin_keys(&all, &outer);
            outer.parse(all).map(|outer| (outer, own))
        };
        let mut steps = Vec::new();
        for alias in aliases {
            let (outer, mut own) = section("transforms", alias, keys::transform_definition())?;
            own.extend(transform::inherited_keys(config.raw(), alias));
            let transform = catalog.transform(outer.text("type"));
            let predicate = outer.get("predicate").map(|alias| {
                let (outer, own) = section("predicates", alias, keys::predicate_definition())?;
                create(run, alias, catalog.predicate(outer.text("type")), own, Part::Value)
            });
            let transform = create(run, alias, transform, own, Part::Value)?;
            let report = transform.plugin.report();
            run.reporter.watch(report.clone());
            steps.push(Step {
                alias: alias.to_owned(),
                transform,
                predicate: predicate.transpose()?.map(|instance| instance.plugin),
                is_negated: outer.flag("negate"),
                report,
                skipped: 0,
            });
        }
        let tolerates_errors = config.choice("errors.tolerance") == "all";
        let report = Report::default();
        run.reporter.watch(Some(report.clone()));
        Ok(Self {
            run: Arc::clone(run),
            converters,
            steps,
            keeps_header_text: false,
            drops_exact_headers: false,
            on_unchanged: OnUnchanged::Stores,
            stores_exact_values,
            modes,
            tolerates_errors,
            skips_reported_at: BTreeMap::new(),
            report,
        })
    }

    /// Transforms and serializes a source's record. `None` if a transform drops it.
    pub(super) async fn outgoing(
        &mut self,
        record: Record,
        now_ms: i64,
    ) -> Result<Option<Outgoing>, Failure> {
        let Some(record) = self.transform(record)? else { return Ok(None) };
        let topic = &*record.topic;
        let (mut key_id, mut value_id) = (None, None);
        let key = self.serialize(Part::Key, topic, &record.key, &mut key_id).await?;
        let value = self.serialize(Part::Value, topic, &record.value, &mut value_id).await?;
        let mut headers = Vec::with_capacity(record.headers.len());
        for Header { name, data } in &record.headers {
            let is_stale = part_of(name).is_some_and(|part| match part {
                wire::Part::Key => key_id.is_some() || !is_verbatim(&record.key, key.as_ref()),
                wire::Part::Value => {
                    value_id.is_some() || !is_verbatim(&record.value, value.as_ref())
                }
            });
            if !is_stale {
                let value = self.serialize(Part::Header, topic, data, &mut None).await?;
                headers.push(ottla_client::Header { name: Arc::clone(name), value });
            }
        }
        for (part, value) in [(wire::Part::Key, key_id), (wire::Part::Value, value_id)] {
            if value.is_some() {
                headers.push(ottla_client::Header { name: part.header_name().into(), value });
            }
        }
        let timestamp_ms = record.timestamp_ms.unwrap_or(now_ms);
        let serialized = ottla_client::Record { key, value, headers, timestamp_ms };
        Ok(Some(Outgoing { topic: record.topic, partition: record.partition, record: serialized }))
    }

    /// Deserializes and transforms a sink's record. `None` if a transform drops it.
    pub(super) async fn incoming(
        &mut self,
        partition: &Partition,
        consumed: &ConsumedRecord,
    ) -> Result<Option<Record>, Failure> {
        let topic = &*partition.topic;
        let [key_id, value_id] = [wire::Part::Key, wire::Part::Value].map(|part| {
            part.header(consumed.headers.iter().map(|it| (&*it.name, it.value.as_ref())))
        });
        let key = self.deserialize(Part::Key, topic, &consumed.key, key_id).await?;
        let value = self.deserialize(Part::Value, topic, &consumed.value, value_id).await?;
        let is_current = |name: &str, key: &Data, value: &Data| match part_of(name) {
            Some(wire::Part::Key) => is_verbatim(key, consumed.key.as_ref()),
            Some(wire::Part::Value) => is_verbatim(value, consumed.value.as_ref()),
            None => true,
        };
        let mut headers = Vec::with_capacity(consumed.headers.len());
        for header in consumed.headers.iter().filter(|it| is_current(&it.name, &key, &value)) {
            let kept = header.value.as_deref().filter(|_| self.keeps_header_text);
            let data = if let Some(Ok(text)) = kept.map(str::from_utf8) {
                Data::schemaless(Value::from(text))
            } else {
                if kept.is_some() && !self.stores_exact_values {
                    self.allow_binary_header()?;
                }
                self.deserialize(Part::Header, topic, &header.value, None).await?
            };
            headers.push(Header { name: Arc::clone(&header.name), data });
        }
        let mut record = self.transform(Record {
            topic: Arc::clone(&partition.topic),
            partition: Some(partition.partition),
            key,
            value,
            timestamp_ms: Some(consumed.timestamp_ms).filter(|timestamp| *timestamp >= 0),
            headers,
            origin: Some(Origin { partition: partition.clone(), offset: consumed.offset }),
        })?;
        let failure = |error| Failure { stage: Stage::Put, class: "", error };
        if let Some(record) = &mut record {
            unchanged::check(record, self.on_unchanged, self.modes).map_err(failure)?;
            let Record { key, value, headers, .. } = record;
            headers.retain(|header| is_current(&header.name, key, value));
            if self.drops_exact_headers
                && let Some(field) = headers.iter().find_map(exact_field)
            {
                let cause = format_args!(
                    "only a header has the exact value of field '{field:.100}', and this sink stores no headers"
                );
                self.modes.require(Lossy::DropFields, cause).map_err(failure)?;
            }
        }
        Ok(record)
    }

    /// The name of a field of the value after the transforms, unless one masks or excludes it.
    pub(super) fn field_after<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.steps.iter().try_fold(name, |name, step| step.transform.plugin.field_after(name))
    }

    /// Whether a transform can change a topic. If not, no two of them are merged.
    pub(super) fn has_routers(&mut self, topic: &Arc<str>) -> bool {
        let mut routes = self.steps.iter_mut().filter_map(|it| it.transform.plugin.route(topic));
        routes.any(|route| route != Route::Dropped)
    }

    /// Where the markers of `topic` go. [`Route::Mixed`] if its rows share their destination with those
    /// of another of `all` topics, which a repair would delete.
    pub(super) fn route_markers<'a>(
        &mut self,
        topic: &Arc<str>,
        all: impl IntoIterator<Item = &'a Arc<str>>,
    ) -> Route {
        let route = self.route_rows(topic);
        let is_shared = matches!(route, Route::To(_))
            && all.into_iter().any(|other| other != topic && self.route_rows(other) == route);
        if is_shared { Route::Mixed } else { route }
    }

    fn route_rows(&mut self, topic: &Arc<str>) -> Route {
        let mut topic = Arc::clone(topic);
        for Step { transform, predicate, is_negated, .. } in &mut self.steps {
            let applies = match predicate {
                Some(predicate) => predicate.test_rows(&topic).map(|result| result != *is_negated),
                None => Some(true),
            };
            match (applies, transform.plugin.route(&topic)) {
                (Some(false), _) | (_, None) => {}
                // The rows that pass a filter are all that the copy should have.
                (None, Some(Route::Dropped)) => {}
                (None, Some(Route::To(routed))) if routed != topic => return Route::Mixed,
                (_, Some(Route::To(routed))) => topic = routed,
                (_, Some(route)) => return route,
            }
        }
        Route::To(topic)
    }

    /// Counts a record as skipped, or returns its error. `record` identifies it.
    /// Without a dead letter, the record is lost, which is a lasting problem with the key `loss`.
    pub(super) fn tolerate(
        &mut self,
        failure: Failure,
        record: &str,
        loss: Option<&str>,
    ) -> Result<()> {
        let Failure { stage, class, error } = failure;
        let (config, stage) = (&self.run.config, stage.name());
        if !(self.tolerates_errors && matches!(error, Error::Data(_))) {
            return Err(error.context(format!("{stage} failed on {record}")));
        }
        self.run.reporter.counters.add_skipped();
        self.report.add_skipped("error", 1);
        let is_recent = |at: &Instant| at.elapsed() < SKIP_REPORT_INTERVAL;
        if let Some(key) =
            loss.filter(|key| !self.skips_reported_at.get(*key).is_some_and(is_recent))
        {
            self.skips_reported_at.insert(key.to_owned(), Instant::now());
            let problem = format!(
                "errors.tolerance=all skipped {record}, because {stage} failed: {error}. Correct \
                 the cause, and send the data again. errors.log.enable=true logs each such record, \
                 and a sink keeps them with {}",
                keys::DEAD_LETTER_TOPIC
            );
            self.report.set_past_problem(key, problem);
        }
        if config.flag("errors.log.enable") {
            let (task, error) = (&self.run.reporter.id, self.run.redact(&error));
            let record = config.flag("errors.log.include.messages").then_some(record);
            tracing::error!(%task, stage, class, record, %error, "skipped a record");
        }
        Ok(())
    }

    /// Withdraws a problem of [`Self::tolerate`]. The next skipped record raises it again.
    pub(super) fn resolve_skips(&mut self, key: &str) {
        self.skips_reported_at.remove(key);
        self.report.resolve_past_problem(key);
    }

    fn transform(&mut self, mut record: Record) -> Result<Option<Record>, Failure> {
        for Step { alias, transform, predicate, is_negated, report, skipped } in &mut self.steps {
            if predicate.as_ref().is_some_and(|it| it.test(&record) == *is_negated) {
                continue;
            }
            match transform::unchanged::apply(&mut *transform.plugin, record, self.modes) {
                Ok(Some(changed)) => record = changed,
                Ok(None) => {
                    let total = report.as_ref().map_or(0, Report::skipped_total);
                    if std::mem::replace(skipped, total) == total {
                        self.report.add_skipped("transform", 1);
                    }
                    return Ok(None);
                }
                Err(error) => {
                    let error = error.context(format!("transform '{alias}'"));
                    let (stage, class) = (Stage::Transformation, transform.class);
                    return Err(Failure { stage, class, error });
                }
            }
        }
        Ok(Some(record))
    }

    /// A sink that stores headers as text would write Base64, which a reader cannot tell from text.
    fn allow_binary_header(&self) -> Result<(), Failure> {
        let cause =
            "a header is not UTF-8, and would be stored in Base64 among headers that are text";
        self.modes.require(Lossy::ReplaceText, cause).map_err(|error| Failure {
            stage: Stage::Converter(Part::Header),
            class: DEFAULT_HEADER_CONVERTER,
            error,
        })
    }

    async fn serialize(
        &mut self,
        part: Part,
        topic: &str,
        data: &Data,
        header: &mut Option<Bytes>,
    ) -> Result<Option<Bytes>, Failure> {
        let (converter, mut retry) = (&mut self.converters[part as usize], None);
        loop {
            match converter.plugin.serialize_with_header(topic, data, header).await {
                Ok(bytes) => return Ok(finish_retry(&self.run, retry, bytes)),
                Err(error) => back_off(&self.run, &mut retry, part, converter.class, error).await?,
            }
        }
    }

    async fn deserialize(
        &mut self,
        part: Part,
        topic: &str,
        bytes: &Option<Bytes>,
        header: Option<&Bytes>,
    ) -> Result<Data, Failure> {
        let (converter, mut retry) = (&mut self.converters[part as usize], None);
        loop {
            match converter
                .plugin
                .deserialize_with_header(topic, bytes.clone(), header.cloned())
                .await
            {
                Ok(data) => return Ok(finish_retry(&self.run, retry, data)),
                Err(error) => back_off(&self.run, &mut retry, part, converter.class, error).await?,
            }
        }
    }
}

/// Completes the error with which [`Pipeline::tolerate`] fails a task.
pub(super) fn with_advice(error: Error) -> Error {
    let Error::Data(message) = error else { return error };
    Error::Data(format!(
        "{message}; correct the cause and restart the task, or set errors.tolerance=all to skip such \
         records"
    ))
}

/// The part whose schema a header of this name selects.
fn part_of(name: &str) -> Option<wire::Part> {
    wire::Part::of_header(name.as_bytes())
}

/// Whether `data` is just these bytes. Only then does a schema ID header describe both.
fn is_verbatim(data: &Data, bytes: Option<&Bytes>) -> bool {
    match (&data.value, bytes) {
        (Value::Null, None) => true,
        (Value::Bytes(own), Some(bytes)) => own == bytes,
        (Value::String(own), Some(bytes)) => own.as_bytes() == bytes,
        _ => false,
    }
}

fn create<T: ?Sized>(
    run: &Run,
    name: &str,
    plugin: Option<&Plugin<T>>,
    section: RawConfig,
    part: Part,
) -> Result<Instance<T>> {
    let plugin = plugin.ok_or_else(|| Error::fatal(format!("{name} names no known class")))?;
    let config = (plugin.definition)().parse(section).map_err(|error| error.context(name))?;
    let class = plugin.classes.first().copied().unwrap_or_default();
    let created = (plugin.create)(&config, part, &run.runtime.0.environment);
    Ok(Instance { class, plugin: created.map_err(|error| error.context(name))? })
}

#[derive(Debug, Clone, Copy)]
struct Retry {
    since: Instant,
    backoff: Backoff,
}

/// Waits before the next attempt of a conversion, or fails the record.
async fn back_off(
    run: &Run,
    retry: &mut Option<Retry>,
    part: Part,
    class: &'static str,
    error: Error,
) -> Result<(), Failure> {
    let retry = retry.get_or_insert_with(|| {
        let longest = run.config.millis("errors.retry.delay.max.ms").max(Duration::from_millis(10));
        Retry { since: Instant::now(), backoff: Backoff::new(FIRST_RETRY_DELAY, longest) }
    });
    let limit = u64::try_from(run.config.number("errors.retry.timeout"));
    let left =
        limit.map_or(Duration::MAX, Duration::from_millis).saturating_sub(retry.since.elapsed());
    if matches!(error, Error::Retriable(_)) && !left.is_zero() {
        run.report_retry(&error);
        let delay = retry.backoff.next_pause();
        if run.unless_interrupted(sleep(delay.min(left))).await.is_some() {
            return Ok(());
        }
    }
    Err(Failure { stage: Stage::Converter(part), class, error })
}

fn finish_retry<T>(run: &Run, retry: Option<Retry>, output: T) -> T {
    if retry.is_some() {
        run.report_progress();
    }
    output
}
