//! Writes the records that a share group gave up on to its dead-letter topic (KIP-1191).
//!
//! As in Kafka, the node writes with its own rights, and the topic must opt in. Letters wait for a
//! topic that is missing, not permitted or unavailable. A letter gets a key or loses its copy if the
//! topic demands that. If the topic takes it in no form, it waits too, unless the operator allows skips.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_coordinators::share::{ShareKey, StateError};
use ottla_core::{
    base::{PartitionIndex, TopicPartition},
    config::DEAD_LETTER_TOPIC_ENABLE,
    protocol::{
        ResponseError,
        batch::{BatchBuilder, BatchOptions, NewRecord},
    },
    security::tenant,
};
use ottla_metadata::{ConfigResource, GroupSettings, MetadataImage};
use ottla_replication::Partition;
use tokio::time::Instant;

use super::{
    DeadLetters, LetterProgress, ShareChannel,
    copies::{self, Content, Letter, Omission},
    skips::{PATH_HEADER, Path, Skip, TOPIC_HEADER},
    topics,
    wire::Call,
};

/// The time limit for one batch, and for the creation of the topic.
pub(super) const APPEND_TIMEOUT: Duration = Duration::from_secs(10);
/// The most letters in memory at a time.
const STEP_LETTERS: usize = 1_000;
/// The limit on a batch of several letters.
const BATCH_BYTES: usize = 512 << 10;
/// The most that a letter takes apart from its copy, its path and the group id.
const LETTER_BYTES: usize = 1_024;

const TOPIC_KEY: &str = "errors.deadletterqueue.topic.name";
const PREFIX_KEY: &str = "errors.deadletterqueue.topic.name.prefix";

/// The source and the destination of some letters.
struct Route<'a> {
    key: &'a ShareKey,
    source_topic: &'a str,
    target: TopicPartition,
    target_topic: &'a str,
    copies: bool,
    /// Whether the source is a dead-letter topic too. Only then can it be part of a cycle.
    is_chained: bool,
    /// Whether the operator has accepted the loss of letters, by setting their timeout.
    may_skip: bool,
    progress: &'a mut LetterProgress,
}

impl Route<'_> {
    // Differs from Kafka, which writes letters of letters without end.
    fn is_cycle(&self, letter: &Letter) -> bool {
        self.source_topic == self.target_topic || letter.path.returns_to(self.target_topic)
    }
}

/// How the letters without a key are written. The topic's leader decides which form it takes, because
/// this node may not know its current configs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Plain,
    /// For a compacted topic: with a generated key, and an empty value in place of a null one.
    Keyed,
    /// For one that also validates its values: with a generated key only.
    KeyedTombstone,
}

impl ShareChannel {
    /// Commits one dead letter for each offset in `letters` to the group's dead-letter topic. This node
    /// must lead the key's partition. It makes one attempt, in the order of the offsets, and moves
    /// `progress` past each finished letter. After an error, later ones may have been written too.
    pub(crate) async fn write_dead_letters(
        &self,
        key: &ShareKey,
        letters: &[DeadLetters],
        progress: &mut LetterProgress,
    ) -> Result<(), StateError> {
        let routes = &self.0.routes;
        let partition = routes.replica(key.topic_partition())?;
        partition.state().leader_epoch().ok_or(ResponseError::NotLeaderOrFollower)?;
        let settings = GroupSettings::new(Arc::clone(&routes.node));
        let image = routes.published.image();
        let (config, group) = (settings.share(&image), settings.share_group(&image, &key.group));
        let (name, source_topic) = (&*group.dead_letter_topic, &**partition.topic());
        if !image.supports_dead_letters() {
            let message = "Dead-letter topics need share.version 2. Run 'ottla feature upgrade'.";
            return Err(StateError::new(ResponseError::UnsupportedVersion, message));
        }
        let is_tenant = |name: &str| image.quotas().partition_limit(name).is_some();
        check_name(name, &config.dead_letter_topic_prefix, &key.group, source_topic, is_tenant)?;
        if config.creates_dead_letter_topics && image.topic_by_name(name).is_none() {
            let topic = topics::dead_letter_topic(name, &routes.node);
            self.create_topic(topic, Instant::now() + APPEND_TIMEOUT).await?;
        }
        let target = find_target(&routes.published.image(), name, key.partition)?;
        let (copies, is_chained) = (group.copies_dead_letters, takes_letters(&image, source_topic));
        let may_skip = config.dead_letter_timeout_ms >= 0;
        let mut route = Route {
            key,
            source_topic,
            target,
            target_topic: name,
            copies,
            is_chained,
            may_skip,
            progress,
        };

        let (mut ranges, mut step) = (letters.to_vec(), Vec::new());
        ranges.sort_by_key(|range| range.first_offset);
        for range in ranges {
            for offset in range.first_offset..=range.last_offset {
                if step.len() == STEP_LETTERS {
                    let full = std::mem::take(&mut step);
                    self.write_step(&mut route, &partition, full).await?;
                }
                step.push(Letter::new(offset, range));
            }
        }
        self.write_step(&mut route, &partition, step).await
    }

