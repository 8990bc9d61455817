//! A task: converts records, delivers them, and accounts for each one that was not stored.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_client::Partition;
use ottla_connect_api::{
    Config, Error, Origin, OwnershipChecks, Problem, Rejected, Report, Result, Sandbox,
    SinkOffsets, SinkRecord, SinkTask,
};
use ottla_core::base::TopicId;
use ottla_service::topic_log::client_error;
use tokio::time::timeout;

use super::{
    action::{Action, Template},
    bulk::Bulk,
    client::Client,
    indices::{CHECK_INTERVAL, Indices},
    response::Outcome,
    target::Targets,
};

/// The size at which held actions are delivered. A document can be much larger than its record.
const MAX_HELD_BYTES: usize = 32 << 20;

pub(super) struct Task {
    pub(super) client: Client,
    pub(super) indices: Indices,
    template: Template,
    bulk: Bulk,
    max_held: usize,
    flush_timeout: Duration,
    drops_invalid: bool,
    on_malformed: &'static str,
    /// The topics that had committed records when they were opened.
    resumed: BTreeSet<Arc<str>>,
    /// The connector's group, with a client that can read its offsets.
    group: Option<(ottla_client::Client, String)>,
    pub(super) report: Report,
}

/// The state of one call to `put`.
struct Put {
    tolerates_errors: bool,
    held: Vec<Action>,
    rejected: Vec<Rejected>,
}

impl Put {
    fn has_failed(&self) -> bool {
        !self.tolerates_errors && !self.rejected.is_empty()
    }
}

impl Task {
    pub(super) fn new(config: &Config, sandbox: &Sandbox, report: Report) -> Result<Self, Problem> {
        let targets = Targets::new(config)?;
        Ok(Self {
            template: Template::new(config, targets.is_data_stream())?,
            bulk: Bulk::new(config, targets.requires_alias()),
            client: Client::new(config, sandbox)?,
            indices: Indices::new(config, targets),
            max_held: config.count("max.buffered.records"),
            flush_timeout: config.millis("flush.timeout.ms"),
            drops_invalid: config.flag("drop.invalid.message"),
            on_malformed: config.choice("behavior.on.malformed.documents"),
            resumed: BTreeSet::new(),
            group: None,
            report,
        })
    }

    /// Whether any task of the connector has committed a record.
    async fn has_offsets(&self) -> Result<bool> {
        let Some((client, group)) = self.group.as_ref().filter(|_| self.resumed.is_empty()) else {
            return Ok(!self.resumed.is_empty());
        };
        let offsets = client.committed(group, None).await.map_err(|error| client_error(&error))?;
        Ok(offsets.values().any(|committed| committed.offset > 0))
    }

    async fn write(&mut self, records: Vec<SinkRecord>, put: &mut Put) -> Result<()> {
        self.indices.check(&self.client, &self.report, CHECK_INTERVAL).await?;
        let mut bytes = 0;
        for record in records {
            match self.convert(&record).await {
                Ok(Some(action)) => {
                    bytes += action.target.len() + action.source.len();
                    put.held.push(action);
                }
                Ok(None) => self.report.add_skipped("null_value", 1),
                Err(error @ Error::Data(_)) if self.drops_invalid && !put.tolerates_errors => {
                    self.skip(
                        "invalid_record",
                        "drop.invalid.message",
                        &record.origin,
                        &error,
                        true,
                    );
                }
                Err(error @ Error::Data(_)) => {
                    put.rejected.push(Rejected { origin: record.origin, error });
                }
                Err(error @ Error::Fatal(_)) => return self.flush(put).await.and(Err(error)),
                Err(error) => return Err(error),
            }
            if put.held.len() >= self.max_held || bytes >= MAX_HELD_BYTES {
                self.flush(put).await?;
                bytes = 0;
            }
            if put.has_failed() {
                break;
            }
        }
        self.flush(put).await
    }

    async fn convert(&mut self, consumed: &SinkRecord) -> Result<Option<Action>> {
        let SinkRecord { origin, record } = consumed;
        // A transform may derive the name from one record's contents.
        let is_routed = *record.topic != *origin.partition.topic;
        let name = self.indices.targets.name(&record.topic).map_err(if is_routed {
            Error::Data
        } else {
            Error::Fatal
        })?;
        let Some(action) = self.template.action(consumed, name)? else { return Ok(None) };
        let schema = record.value.schema.as_ref();
        let is_resumed = !is_routed && self.resumed.contains(&origin.partition.topic);
        self.indices
            .prepare(&self.client, &self.report, &action, &record.topic, schema, is_resumed)
            .await?;
        Ok(Some(action))
    }

