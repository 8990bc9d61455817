//! Checks the topics in which the Schema Registry, Connect and SQL keep their state against the
//! policy for new ones.
//!
//! The findings have their own id, so accepting a risk for other topics does not hide them.

use std::collections::BTreeSet;

use ottla_core::{
    config::DEFAULT_REPLICAS,
    service::{ServiceName, sql},
};
use ottla_service::state_topic::{self, Retention, can_delete};

use super::{
    cluster::adding,
    diagnosis::{Diagnosis, Fault},
    facts::{Facts, Topic, number},
    settings::{MIN_ISR, UNCLEAN, is_enabled},
};

/// The usual endings of the names of a Connect cluster's three topics.
const CONNECT_ENDINGS: [[&str; 2]; 3] =
    [["configs", "config"], ["offsets", "offset"], ["status", "statuses"]];

/// The caller records the skips, because its checks need the same facts.
pub(super) fn check(facts: &Facts, out: &mut Diagnosis) {
    let Ok(topics) = &facts.topics else { return };
    let names: BTreeSet<&str> = topics.iter().map(|topic| &*topic.description.name).collect();
    for topic in topics {
        if let Some((service, retention)) = user_of(&topic.description.name, &names) {
            for (fault, next) in shortfalls(facts, topic, retention) {
                let cause = format!("{service} keeps its state here, and {fault}");
                out.report(Fault::StateTopicUnsafe, &topic.object(), cause, next);
            }
        }
    }
}

/// The service whose state is in the topic. Connect's names are configurable, so its topics are
/// recognized as three with a common prefix.
pub(crate) fn user_of(name: &str, names: &BTreeSet<&str>) -> Option<(&'static str, Retention)> {
    if name == ServiceName::Registry.state_topic() {
        return Some(("the Schema Registry", Retention::Compacted));
    }
    if sql::is_command_topic(name) {
        return Some(("a SQL service", Retention::Unlimited));
    }
    let prefix = CONNECT_ENDINGS.as_flattened().iter().find_map(|end| name.strip_suffix(end))?;
    let exists = |end: &&str| names.contains(format!("{prefix}{end}").as_str());
    let is_connect = CONNECT_ENDINGS.iter().all(|endings| endings.iter().any(exists));
    is_connect.then_some(("a Connect cluster", Retention::Compacted))
}

/// Each shortfall, with the command that fixes it.
fn shortfalls(facts: &Facts, topic: &Topic, retention: Retention) -> Vec<(String, String)> {
    let (name, mut found) = (&topic.description.name, Vec::new());
    let factors = (topic.description.partitions.iter())
        .map(|one| one.replicas.len().saturating_sub(adding(facts, topic, one.partition).len()));
    let Some(factor) = factors.min() else { return found };
    let wanted = facts.brokers().count().min(DEFAULT_REPLICAS);
    if factor < wanted {
        found.push((
            format!("a partition has {factor} replica(s) instead of {wanted}"),
            format!("run 'ottla topic alter {name} --replication-factor {wanted}'"),
        ));
    }
    let Ok(settings) = &topic.settings else { return found };
    let set = |setting: &str| format!("run 'ottla config set --topic {name} {setting}'");
    let min_isr = usize::from(state_topic::MIN_ISR.unsigned_abs());
    if factor.max(wanted) > min_isr && number(settings, MIN_ISR).is_some_and(|it| it < min_isr) {
        let fault = "a write can be acknowledged with a single copy";
        found.push((fault.to_owned(), set(&format!("{MIN_ISR}={min_isr}"))));
    }
    if is_enabled(settings, UNCLEAN) {
        let fault = "an unclean election can discard acknowledged writes";
        found.push((fault.to_owned(), set(&format!("{UNCLEAN}=false"))));
    }
    if can_delete(|key| settings.get(key).map(String::as_str)) == Some(true) {
        let configs: Vec<_> =
            retention.configs().iter().map(|(key, value)| format!("{key}={value}")).collect();
        found.push(("retention can delete its records".to_owned(), set(&configs.join(" "))));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connects_topics_are_recognized_only_together() {
        let state = [
            "_ottla-sql-default_-commands",
            "_schemas",
            "a-configs",
            "a-offsets",
            "a-status",
            "b_config",
            "b_offsets",
            "b_statuses",
        ];
        let others =
            ["a-orders", "order-status", "order-configs", "__consumer_offsets", "commands"];
        let names: BTreeSet<_> = state.into_iter().chain(others).collect();
        let found = names.iter().copied().filter(|name| user_of(name, &names).is_some());
        assert_eq!(found.collect::<Vec<_>>(), state);
    }
}