    /// Reports records that lost their letters because the share partition's backlog was full.
    pub(crate) fn report_overflow(&self, key: &ShareKey, topic: &str, offsets: Range<i64>) {
        let cause = "Too many letters are pending after ottla.share.dead.letter.timeout.ms.";
        self.0.skips.report(Skip::Overflow, key, topic, offsets, cause);
    }

    async fn write_step(
        &self,
        route: &mut Route<'_>,
        partition: &Arc<Partition>,
        mut letters: Vec<Letter>,
    ) -> Result<(), StateError> {
        while !letters.is_empty() {
            let mut count = letters.len();
            if route.copies || route.is_chained {
                let source = Arc::clone(partition);
                let downloaded = copies::download(partition, &letters[0]).await;
                let read = move || {
                    copies::read(&source, downloaded, &mut letters).map(|count| (count, letters))
                };
                let read = partition.io().read.run(read).await;
                let read = read.unwrap_or_else(|_| Err(ResponseError::NotLeaderOrFollower.into()));
                (count, letters) = read.map_err(|error| {
                    let (topic, index) = (route.source_topic, route.key.partition);
                    explain(error, &format!("Cannot read dead letters from {topic}-{index}"))
                })?;
            }
            for letter in &mut letters[..count] {
                if !route.copies {
                    letter.content = Content::NotWanted;
                }
                if !route.is_chained {
                    letter.path = Path::default();
                }
            }
            self.append(route, &mut letters[..count]).await?;
            letters.drain(..count);
        }
        Ok(())
    }

    /// Appends the letters in order. If the topic rejects a batch for its contents, it tries half as
    /// many, then one letter without its copy, and finally fails or skips that letter.
    async fn append(
        &self,
        route: &mut Route<'_>,
        letters: &mut [Letter],
    ) -> Result<(), StateError> {
        let (mut done, mut limit) = (0, letters.len());
        while done < letters.len() {
            let offset = letters[done].offset;
            if route.is_cycle(&letters[done]) {
                let cause = format!("It is in {}, or came from there.", route.target_topic);
                self.skip(route, Skip::Cycle, offset, &cause);
                done += 1;
                continue;
            }
            let count = limit.min(batch_len(route, &letters[done..]));
            let Err(error) = self.append_batch(route, &letters[done..][..count]).await else {
                for letter in &letters[done..][..count] {
                    self.0.omissions.report(route.key, route.source_topic, letter);
                    route.progress.end = letter.offset + 1;
                }
                (done, limit) = (done + count, 2 * count);
                continue;
            };
            let (topic, index) = (route.target_topic, route.target.partition);
            let error = explain(error, &format!("Cannot write to {topic}-{index}"));
            let omission = match error.code {
                ResponseError::MessageTooLarge | ResponseError::RecordListTooLarge => {
                    Omission::TooLarge
                }
                ResponseError::InvalidRecord => Omission::Invalid,
                _ => return Err(error),
            };
            limit = (count / 2).max(1);
            match &mut letters[done].content {
                _ if count > 1 => {}
                content @ Content::Copied { .. } => *content = Content::Omitted(omission),
                _ if !route.may_skip => return Err(error),
                _ => {
                    self.skip(route, Skip::Rejected, offset, &error.message.unwrap_or_default());
                    done += 1;
                }
            }
        }
        Ok(())
    }

