//! Postpones a longer `delete.retention.ms` until a mirror has the records to which the
//! shorter one applied.
//!
//! A longer retention brings no tombstone back. The mirror topic's config is the durable record of
//! the shorter one, by which each new leader judges a gap (`mirror::machine::tombstones`).

use std::{collections::BTreeMap, sync::Arc};

use ottla_client::{OffsetSpec, Partition, bulk};
use ottla_core::{
    base::{Offset, TopicId},
    link::{MirrorTopic, Truncation},
};

use super::{
    configs::Translation,
    problems::of_topic,
    round::{Findings, Impact, Round, read_metadata},
};

const DELETE_RETENTION: &str = "delete.retention.ms";

/// The postponed raises. A new controller reads later ends, which only postpones them further.
#[derive(Debug, Default)]
pub(super) struct Raises(BTreeMap<TopicId, Raise>);

#[derive(Debug)]
struct Raise {
    to_ms: i64,
    /// The lowest end of each source partition since the raise. A busy mirror never has the latest.
    source_ends: BTreeMap<i32, i64>,
    /// Each partition's latest truncation before the raise.
    truncations: Vec<Option<Truncation>>,
}

impl Raises {
    /// Puts the mirror's retention back into the translations whose longer one cannot apply yet.
    pub(super) async fn postpone(
        &mut self,
        round: &Round<'_>,
        mirrors: &[(Arc<MirrorTopic>, i32)],
        translations: &mut BTreeMap<String, Result<Translation, String>>,
        findings: &mut Findings,
    ) {
        let environment = round.environment;
        let default = environment.node.default_topic_config(DELETE_RETENTION);
        let effective_ms = |set: Option<&String>| set.or(default.as_ref())?.parse::<i64>().ok();
        let mut previous = std::mem::take(&mut self.0);
        let mut raised = Vec::new();
        for (mirror, _) in mirrors {
            if let Some(Ok(wanted)) = translations.get(&*mirror.source_name)
                && let Some(local) = environment.node.topic(&mirror.name)
                && let Some(from_ms) = effective_ms(local.configs.get(DELETE_RETENTION))
                && let Some(to_ms) = effective_ms(wanted.configs.get(DELETE_RETENTION))
                && to_ms > from_ms
            {
                let known = previous.remove(&mirror.id).filter(|raise| raise.to_ms == to_ms);
                self.0.insert(mirror.id, known.unwrap_or_else(|| Raise::new(mirror, to_ms)));
                raised.push((mirror, from_ms));
            }
        }
        if raised.is_empty() {
            return;
        }

        let (mut sources, mut locals) = (Vec::new(), Vec::new());
        for (mirror, _) in &raised {
            for (_, index) in mirror.partitions.iter().zip(0..) {
                sources.push(Partition::new(Arc::clone(&mirror.source_name), index));
                locals.push(Partition::new(Arc::clone(&mirror.name), index));
            }
        }
        let source_ends =
            bulk::list_offsets(&round.source, &round.view, &sources, OffsetSpec::Latest).await;
        // An unknown end postpones the raise until a later round.
        let view = read_metadata(&round.local).await.unwrap_or_else(|_| round.local.view());
        let local_ends = bulk::list_offsets(&round.local, &view, &locals, OffsetSpec::Latest).await;

        for (mirror, from_ms) in raised {
            let Some(raise) = self.0.get_mut(&mirror.id) else { continue };
            let source_end = |index| {
                source_ends.get(&Partition::new(Arc::clone(&mirror.source_name), index)).copied()
            };
            let local_end =
                |index| local_ends.get(&Partition::new(Arc::clone(&mirror.name), index)).copied();
            if !raise.is_due(mirror, source_end, local_end)
                && let Some(Ok(wanted)) = translations.get_mut(&*mirror.source_name)
            {
                wanted.configs.insert(DELETE_RETENTION.to_owned(), from_ms.to_string());
                let message = format!(
                    "its delete.retention.ms is still {from_ms}, and the source's is {}; raise it \
                     after the promotion",
                    raise.to_ms
                );
                let impact = Impact::Warns.only_if(round.promotes(mirror.id));
                findings.note(of_topic(&mirror.name, message), impact);
            }
        }
    }
}

impl Raise {
    fn new(mirror: &MirrorTopic, to_ms: i64) -> Self {
        let truncations = mirror.partitions.iter().map(|partition| partition.truncation).collect();
        Self { to_ms, source_ends: BTreeMap::new(), truncations }
    }

    /// Whether each partition has reached the source's end, or was created or emptied after the raise.
    fn is_due(
        &mut self,
        mirror: &MirrorTopic,
        source_end: impl Fn(i32) -> Option<i64>,
        local_end: impl Fn(i32) -> Option<i64>,
    ) -> bool {
        let mut is_due = true;
        for ((partition, before), index) in mirror.partitions.iter().zip(&self.truncations).zip(0..)
        {
            if let Some(end) = source_end(index) {
                let lowest = self.source_ends.entry(index).or_insert(end);
                *lowest = end.min(*lowest);
            }
            let ends = local_end(index).zip(self.source_ends.get(&index));
            let has_caught_up = ends.is_some_and(|(local, source)| local >= *source);
            let truncation = partition.truncation.filter(|latest| Some(*latest) != *before);
            is_due &= has_caught_up || truncation.is_some_and(|new| new.offset == Offset::ZERO);
        }
        is_due
    }
}
