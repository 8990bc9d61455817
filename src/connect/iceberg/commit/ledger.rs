//! The commit protocol's decisions, without I/O.
//!
//! The ledger is one connector's state for one branch, in the table's properties. It changes only
//! together with a new snapshot, on condition that the branch has not moved. Invariants:
//!
//! 1. The branch has each record below a source's offset once, and none from that offset on.
//! 2. Only a source's owner moves its offset, and back only to where the log was rewritten.
//! 3. A writer's operation is applied at most once.
//! 4. A file is never committed if its writer is not listed, or its number is below the floor.
//!
//! During a [`Repair`], an operation moves either that branch or the staging branch, and requires both.

use std::collections::BTreeMap;

use ottla_connect_api::{Error, Mark, Position, Result};
use ottla_core::base::TopicId;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::json;

use super::{Begin, Planted, PlantedBug, Repair, Staged};
use crate::spec::{MAIN, Schema, Update};

/// Starts the property with the topics that a mirror has committed changes from.
pub(crate) const TOPICS: &str = "ottla.topics.";

/// A Kafka partition. A topic that is created again has another ID, and so has no offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Source {
    pub(crate) topic_id: TopicId,
    pub(crate) partition: i32,
}

pub(crate) type Offsets = BTreeMap<Source, Position>;