    /// Appends one batch, in the first form that is valid for the topic.
    async fn append_batch(&self, route: &Route<'_>, letters: &[Letter]) -> Result<(), StateError> {
        let mut form = Form::Plain;
        loop {
            let batch = encode(route, letters, form, self.0.clock.wall_ms());
            let call = Call::Append(route.target, batch);
            let Err(error) = self.send(call, Instant::now() + APPEND_TIMEOUT).await else {
                return Ok(());
            };
            let may_need_keys =
                error.code == ResponseError::InvalidRecord && !letters.iter().all(Letter::has_key);
            form = match form {
                Form::Plain if may_need_keys => Form::Keyed,
                Form::Keyed if may_need_keys => Form::KeyedTombstone,
                _ => return Err(error),
            };
        }
    }

    fn skip(&self, route: &mut Route<'_>, skip: Skip, offset: i64, cause: &str) {
        self.0.skips.report(skip, route.key, route.source_topic, offset..offset + 1, cause);
        route.progress.skipped.push(offset);
        route.progress.end = offset + 1;
    }
}

fn explain(error: StateError, action: &str) -> StateError {
    let cause = error.message.unwrap_or_else(|| {
        format!(
            "{}. Check that the partition has a leader and enough in-sync replicas.",
            error.code
        )
    });
    StateError::new(error.code, format!("{action}: {cause}"))
}

/// Checks that `group` may send the records of `source_topic` to a topic with this name.
fn check_name(
    name: &str,
    prefix: &str,
    group: &str,
    source_topic: &str,
    is_tenant: impl Fn(&str) -> bool,
) -> Result<(), StateError> {
    let invalid = |message: String| Err(StateError::new(ResponseError::InvalidConfig, message));
    if name.is_empty() {
        return invalid(format!("The group has no dead-letter topic. Set its {TOPIC_KEY}."));
    }
    if name.starts_with("__") {
        return invalid(format!(
            "The dead-letter topic {name} is internal. Change the group's {TOPIC_KEY}."
        ));
    }
    // Differs from Kafka, which has no tenants. The prefix may follow a tenant's, or the tenant could
    // not read its dead letters.
    let [owner, group_owner, source_owner] =
        [name, group, source_topic].map(|name| tenant::owner(name).filter(|name| is_tenant(name)));
    let local_name = owner.map_or(name, |owner| &name[owner.len() + 1..]);
    if !name.starts_with(prefix) && !local_name.starts_with(prefix) {
        return invalid(format!(
            "The name of the dead-letter topic {name} does not start with '{prefix}'. Change the \
             group's {TOPIC_KEY}, or the brokers' {PREFIX_KEY}."
        ));
    }
    if let Some(owner) = owner
        && (group_owner != Some(owner) || source_owner.is_some_and(|other| other != owner))
    {
        let message = format!(
            "The dead-letter topic {name} belongs to tenant '{owner}'. It takes dead letters only \
             from that tenant's groups, and none from the topics of another tenant. Change the \
             group's {TOPIC_KEY}."
        );
        return Err(StateError::new(ResponseError::PolicyViolation, message));
    }
    Ok(())
}

/// The partition of the topic `name` for the dead letters of a source partition.
fn find_target(
    image: &MetadataImage,
    name: &str,
    source: PartitionIndex,
) -> Result<TopicPartition, StateError> {
    let Some(topic) = image.topic_by_name(name) else {
        let message = format!(
            "The dead-letter topic {name} does not exist. Create it with the config \
             {DEAD_LETTER_TOPIC_ENABLE}=true."
        );
        return Err(StateError::new(ResponseError::UnknownTopicOrPartition, message));
    };
    if !takes_letters(image, name) {
        let message = format!(
            "The topic {name} does not accept dead letters. Set its config \
             {DEAD_LETTER_TOPIC_ENABLE}=true."
        );
        return Err(StateError::new(ResponseError::InvalidConfig, message));
    }
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX).max(1);
    Ok(TopicPartition { topic: topic.id, partition: PartitionIndex(source.0 % count) })
}

