//! Creates mirrors for new source topics, and follows the partitions and configs of existing ones.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use ottla_client::{Client, bulk};
use ottla_core::link::{Change, LinkHost, NewMirror, admin::Problem};

use super::{
    configs::{self, Defaults, Translation},
    problems::{of_topic, problem, some_of},
    reflections::Reflections,
    retention::Raises,
    round::{Findings, Impact, Round, retry_deadline},
    selection::{Origin, SCHEMAS_TOPIC, Selected, origin, select_topics},
    skipped,
};
use crate::source;

const BATCH_TOPICS_MAX: usize = 100;
/// A topic with more partitions has a batch of its own.
const BATCH_PARTITIONS_MAX: i64 = 1_000;
const CHANGES_IN_FLIGHT_MAX: usize = 16;
/// Bounds the memory for the source's raw configs.
const CONFIG_BATCH_TOPICS: usize = 1_000;

/// The translated configs of each source topic, or why they are unknown.
pub(super) async fn read_configs(
    source: &Client,
    node: &dyn LinkHost,
    topics: &[&str],
) -> Result<BTreeMap<String, Result<Translation, String>>, String> {
    let defaults = Defaults::new(|key| node.default_topic_config(key));
    let mut all = BTreeMap::new();
    for batch in topics.chunks(CONFIG_BATCH_TOPICS) {
        let described = bulk::topic_configs(source, batch, retry_deadline()).await;
        for (topic, entries) in described.map_err(|error| source::explain(&error))? {
            let translation =
                entries.map_err(|error| source::explain(&error)).and_then(|entries| {
                    configs::translate(&entries, &defaults).ok_or_else(|| {
                        "the source does not report the topic's cleanup.policy; exclude the topic"
                            .to_owned()
                    })
                });
            all.insert(topic, translation);
        }
    }
    Ok(all)
}

pub(super) fn new_mirror(topic: &Selected, configs: configs::Configs) -> NewMirror {
    NewMirror {
        name: topic.local_name.clone(),
        source_name: topic.source.name.to_string(),
        source_id: topic.source.id,
        partitions: count(topic.source.partitions.len()),
        configs,
    }
}

fn count(partitions: usize) -> i32 {
    i32::try_from(partitions).unwrap_or(i32::MAX)
}

/// Follows all mirroring topics, also those that the link's filter no longer selects.
pub(super) async fn follow(
    round: &Round<'_>,
    raises: &mut Raises,
    findings: &mut Findings,
) -> Result<(), String> {
    let node = &*round.environment.node;
    let mut intact = Vec::new();
    for mirror in round.mirroring() {
        let impact = Impact::Blocks.only_if(round.promotes(mirror.id));
        match origin(&mirror, &round.view) {
            Origin::Intact(topic) => intact.push((mirror, count(topic.partitions.len()))),
            Origin::Lost(message) => findings.report(of_topic(&mirror.name, message), impact),
            Origin::Unavailable => {
                let message = "the source topic is unavailable; check that it has leaders";
                findings.note(of_topic(&mirror.name, message), impact);
            }
        }
    }
    let names: Vec<&str> = intact.iter().map(|(mirror, _)| &*mirror.source_name).collect();
    let mut translations = read_configs(&round.source, node, &names).await?;
    raises.postpone(round, &intact, &mut translations, findings).await;
    let mut changes = Vec::new();
    for (mirror, partitions) in &intact {
        let Some(local) = node.topic(&mirror.name).filter(|it| it.id == mirror.id) else {
            continue;
        };
        let Some(translation) = translations.get(&*mirror.source_name) else { continue };
        let is_promoted = round.promotes(mirror.id);
        let warns = Impact::Warns.only_if(is_promoted);
        let (configs, is_current) = match translation {
            Ok(Translation { configs, unsupported, .. }) => {
                if !unsupported.is_empty() {
                    let keys: Vec<_> = unsupported.keys().collect();
                    let message =
                        format!("unsupported configs were not copied: {}", some_of(&keys));
                    findings.note(of_topic(&mirror.name, message), warns);
                }
                (configs.clone(), configs::is_current(&local.configs, configs))
            }
            Err(message) => {
                let message = format!("cannot follow its configs: {message}");
                findings.report(of_topic(&mirror.name, message), warns);
                (configs::followed(local.configs), true)
            }
        };
        let has_grown = *partitions > count(mirror.partitions.len());
        if has_grown {
            let message = format!(
                "the source topic has {partitions} partitions, of which the mirror had {}; promote \
                 it once the new ones are copied",
                mirror.partitions.len()
            );
            findings.note(of_topic(&mirror.name, message), Impact::Blocks.only_if(is_promoted));
        }
        if has_grown || !is_current {
            let (link, topic) = (mirror.link, mirror.id);
            let change = Change::Follow { link, topic, partitions: *partitions, configs };
            changes.push(async move { (mirror, round.change(change).await) });
        }
    }
    let results: Vec<_> = stream::iter(changes).buffered(CHANGES_IN_FLIGHT_MAX).collect().await;
    for (mirror, result) in results {
        if let Err(error) = result {
            let message = format!("cannot follow its partitions and configs: {error}");
            let impact = Impact::Warns.only_if(round.promotes(mirror.id));
            findings.report(of_topic(&mirror.name, message), impact);
        }
    }
    Ok(())
}

