//! `DatagenConnector`: generates records for demos and tests.
//!
//! A record's key and value depend only on the seed, the task and the iteration. A task therefore
//! resumes exactly from its offset.

mod generator;
mod ignored;
mod parse;
mod pattern;
mod quickstart;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_connect_api::{
    Catalog, Config, ConfigDef, Connector, ConnectorKind, Data, Environment, Error, Importance,
    Key, KeyType, Problem, Record, Report, Result, Sandbox, SourceBatch, SourceConnector,
    SourceOffset, SourceOffsets, SourcePartition, SourceTask, TaskContext, Validation,
};
use ottla_core::base::{Clock, run_blocking_inline};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep_until};

use self::{generator::Random, parse::Node};

const ITERATION: &str = "current.iteration";
const SEED: &str = "random.seed";
const SCHEMA_FILE: &str = "schema.filename";
const MAX_SCHEMA_FILE_BYTES: u64 = 1 << 20;
const MAX_BATCH_RECORDS: usize = 1000;
const MAX_BATCH_BYTES: usize = 4 << 20;
const MAX_WAIT: Duration = Duration::from_millis(250);

pub fn register(catalog: &mut Catalog) {
    catalog.connectors.push(ConnectorKind::Source(Arc::new(Datagen)));
}

struct Datagen;

impl Connector for Datagen {
    fn classes(&self) -> &'static [&'static str] {
        &["io.confluent.kafka.connect.datagen.DatagenConnector"]
    }

    fn definition(&self) -> ConfigDef {
        let keys = [
            Key::new("kafka.topic", KeyType::String, "The topic to write to.").required(),
            Key::new("quickstart", KeyType::String, "A built-in data set.")
                .choices(quickstart::NAMES)
                .importance(Importance::High),
            Key::new("schema.string", KeyType::String, "An Avro schema, instead of a quickstart.")
                .importance(Importance::Medium),
            Key::new(SCHEMA_FILE, KeyType::String, "A file with such a schema.")
                .importance(Importance::Medium),
            Key::new("schema.keyfield", KeyType::String, "The field that becomes the key.")
                .importance(Importance::Medium),
            Key::new("max.interval", KeyType::Long, "The longest pause between records, in ms.")
                .default("500")
                .range(i64::MIN..=86_400_000)
                .importance(Importance::Medium),
            Key::new("iterations", KeyType::Long, "Records for each task. Below 1 is unlimited.")
                .default("-1")
                .importance(Importance::Medium),
            Key::new(SEED, KeyType::Long, "The seed. The default derives from the connector name."),
        ];
        ConfigDef::default().group("Generator", keys).tuning(&["generate.timeout"])
    }

    fn validate<'a>(
        &'a self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Validation> {
        Box::pin(async {
            match DataSet::new(config, &environment.sandbox, &Report::default()) {
                Ok(DataSet { warnings, .. }) => Validation { errors: Vec::new(), warnings },
                Err(error) => Validation { errors: vec![error], warnings: Vec::new() },
            }
        })
    }
}

impl SourceConnector for Datagen {
    fn supports_exactly_once(&self, _config: &Config) -> bool {
        true
    }

    fn check_offset(
        &self,
        partition: &SourcePartition,
        offset: Option<&SourceOffset>,
    ) -> Result<()> {
        let Some(offset) = offset else { return Ok(()) };
        if !partition.to_json()["task.id"].is_u64() {
            return Err(Error::fatal("the partition must have the integer 'task.id'"));
        }
        iteration(offset).map(drop)
    }

    fn start(
        &self,
        _cluster: String,
        context: TaskContext,
        offsets: SourceOffsets,
    ) -> BoxFuture<'static, Result<Box<dyn SourceTask>>> {
        Box::pin(async move {
            let TaskContext { id, config, environment, report, .. } = context;
            let partition = SourcePartition::new(&json!({"task.id": id.task}));
            let seed = match config.get(SEED) {
                Some(_) => Random::new(config.number(SEED).cast_unsigned()),
                None => id.connector.bytes().fold(Random::new(0), |r, byte| r.fork(byte.into())),
            };
            let limit = u64::try_from(config.number("iterations")).ok().filter(|limit| *limit > 0);
            let task: Box<dyn SourceTask> = Box::new(Task {
                data_set: DataSet::new(&config, &environment.sandbox, &report)
                    .map_err(|problem| Error::fatal(problem.message))?,
                topic: config.text("kafka.topic").into(),
                seed: seed.fork(id.task.into()),
                iteration: offsets.get(&partition).map_or(Ok(0), iteration)?,
                limit: limit.unwrap_or(i64::MAX.cast_unsigned()),
                max_interval: config.millis("max.interval"),
                due: Instant::now(),
                partition,
                clock: environment.clock,
            });
            Ok(task)
        })
    }
}