    async fn flush(&mut self, put: &mut Put) -> Result<()> {
        let actions = std::mem::take(&mut put.held);
        let skips_malformed = self.on_malformed != "fail" && !put.tolerates_errors;
        let stops = !put.tolerates_errors && !skips_malformed;
        let outcomes =
            timeout(self.flush_timeout, self.bulk.deliver(&self.client, &actions, stops)).await;
        let outcomes = outcomes.map_err(|_| {
            Error::retriable(
                "the server did not store the documents within flush.timeout.ms; check its load",
            )
        })??;
        for (action, outcome) in actions.into_iter().zip(outcomes) {
            match outcome {
                Some(Outcome::Conflict) => {
                    self.report.add_skipped("version_conflict", 1);
                    if action.has_key && self.indices.targets.is_data_stream() {
                        let Action { origin: Origin { partition, offset }, index, .. } = action;
                        let problem = format!(
                            "the record at offset {offset} of {partition} was not written to \
                             '{index}', because the data stream has a document with its key. Unless \
                             the record was repeated after a restart, set key.ignore=true"
                        );
                        self.report.set_past_problem(&format!("repeated_key {index}"), problem);
                    }
                }
                Some(Outcome::Dropped) => self.report.add_skipped("dropped_by_pipeline", 1),
                Some(Outcome::Superseded) => self.report.add_skipped("superseded", 1),
                Some(Outcome::Replaced) => {
                    let Action { origin: Origin { partition, offset }, index, .. } = action;
                    let problem = format!(
                        "the record at offset {offset} of {partition} replaced a document that another \
                         writer had just created in '{index}'; send that writer's fields again"
                    );
                    self.report.set_past_problem(&format!("replaced_document {index}"), problem);
                }
                Some(Outcome::Failed(error)) if skips_malformed => {
                    let (key, logs) =
                        ("behavior.on.malformed.documents", self.on_malformed == "warn");
                    self.skip("malformed_document", key, &action.origin, &error, logs);
                }
                Some(Outcome::Failed(error)) => {
                    put.rejected.push(Rejected { origin: action.origin, error });
                }
                // Without an outcome, the task is about to fail, and commits nothing of this call.
                Some(Outcome::Stored) | None => {}
            }
        }
        Ok(())
    }

    /// Accounts for a record that `key` lets the task drop without a dead letter.
    fn skip(&self, reason: &'static str, key: &str, origin: &Origin, error: &Error, logs: bool) {
        let Origin { partition, offset } = origin;
        if logs {
            tracing::warn!(%partition, offset, %error, "skipped a record");
        }
        self.report.add_skipped(reason, 1);
        let problem = format!(
            "{key} skipped the record at offset {offset} of {partition}: {error}. To keep such \
             records, set errors.tolerance=all and errors.deadletterqueue.topic.name"
        );
        self.report.set_past_problem(reason, problem);
    }
}

impl SinkTask for Task {
    fn identify_recreated_topic(&mut self, topic: &str, id: TopicId) {
        self.template.id_suffixes.insert(topic.to_owned(), format!("+{id}"));
    }

    fn use_client(&mut self, client: &ottla_client::Client, group: &str) {
        self.group = Some((client.clone(), group.to_owned()));
    }

    fn use_ownership(&mut self, checks: OwnershipChecks) {
        self.bulk.ownership = Some(checks);
    }

    fn open<'a>(
        &'a mut self,
        partitions: &'a [(Partition, Option<i64>)],
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        let resumed = partitions.iter().filter(|(_, committed)| *committed > Some(0));
        self.resumed.extend(resumed.map(|(partition, _)| partition.topic.clone()));
        Box::pin(async move {
            if !self.has_offsets().await? {
                self.indices.pinned.forget_deleted(&self.client, &self.indices.targets).await?;
            }
            Ok(SinkOffsets::new())
        })
    }

    fn put(
        &mut self,
        records: Vec<SinkRecord>,
        tolerates_errors: bool,
    ) -> BoxFuture<'_, Result<Vec<Rejected>>> {
        Box::pin(async move {
            let mut put = Put { tolerates_errors, held: Vec::new(), rejected: Vec::new() };
            self.write(records, &mut put).await?;
            put.rejected.sort_by(|one, other| one.origin.cmp(&other.origin));
            Ok(put.rejected)
        })
    }

    fn pre_commit<'a>(
        &'a mut self,
        consumed: &'a SinkOffsets,
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        Box::pin(async {
            // No offset may pass a record whose index is not pinned, or was deleted.
            self.indices.check(&self.client, &self.report, Duration::ZERO).await?;
            Ok(consumed.clone())
        })
    }
}