/// The mirrors to create. `impact` is that of a matching topic without a mirror.
pub(super) async fn plan(
    round: &Round<'_>,
    reflections: &mut Reflections,
    impact: Impact,
    findings: &mut Findings,
) -> Result<Vec<NewMirror>, String> {
    let (node, link) = (&*round.environment.node, round.task.link);
    let links = round.links();
    let sources: BTreeSet<&str> = links.mirrors_of(link.id).map(|it| &*it.source_name).collect();
    let mirrors: BTreeSet<&str> = links.mirrors_of(link.id).map(|it| &*it.name).collect();
    let mut topics = select_topics(&link.spec, &round.view);
    topics.retain(|topic| !sources.contains(&*topic.source.name));
    let cluster_id = round.environment.host.cluster_id().to_string();
    reflections.remove_from(&mut topics, &round.source, &cluster_id).await?;
    if impact != Impact::None {
        findings
            .warnings
            .splice(..0, skipped::warnings(&link.spec, &round.view, &topics, &sources));
    }
    topics.retain(|topic| {
        if let Some(fault) = topic.name_fault(&link.spec, &mirrors) {
            findings.report(of_topic(&topic.source.name, fault), impact);
            return false;
        }
        let Some(local) = node.topic(&topic.local_name) else { return true };
        // The command that created the link may have just created this mirror.
        let mirror = round.links().mirrors.get(&local.id).cloned();
        if mirror.is_none_or(|it| it.link != link.id || it.source_name != topic.source.name) {
            // No filter excludes the schemas topic, so it must not block a promotion.
            let limit = if topic.local_name == SCHEMAS_TOPIC { Impact::Warns } else { impact };
            findings.report(name_conflict(&topic.local_name), impact.min(limit));
        }
        false
    });
    let names: Vec<&str> = topics.iter().map(|topic| &*topic.source.name).collect();
    let mut translations = read_configs(&round.source, node, &names).await?;
    let mut planned = Vec::new();
    for topic in &topics {
        match translations.remove(&*topic.source.name) {
            Some(Ok(translation)) => planned.push(new_mirror(topic, translation.configs)),
            Some(Err(message)) => findings.report(unknown_configs(topic, &message), impact),
            None => {}
        }
    }
    Ok(planned)
}

pub(super) fn unknown_configs(topic: &Selected, cause: &str) -> Problem {
    of_topic(&topic.local_name, format!("cannot mirror it without its configs: {cause}"))
}

fn name_conflict(name: &str) -> Problem {
    let message = if name == SCHEMAS_TOPIC {
        "this cluster has its own schemas topic, so the source's schemas are not copied; delete the \
         local topic if its schemas are not needed, or create the link with --no-schemas"
    } else {
        "a local topic with this name exists and is not a mirror of this link; delete it, exclude \
         the source topic, or mirror that through a link with a prefix"
    };
    of_topic(name, message)
}

pub(super) async fn create(
    round: &Round<'_>,
    planned: Vec<NewMirror>,
    impact: Impact,
    findings: &mut Findings,
) -> Result<(), String> {
    let link = round.task.link;
    for mirrors in batches(planned) {
        let names: Vec<String> = mirrors.iter().map(|mirror| mirror.name.clone()).collect();
        let result = round.change(Change::CreateMirrors { link: link.id, mirrors }).await;
        let (created, missing): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| round.environment.node.topic(name).is_some());
        if !created.is_empty() {
            let topics = some_of(&created);
            tracing::info!(link = %link.spec.name, %topics, "mirroring new source topics");
            let message = format!("the link has just started to mirror {topics}; promote it again");
            findings.note(problem("new topics", message), impact);
        }
        if let Some(error) = result.err().filter(|_| !missing.is_empty()) {
            let message = format!("cannot create {}: {error}", some_of(&missing));
            findings.report(problem("new topics", message), impact);
        }
    }
    Ok(())
}

fn batches(mirrors: Vec<NewMirror>) -> Vec<Vec<NewMirror>> {
    let mut batches: Vec<Vec<NewMirror>> = Vec::new();
    for mirror in mirrors {
        let fits = |batch: &&mut Vec<NewMirror>| {
            let partitions = batch.iter().chain([&mirror]).map(|it| i64::from(it.partitions));
            batch.len() < BATCH_TOPICS_MAX && partitions.sum::<i64>() <= BATCH_PARTITIONS_MAX
        };
        match batches.last_mut().filter(fits) {
            Some(batch) => batch.push(mirror),
            None => batches.push(vec![mirror]),
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use ottla_core::base::TopicId;

    use super::*;

    #[test]
    fn a_batch_is_bounded_in_topics_and_in_partitions() {
        let sizes = |partitions: &[i32]| {
            let mirrors = partitions.iter().map(|&partitions| NewMirror {
                name: String::new(),
                source_name: String::new(),
                source_id: TopicId::NONE,
                partitions,
                configs: BTreeMap::new(),
            });
            batches(mirrors.collect()).iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert_eq!(sizes(&[1; 250]), [100, 100, 50]);
        assert_eq!(sizes(&[600, 400, 1, i32::MAX, 1]), [2, 1, 1, 1]);
    }
}