/// What a mirror knows of the topics that it has rows from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Topics {
    /// The number of partitions of each.
    pub(crate) partitions: BTreeMap<String, i32>,
    /// Whether a change event's record key was not its row's key, but could be another row's. The
    /// commit of that event stores this, so a later run never applies the event's tombstone.
    pub(crate) has_other_keys: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Progress {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    offset: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
    /// Release 0.4.0 rejects other fields, so epochs and marks have their own property. It repeats
    /// the offset, because that release moves an offset without them.
    #[serde(skip)]
    epoch: Option<i32>,
    #[serde(skip)]
    mark: Option<Mark>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WriterState {
    /// The number of its latest operation.
    operation: u64,
    /// The lowest number of a data file that it may still commit.
    floor: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Action<'a> {
    /// Takes over sources, which fences their earlier owners.
    Claim(&'a [Source]),
    /// Adds or removes files. Without offsets, the table's rows stay the same. Without files, the
    /// offsets are where the log was rewritten.
    Append(&'a Offsets),
    /// Changes offsets, or removes all. It fences the sources' owners. It also abandons a repair in
    /// progress, and then fences all owners.
    Reset(Option<&'a BTreeMap<Source, Option<i64>>>),
    /// Starts a repair, or lets a further partition join it.
    Begin(Begin),
    /// Changes the schema of the staged rows of the repair with this ID.
    StageSchema(i64, &'a Schema),
    /// Replaces the branch's rows, schema and offsets with those of the repair with this ID.
    Publish(i64),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Operation<'a> {
    pub(super) writer: &'a str,
    /// Higher than that of the writer's earlier operations.
    pub(super) number: u64,
    pub(super) action: Action<'a>,
    pub(super) topics: &'a Topics,
    pub(super) staged: &'a Staged,
    /// The lowest number among the files that the operation has, or that its attempts may write.
    pub(super) first_file: Option<u64>,
    /// The lowest number among the files that the writer still holds, and its next number.
    pub(super) open_files: (u64, u64),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// An earlier attempt has succeeded, there is nothing to change, or a repair has superseded it.
    Done,
    Fenced,
    Commit(Box<Ledger>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ledger {
    scope: String,
    sources: BTreeMap<Source, Progress>,
    /// Exactly those that own a source.
    writers: BTreeMap<String, WriterState>,
    pub(crate) topics: Topics,
    /// For each source of a mirror whose offset a reset has moved back, the offset that it had. The
    /// table's rows may be newer than the records below it.
    pub(crate) replays: BTreeMap<Source, i64>,
    pub(super) repair: Option<Repair>,
}

impl Ledger {
    /// What ends the names of a connector's properties.
    pub(super) fn scope(connector: &str, branch: &str) -> String {
        let connector = connector.replace('%', "%25").replace('@', "%40");
        if branch == MAIN { connector } else { format!("{connector}@{branch}") }
    }

    /// The scope of another connector that has written to the same branch.
    pub(crate) fn other_scope<'a>(
        &self,
        properties: &'a BTreeMap<String, String>,
    ) -> Option<&'a str> {
        let mut scopes = properties.keys().filter_map(|key| key.strip_prefix("ottla.writers."));
        scopes.find(|scope| self.has_branch_of_other(scope))
    }

    /// Whether another connector has offsets in the same branch, for another topic than `topic_id`.
    pub(crate) fn is_shared(
        &self,
        properties: &BTreeMap<String, String>,
        topic_id: TopicId,
    ) -> bool {
        let offsets = properties.keys().filter_map(|key| key.strip_prefix("ottla.offsets."));
        offsets
            .filter_map(|rest| rest.split_once('.'))
            .any(|(topic, scope)| self.has_branch_of_other(scope) && topic != topic_id.to_string())
    }

    fn has_branch_of_other(&self, scope: &str) -> bool {
        scope != self.scope && scope.split('@').skip(1).eq(self.scope.split('@').skip(1))
    }

    pub(super) fn read_repair(
        scope: &str,
        properties: &BTreeMap<String, String>,
    ) -> Result<Option<Repair>> {
        let key = format!("ottla.repair.{scope}");
        properties.get(&key).map(|value| parse(&key, value)).transpose()
    }

    pub(super) fn read(scope: &str, properties: &BTreeMap<String, String>) -> Result<Self> {
        let key = format!("{TOPICS}{scope}");
        let partitions = properties.get(&key).map_or(Ok([].into()), |it| parse(&key, it))?;
        let key = format!("ottla.other-keys.{scope}");
        let has_other_keys = properties.get(&key).map_or(Ok(false), |it| parse(&key, it))?;
        let topics = Topics { partitions, has_other_keys };
        let replays = read_sources(properties, "ottla.replays.", scope)?;
        let repair = Self::read_repair(scope, properties)?;
        let (sources, writers) = Default::default();
        let mut ledger = Self { scope: scope.into(), sources, writers, topics, replays, repair };
        let key = format!("ottla.writers.{scope}");
        if let Some(value) = properties.get(&key) {
            ledger.writers = parse(&key, value)?;
        }
        ledger.sources = read_sources(properties, "ottla.offsets.", scope)?;
        let epochs =
            read_sources::<(i64, i32, Option<(i64, i64)>)>(properties, "ottla.epochs.", scope)?;
        for (source, (offset, epoch, mark)) in epochs {
            let progress = ledger.sources.get_mut(&source);
            if let Some(progress) = progress.filter(|it| it.offset == Some(offset)) {
                progress.epoch = Some(epoch);
                progress.mark = mark.map(|(offset, digest)| Mark { offset, digest });
            }
        }
        Ok(ledger)
    }

    fn properties(&self) -> BTreeMap<String, String> {
        let mut topics = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (Source { topic_id, partition }, progress) in &self.sources {
            let mark = progress.mark.map(|mark| (mark.offset, mark.digest));
            let epoch = progress.offset.zip(progress.epoch);
            let epoch = epoch.map(|(offset, epoch)| ("epochs", json!((offset, epoch, mark))));
            for (kind, value) in epoch.into_iter().chain([("offsets", json!(progress))]) {
                topics.entry((kind, topic_id)).or_default().insert(partition, value);
            }
        }
        for (Source { topic_id, partition }, end) in &self.replays {
            topics.entry(("replays", topic_id)).or_default().insert(partition, json!(end));
        }
        let topics = topics.iter().map(|((kind, id), it)| (format!("{kind}.{id}"), json!(it)));
        let writers = (!self.writers.is_empty()).then(|| ("writers".into(), json!(self.writers)));
        let Topics { partitions, has_other_keys } = &self.topics;
        let counts = (!partitions.is_empty()).then(|| ("topics".into(), json!(partitions)));
        let other_keys = has_other_keys.then(|| ("other-keys".into(), json!(true)));
        let repair = self.repair.as_ref().map(|repair| ("repair".into(), json!(repair)));
        (topics.chain(writers).chain(counts).chain(other_keys).chain(repair))
            .map(|(name, value)| (format!("ottla.{name}.{}", self.scope), value.to_string()))
            .collect()
    }

    /// The updates that replace `before` with this ledger.
    pub(super) fn updates(&self, before: &Self) -> Vec<Update> {
        let (old, mut updates) = (before.properties(), self.properties());
        let removals =
            Vec::from_iter(old.keys().filter(|key| !updates.contains_key(*key)).cloned());
        updates.retain(|key, value| old.get(key) != Some(value));
        let set = (!updates.is_empty()).then_some(Update::SetProperties { updates });
        let remove = (!removals.is_empty()).then_some(Update::RemoveProperties { removals });
        set.into_iter().chain(remove).collect()
    }

    pub(crate) fn offsets(&self) -> Offsets {
        let position =
            |it: &Progress| Some(Position { offset: it.offset?, epoch: it.epoch, mark: it.mark });
        self.sources.iter().filter_map(|(source, it)| Some((*source, position(it)?))).collect()
    }

    /// Where each source's next owner continues: after its staged records, if it has any.
    pub(super) fn resume_offsets(&self) -> Offsets {
        let staged = self.repair.iter().flat_map(Repair::staged_offsets);
        self.offsets().into_iter().chain(staged).collect()
    }

    /// The repair in progress.
    pub(super) fn active_repair(&self) -> Option<&Repair> {
        self.repair.as_ref().filter(|repair| repair.is_active())
    }

    /// Whether the operation that leads to `next` moves the staging branch. One that starts or ends a
    /// repair moves the connector's own, so that it fails every attempt that knows of no repair.
    pub(super) fn stages(&self, next: &Self) -> bool {
        self.active_repair().zip(next.active_repair()).is_some_and(|(old, new)| old.id == new.id)
    }

    fn is_owner(&self, writer: &str, source: &Source) -> bool {
        self.sources.get(source).and_then(|it| it.owner.as_deref()) == Some(writer)
    }

    fn advance(&mut self, offsets: &Offsets) {
        for (source, position) in offsets {
            let progress = self.sources.entry(*source).or_default();
            (progress.offset, progress.epoch) = (Some(position.offset), position.epoch);
            progress.mark = position.mark;
        }
    }

    pub(crate) fn has_writer(&self, writer: &str) -> bool {
        self.writers.contains_key(writer)
    }

    /// Whether a data file that is not in the table yet may still enter it.
    pub(crate) fn may_commit(&self, writer: &str, file: u64) -> bool {
        self.writers.get(writer).is_some_and(|state| file >= state.floor)
    }

    /// Decides each attempt from the table's latest ledger, whatever the last attempt returned.
    pub(super) fn decide(&self, operation: &Operation<'_>, planted: Planted) -> Decision {
        let Operation { writer, number, first_file, open_files: (lowest, unused), .. } = *operation;
        let state = self.writers.get(writer);
        if state.is_some_and(|it| it.operation >= number) && !planted.is(PlantedBug::Reapply) {
            return Decision::Done;
        }
        let mut next = self.clone();
        match operation.action {
            Action::Claim(sources) => {
                for source in sources {
                    next.sources.entry(*source).or_default().owner = Some(writer.into());
                }
            }
            Action::Append(offsets) => {
                if first_file.map_or(offsets.is_empty(), |file| !self.may_commit(writer, file)) {
                    return Decision::Fenced;
                }
                if !offsets.keys().all(|source| self.is_owner(writer, source))
                    && !planted.is(PlantedBug::IgnoreOwner)
                {
                    return Decision::Fenced;
                }
                match next.repair.as_mut().filter(|repair| repair.is_active()) {
                    Some(repair) => {
                        let superseded =
                            offsets.keys().filter(|it| repair.supersedes(it.partition));
                        match superseded.count() {
                            _ if !offsets.keys().all(|it| repair.has_topic_of(it)) => {
                                return Decision::Fenced;
                            }
                            0 => {}
                            _ if planted.is(PlantedBug::StageSuperseded) => {}
                            count if count == offsets.len() => return Decision::Done,
                            _ => return Decision::Fenced,
                        }
                        repair.stage(offsets, operation.staged);
                    }
                    None => next.advance(offsets),
                }
                for (topic, count) in &operation.topics.partitions {
                    let known = next.topics.partitions.entry(topic.clone()).or_default();
                    *known = (*count).max(*known);
                }
                next.topics.has_other_keys |= operation.topics.has_other_keys;
            }
            Action::Reset(None) => (next.sources, next.topics) = Default::default(),
            Action::Reset(Some(changes)) => {
                for (source, offset) in changes {
                    next.sources
                        .insert(*source, Progress { offset: *offset, ..Progress::default() });
                }
                next.sources.retain(|_, progress| *progress != Progress::default());
            }
            Action::Begin(begin) if !self.is_owner(writer, &begin.source) => {
                return Decision::Fenced;
            }
            Action::Begin(begin) => {
                if self.repair.as_ref().is_none_or(|repair| repair.id < begin.id) {
                    // The rows of a partition without markers are newer than the snapshot.
                    let is_later = |source: &Source| {
                        source.topic_id == begin.source.topic_id
                            && source.partition >= begin.partitions
                    };
                    if self.resume_offsets().keys().any(is_later) {
                        return Decision::Done;
                    }
                    (next.repair, next.topics) =
                        (Some(Repair::new(&begin)), operation.topics.clone());
                }
                match next.repair.as_mut().filter(|repair| repair.id == begin.id) {
                    Some(repair) if repair.supersedes(begin.source.partition) => {
                        repair.begin(&begin);
                    }
                    _ => return Decision::Done,
                }
            }
            Action::StageSchema(id, _) => {
                if state.is_none() || self.active_repair().is_none_or(|repair| repair.id != id) {
                    return Decision::Fenced;
                }
            }
            Action::Publish(id) => {
                let is_due = |it: &&mut Repair| {
                    it.is_complete() || it.is_active() && planted.is(PlantedBug::PublishEarly)
                };
                let Some(repair) = next.repair.as_mut().filter(|it| it.id == id).filter(is_due)
                else {
                    return Decision::Done;
                };
                let offsets = repair.staged_offsets();
                repair.staging = None;
                next.advance(&offsets);
            }
        }
        if matches!(operation.action, Action::Reset(_)) {
            // Each owner has staged or skipped records that the branch lacks.
            if self.active_repair().is_some() {
                next.sources.values_mut().for_each(|progress| progress.owner = None);
            }
            let offsets = next.offsets();
            next.repair.take_if(|repair| repair.is_active() || repair.is_ahead_of(&offsets));
        }
        if self.stages(&next)
            && let Some(staging) = next.repair.as_mut().and_then(|it| it.staging.as_mut())
        {
            staging.has_branch = true;
        }
        if matches!(operation.action, Action::Reset(_)) && !self.topics.partitions.is_empty() {
            for (source, position) in self.offsets() {
                let end = next.replays.entry(source).or_default();
                *end = position.offset.max(*end);
            }
        }
        next.replays
            .retain(|source, end| next.sources.get(source).and_then(|it| it.offset) < Some(*end));
        // While a writer was not listed, upkeep may have deleted any of its files.
        let floor = state.map_or(unused, |state| state.floor.max(lowest));
        next.writers.insert(writer.into(), WriterState { operation: number, floor });
        let owns =
            |writer: &String| next.sources.values().any(|it| it.owner.as_ref() == Some(writer));
        next.writers.retain(|writer, _| owns(writer));
        let is_unchanged = next == *self && first_file.is_none();
        if is_unchanged { Decision::Done } else { Decision::Commit(next.into()) }
    }
}

/// The entries of the properties `{prefix}TOPIC_ID.{scope}`, each of which maps partitions.
fn read_sources<T: DeserializeOwned>(
    properties: &BTreeMap<String, String>,
    prefix: &str,
    scope: &str,
) -> Result<BTreeMap<Source, T>> {
    let mut sources = BTreeMap::new();
    for (key, value) in properties {
        let name = key.strip_prefix(prefix).and_then(|rest| rest.split_once('.'));
        let Some((topic, _)) = name.filter(|(_, rest)| *rest == scope) else { continue };
        let topic_id = topic.parse().map_err(|_| damaged(key))?;
        let partitions = parse::<BTreeMap<i32, T>>(key, value)?.into_iter();
        sources.extend(partitions.map(|(partition, it)| (Source { topic_id, partition }, it)));
    }
    Ok(sources)
}

fn parse<T: DeserializeOwned>(key: &str, value: &str) -> Result<T> {
    serde_json::from_str(value).map_err(|_| damaged(key))
}

fn damaged(key: &str) -> Error {
    Error::fatal(format!(
        "the table property {key} is damaged or from a newer release; restore it from the table's \
         previous metadata, or upgrade the worker"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit::tests::fixtures::{properties, source};

    #[test]
    fn an_epoch_is_stored_beside_its_offset_and_applies_only_to_it() {
        let (offsets, epochs) =
            ("ottla.offsets.AAAAAAAAAAAAAAAAAAAAAQ.c", "ottla.epochs.AAAAAAAAAAAAAAAAAAAAAQ.c");
        let mut stored =
            properties(&[(offsets, r#"{"0":{"offset":7}}"#), (epochs, r#"{"0":[7,3,[6,9]]}"#)]);
        let ledger = Ledger::read("c", &stored).unwrap();
        let mark = Some(Mark { offset: 6, digest: 9 });
        assert_eq!(ledger.offsets()[&source(0)], Position { offset: 7, epoch: Some(3), mark });
        assert_eq!(ledger.properties(), stored);

        // A task of release 0.4.0 commits.
        stored.insert(offsets.into(), r#"{"0":{"offset":9}}"#.into());
        assert_eq!(Ledger::read("c", &stored).unwrap().offsets()[&source(0)], 9.into());
        stored.remove(epochs);
        assert_eq!(Ledger::read("c", &stored).unwrap().properties(), stored);
    }
}
