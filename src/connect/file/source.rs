//! `FileStreamSourceConnector`: one record for each line of a file that may still grow.
//!
//! The partition is Kafka's `{"filename": …}`. `offset` describes the offset.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_connect_api::{
    Config, ConfigDef, Connector, Data, Environment, Error, Key, KeyType, RawConfig, Record,
    Result, Schema, SchemaRef, SourceBatch, SourceConnector, SourceOffset, SourceOffsets,
    SourcePartition, SourceTask, TaskContext, Type, Validation, Value,
};
use ottla_core::base::{Clock, run_blocking_inline};
use serde_json::json;

use super::{
    confined::ConfinedPath,
    encoding,
    follower::{Follower, GRACE_KEY, MAX_LINE_KEY},
    offset::Offset,
};

const IDLE_WAIT: Duration = Duration::from_millis(100);

pub(super) struct FileSource;

impl Connector for FileSource {
    fn classes(&self) -> &'static [&'static str] {
        &["org.apache.kafka.connect.file.FileStreamSourceConnector"]
    }

    fn definition(&self) -> ConfigDef {
        let keys = [
            Key::new("file", KeyType::String, "The file to read, in an allowed directory.")
                .required(),
            Key::new("topic", KeyType::String, "The topic to write to.").required(),
            Key::new("batch.size", KeyType::Int, "The most lines that one poll returns.")
                .default("2000")
                .range(1..=i32::MAX as i64),
            Key::new(MAX_LINE_KEY, KeyType::Int, "The longest line. A longer one fails the task.")
                .default("1048576")
                .range(1..=64 << 20),
            Key::new(
                encoding::KEY,
                KeyType::String,
                "The encoding, if there is no byte order mark.",
            )
            .default("auto")
            .choices(encoding::NAMES),
            Key::new(GRACE_KEY, KeyType::Int, "How long a rotated file must be quiet, in ms.")
                .default("5000")
                .range(0..=3_600_000),
        ];
        ConfigDef::default().group("File", keys)
    }

    fn validate<'a>(
        &'a self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Validation> {
        Box::pin(async {
            let errors = ConfinedPath::validate(config, &environment.sandbox);
            Validation { errors, warnings: Vec::new() }
        })
    }

    fn task_configs<'a>(
        &'a self,
        _config: &'a Config,
        _max_tasks: usize,
        _environment: &'a Environment,
    ) -> BoxFuture<'a, Result<Vec<RawConfig>>> {
        Box::pin(async { Ok(vec![RawConfig::new()]) })
    }
}

impl SourceConnector for FileSource {
    fn supports_exactly_once(&self, _config: &Config) -> bool {
        true
    }

    fn check_offset(
        &self,
        partition: &SourcePartition,
        offset: Option<&SourceOffset>,
    ) -> Result<()> {
        // Any partition may be removed, so that users can clean up.
        let Some(offset) = offset else { return Ok(()) };
        if !partition.to_json()["filename"].is_string() {
            return Err(Error::fatal("the partition must have the key 'filename'"));
        }
        Offset::decode(offset).map(drop)
    }

    fn start(
        &self,
        _cluster: String,
        context: TaskContext,
        offsets: SourceOffsets,
    ) -> BoxFuture<'static, Result<Box<dyn SourceTask>>> {
        Box::pin(async move {
            let TaskContext { config, environment, report, .. } = context;
            let partition = SourcePartition::new(&json!({"filename": config.text("file")}));
            let offset = offsets.get(&partition).map(Offset::decode).transpose()?;
            let offset = offset.unwrap_or_default();
            let task: Box<dyn SourceTask> = Box::new(Task {
                follower: Follower::new(&config, environment.sandbox, offset, report)?,
                offset,
                partition,
                topic: config.text("topic").into(),
                schema: Schema::new(Type::String).into(),
                clock: environment.clock,
            });
            Ok(task)
        })
    }
}

struct Task {
    follower: Follower,
    /// The last offset that the runtime knows.
    offset: Offset,
    partition: SourcePartition,
    topic: Arc<str>,
    schema: SchemaRef,
    clock: Arc<dyn Clock>,
}

impl SourceTask for Task {
    fn poll(&mut self) -> BoxFuture<'_, Result<SourceBatch>> {
        Box::pin(async {
            let lines = run_blocking_inline(|| self.follower.read_lines())?;
            let (offset, mut batch) = (self.follower.offset(), SourceBatch::default());
            if lines.is_empty() && offset.is_same_place(&self.offset) {
                tokio::time::sleep(IDLE_WAIT).await;
                return Ok(batch);
            }
            let timestamp_ms = Some(self.clock.wall_ms());
            for line in lines {
                match line {
                    Ok(line) => batch.records.push(Record {
                        topic: self.topic.clone(),
                        value: Data::new(self.schema.clone(), Value::String(line)),
                        timestamp_ms,
                        ..Record::default()
                    }),
                    Err(bad) => batch.bad_records.push(bad),
                }
            }
            self.offset = offset;
            batch.offsets.insert(self.partition.clone(), offset.encode());
            Ok(batch)
        })
    }
}