fn takes_letters(image: &MetadataImage, topic: &str) -> bool {
    let enable = image.config_value(&ConfigResource::topic(topic), DEAD_LETTER_TOPIC_ENABLE);
    enable.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// How many of the first letters fit in a batch; at least 1.
fn batch_len(route: &Route<'_>, letters: &[Letter]) -> usize {
    let mut bytes = 0;
    let fitting = letters.iter().take_while(|letter| {
        bytes += LETTER_BYTES + 2 * route.key.group.len();
        bytes += letter.content.size_bytes() + letter.path.as_str().len();
        bytes <= BATCH_BYTES && !route.is_cycle(letter)
    });
    fitting.count().max(1)
}

fn encode(route: &Route<'_>, letters: &[Letter], form: Form, timestamp_ms: i64) -> Bytes {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    let partition = route.key.partition.to_string();
    for Letter { offset, range, content, path } in letters {
        let (offset, delivery_count) = (offset.to_string(), range.delivery_count.to_string());
        // Kafka's texts, which applications match.
        let message = if range.is_rejected {
            "Offset rejected by client."
        } else {
            "Offset delivery count exceeded the threshold."
        };
        let mut headers = vec![
            (TOPIC_HEADER, route.source_topic),
            ("__dlq.errors.partition", &*partition),
            ("__dlq.errors.offset", &*offset),
            ("__dlq.errors.group", &*route.key.group),
            ("__dlq.errors.delivery.count", &*delivery_count),
            ("__dlq.errors.message", message),
        ];
        let (key, mut value) = match content {
            Content::Copied { key, value } => (key.as_deref(), value.as_deref()),
            Content::NotWanted => (None, None),
            Content::Omitted(omission) => {
                // Differs from Kafka, where such a letter looks like the copy of a tombstone.
                headers.push(("__dlq.errors.copy.omitted", omission.name()));
                (None, None)
            }
        };
        if !path.as_str().is_empty() {
            headers.push((PATH_HEADER, path.as_str()));
        }
        // Differs from Kafka, which drops a letter that a compacted topic rejects.
        let generated = (key.is_none() && form != Form::Plain)
            .then(|| format!("{}:{partition}:{offset}:{}", route.source_topic, route.key.group));
        if generated.is_some() {
            headers.push(("__dlq.errors.key.generated", "true"));
            // Compaction would remove a tombstone.
            value = value.or((form == Form::Keyed).then_some(&b""[..]));
        }
        let key = generated.as_ref().map(String::as_bytes).or(key);
        let headers: Vec<_> =
            headers.iter().map(|(name, text)| (name.as_bytes(), Some(text.as_bytes()))).collect();
        batch.push(&NewRecord { timestamp_ms, key, value, headers: &headers });
    }
    batch.build().expect("a batch without a codec always builds").bytes().clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_needs_the_prefix_and_must_not_be_another_tenants() {
        use ResponseError::{InvalidConfig, PolicyViolation};
        for (name, group, source, error) in [
            ("dlq.jobs", "workers", "jobs", None),
            ("dlq.jobs", "shop.workers", "shop.jobs", None),
            ("shop.dlq.jobs", "shop.workers", "shop.jobs", None),
            ("shop.dlq.jobs", "shop.workers", "public.jobs", None),
            ("", "workers", "jobs", Some(InvalidConfig)),
            ("failed", "workers", "jobs", Some(InvalidConfig)),
            ("public.dlq.jobs", "workers", "jobs", Some(InvalidConfig)),
            ("dlq.jobs", "workers", "dlq.jobs", None),
            ("shop.dlq.jobs", "workers", "jobs", Some(PolicyViolation)),
            ("shop.dlq.jobs", "bank.workers", "bank.jobs", Some(PolicyViolation)),
            ("shop.dlq.jobs", "shop.workers", "bank.jobs", Some(PolicyViolation)),
        ] {
            let checked =
                check_name(name, "dlq.", group, source, |it| ["shop", "bank"].contains(&it));
            assert_eq!(checked.err().map(|error| error.code), error, "{name} {group} {source}");
        }
    }
}