fn iteration(offset: &SourceOffset) -> Result<u64> {
    let invalid = || Error::fatal(format!("the offset's '{ITERATION}' must be an integer from 0"));
    offset.get(ITERATION).and_then(Json::as_u64).ok_or_else(invalid)
}

struct DataSet {
    root: Node,
    key_field: Option<String>,
    /// Has a problem if the values differ from what the schema requests.
    /// About every part of the schema that is ignored.
    warnings: Vec<Problem>,
}

impl DataSet {
    fn new(config: &Config, sandbox: &Sandbox, report: &Report) -> Result<Self, Problem> {
        let built_in = quickstart::find(config.choice("quickstart"));
        let file = config.get(SCHEMA_FILE);
        let key = if file.is_some() { SCHEMA_FILE } else { "schema.string" };
        let invalid = |reason| Problem::new(key, format!("invalid schema: {reason}"));
        let json = |bytes: &[u8]| {
            let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
            serde_json::from_slice(bytes).map_err(|it| invalid(format!("not JSON in UTF-8: {it}")))
        };
        let (schema, key_field) = match (built_in, config.get("schema.string"), file) {
            (Some((schema, key_field)), None, None) => (schema, Some(key_field)),
            (None, Some(text), None) => (json(text.as_bytes())?, None),
            (None, None, Some(file)) => {
                let read = || ottla_connect_file::read(file, sandbox, MAX_SCHEMA_FILE_BYTES);
                (json(&run_blocking_inline(read).map_err(|it| Problem::new(key, it))?)?, None)
            }
            _ => {
                let message = "set exactly one of quickstart, schema.string and schema.filename";
                return Err(Problem::new("quickstart", message));
            }
        };
        let (root, ignored) = parse::parse(&schema).map_err(invalid)?;
        if !ignored.requests.is_empty() {
            let notes = ignored.requests.join("; ");
            report.set_problem("schema", format!("the values do not follow {key}: {notes}"));
        }
        let notes = ignored.requests.iter().chain(&ignored.attributes);
        let warnings = notes.map(|note| Problem::new(key, format!("{key}: {note}"))).collect();
        let key_field = config.get("schema.keyfield").or(key_field);
        if let Some(name) = key_field.filter(|name| root.schema.field(name).is_none()) {
            let message = format!("schema.keyfield names '{name}', which the schema does not have");
            return Err(Problem::new("schema.keyfield", message));
        }
        Ok(Self { root, key_field: key_field.map(str::to_owned), warnings })
    }

    /// Returns a key and a value.
    fn generate(&self, random: &mut Random, iteration: u64) -> (Data, Data) {
        let value = self.root.generator.generate(random, iteration);
        let field = self.key_field.as_ref().and_then(|f| value.field(Some(&self.root.schema), f));
        let key = field.map(|(schema, key)| Data { schema: schema.cloned(), value: key.clone() });
        (key.unwrap_or_default(), Data::new(self.root.schema.clone(), value))
    }
}

struct Task {
    data_set: DataSet,
    topic: Arc<str>,
    partition: SourcePartition,
    seed: Random,
    /// The number of records generated so far.
    iteration: u64,
    limit: u64,
    max_interval: Duration,
    /// When the next record is due.
    due: Instant,
    clock: Arc<dyn Clock>,
}

impl SourceTask for Task {
    fn poll(&mut self) -> BoxFuture<'_, Result<SourceBatch>> {
        Box::pin(async {
            let started = Instant::now();
            let deadline = started + MAX_WAIT;
            // A task that was held up does not catch up in a burst.
            self.due = self.due.max(started.checked_sub(MAX_WAIT).unwrap_or(started));
            if self.iteration >= self.limit {
                sleep_until(deadline).await;
            } else if self.due > started {
                sleep_until(self.due.min(deadline)).await;
            }
            let (now, mut batch) = (Instant::now(), SourceBatch::default());
            let most = (MAX_BATCH_BYTES / self.data_set.root.max_bytes).clamp(1, MAX_BATCH_RECORDS);
            while self.due <= now && self.iteration < self.limit && batch.records.len() < most {
                let mut random = self.seed.fork(self.iteration);
                let (key, value) = self.data_set.generate(&mut random, self.iteration);
                batch.records.push(Record {
                    topic: self.topic.clone(),
                    key,
                    value,
                    timestamp_ms: Some(self.clock.wall_ms()),
                    ..Record::default()
                });
                self.iteration += 1;
                self.due += self.max_interval.mul_f64(random.fraction());
            }
            if !batch.records.is_empty() {
                let offset = SourceOffset::from_iter([(ITERATION.into(), self.iteration.into())]);
                batch.offsets.insert(self.partition.clone(), offset);
            }
            Ok(batch)
        })
    }
}
