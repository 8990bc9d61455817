//! Finds the topic to which a capture's transforms send a table's rows, for a plan.
//!
//! A worker reports each table's topic before the transforms.

use ottla_core::base::java_regex::{self, Replacement};

use super::input::Config;

const MAX_COMPILED_BYTES: usize = 10 << 20;

/// The topic of the rows that start in `topic`. `None` if the config alone does not decide that,
/// because a transform routes by the row or the time, or has a predicate.
pub(super) fn routed_topic(config: &Config, topic: &str) -> Option<String> {
    let text = |key: &str| config.get(key).map_or("", |value| value.trim());
    let mut topic = topic.to_owned();
    for alias in text("transforms").split(',').map(str::trim) {
        let own = |key: &str| text(&format!("transforms.{alias}.{key}"));
        let prefix = match own("type").rsplit('.').next().unwrap_or_default() {
            "RegexRouter" => "",
            "ByLogicalTableRouter" | "ToLogicalTopicRouter" => "topic.",
            class if class.ends_with("Router") || !own("route.by.field").is_empty() => return None,
            _ => continue,
        };
        let [regex, replacement] =
            ["regex", "replacement"].map(|key| own(&format!("{prefix}{key}")));
        if !java_regex::whole(regex).ok()?.is_match(&topic) {
            continue;
        }
        if !own("predicate").is_empty() {
            return None;
        }
        // As in Java, the first match is replaced, which need not be the whole name.
        let regex = java_regex::compile(regex, MAX_COMPILED_BYTES).ok()?;
        let replacement = Replacement::parse(replacement, regex.capture_names()).ok()?;
        let expand = |groups: &regex::Captures<'_>| -> String {
            replacement.expand(|group| Some(groups.get(group)?.as_str())).collect()
        };
        topic = regex.replace(&topic, expand).into_owned();
    }
    Some(topic)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_known_unless_a_record_decides_it() {
        let router = r"a.type=org.apache.kafka.connect.transforms.RegexRouter
                       a.regex=m\.s\.(.*) a.replacement=x.$1";
        let logical = r"b.type=ByLogicalTableRouter
                        b.topic.regex=(x)\..* b.topic.replacement=$1_all";
        for (keys, topic, expected) in [
            (String::new(), "m.s.t", Some("m.s.t")),
            ("a.type=ExtractNewRecordState".to_owned(), "m.s.t", Some("m.s.t")),
            (router.to_owned(), "m.s.t", Some("x.t")),
            (format!("{router} {logical}"), "m.s.t", Some("x_all")),
            (format!("{router} a.predicate=p"), "m.other.t", Some("m.other.t")),
            (format!("{router} a.predicate=p"), "m.s.t", None),
            (format!("{router} b.type=TimestampRouter"), "m.s.t", None),
            ("a.type=ExtractNewRecordState a.route.by.field=f".to_owned(), "m.s.t", None),
        ] {
            let entries = keys.split_whitespace().filter_map(|entry| entry.split_once('='));
            let mut config = Config::from_iter(
                entries.map(|(key, value)| (format!("transforms.{key}"), value.to_owned())),
            );
            config.insert("transforms".to_owned(), "a, b".to_owned());
            assert_eq!(routed_topic(&config, topic).as_deref(), expected, "{keys}");
        }
    }
}
