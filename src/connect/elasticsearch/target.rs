//! Chooses the index, alias or data stream of a topic. No I/O.

use std::collections::BTreeMap;

use ottla_connect_api::{Config, Problem};

use super::keys::{RESOURCES, STREAM_DATASET, STREAM_NAMESPACE, STREAM_TYPE, USAGE};

const TOPIC: &str = "${topic}";
const MAX_NAME_BYTES: usize = 255;

pub(super) enum Targets {
    /// An index with the topic's name.
    Indices,
    /// A data stream whose name is a pattern with [`TOPIC`].
    DataStreams(String),
    /// The resource of each topic, which the connector never creates. `usage` is their kind.
    Existing { usage: &'static str, names: BTreeMap<String, String> },
}

impl Targets {
    pub(super) fn new(config: &Config) -> Result<Self, Problem> {
        let kind = Some(config.text(STREAM_TYPE)).filter(|it| !it.eq_ignore_ascii_case("none"));
        let (usage, dataset) = (config.choice(USAGE), config.get(STREAM_DATASET));
        let invalid = |key: &str, rule: &str| Err(Problem::new(key, format!("{key} {rule}")));
        match (usage, kind, dataset) {
            ("DISABLED", ..) if config.get(RESOURCES).is_some() => {
                invalid(USAGE, &format!("must name the kind of the resources in {RESOURCES}"))
            }
            ("DISABLED", None, None) => Ok(Self::Indices),
            ("DISABLED", None, Some(_)) => {
                invalid(STREAM_TYPE, "must be set with data.stream.dataset")
            }
            ("DISABLED", Some(_), None) => {
                invalid(STREAM_DATASET, "must be set with data.stream.type")
            }
            ("DISABLED", Some(kind), Some(dataset)) => {
                let pattern =
                    format!("{kind}-{dataset}-{}", config.text(STREAM_NAMESPACE)).to_lowercase();
                let is_valid = |key: &&str| {
                    is_valid_name(&format!(
                        "x{}",
                        config.text(key).to_lowercase().replace(TOPIC, "")
                    ))
                };
                match [STREAM_TYPE, STREAM_DATASET, STREAM_NAMESPACE]
                    .into_iter()
                    .find(|key| !is_valid(key))
                {
                    Some(key) => {
                        invalid(key, "has a character that the name of a data stream cannot have")
                    }
                    None => Ok(Self::DataStreams(pattern)),
                }
            }
            (_, None, None) => Ok(Self::Existing { usage, names: resources(config)? }),
            _ => {
                invalid(USAGE, "must be DISABLED if data.stream.type or data.stream.dataset is set")
            }
        }
    }

    pub(super) fn is_data_stream(&self) -> bool {
        match self {
            Self::Indices => false,
            Self::DataStreams(_) => true,
            Self::Existing { usage, .. } => usage.ends_with("DATASTREAM"),
        }
    }

    /// Whether a write must fail if its alias is missing, instead of creating an index in its place.
    pub(super) fn requires_alias(&self) -> bool {
        matches!(self, Self::Existing { usage: "ALIAS_INDEX", .. })
    }

    /// The name for the records of `topic`, or why there is none.
    pub(super) fn name(&self, topic: &str) -> Result<String, String> {
        let name = match self {
            Self::Indices => topic.to_lowercase(),
            Self::DataStreams(pattern) => pattern.replace(TOPIC, &topic.to_lowercase()),
            Self::Existing { names, .. } => {
                let missing = || format!("topic '{topic}' has no resource; add it to {RESOURCES}");
                names.get(topic).cloned().ok_or_else(missing)?
            }
        };
        Some(name).filter(|name| is_valid_name(name)).ok_or_else(|| {
            format!("topic '{topic}' gives no valid index name; rename it with a RegexRouter, or set {RESOURCES}")
        })
    }
}

fn resources(config: &Config) -> Result<BTreeMap<String, String>, Problem> {
    let (entries, mut names) = (config.list(RESOURCES), BTreeMap::new());
    let invalid = |rule: &str| Err(Problem::new(RESOURCES, format!("{RESOURCES} {rule}")));
    if !(1..=config.count("max.external.resource.mappings")).contains(&entries.len()) {
        return invalid("needs at least one entry, and at most max.external.resource.mappings");
    }
    for entry in entries {
        let pair = entry.split_once(':').map(|(topic, name)| (topic.trim(), name.trim()));
        let Some((topic, name)) = pair.filter(|(_, name)| is_valid_name(name)) else {
            return invalid(&format!(
                "has the entry '{entry}'; write topic:name, with a valid index name"
            ));
        };
        if names.insert(topic.to_owned(), name.to_owned()).is_some() {
            return invalid(&format!("names topic '{topic}' twice"));
        }
    }
    Ok(names)
}

/// The server's rules. They also exclude wildcards, lists, date math and the paths of its APIs.
fn is_valid_name(name: &str) -> bool {
    let is_forbidden =
        |c: char| c.is_uppercase() || c.is_control() || r#"\/*?"<>| ,#:"#.contains(c);
    name.len() <= MAX_NAME_BYTES
        && !matches!(name, "" | "." | "..")
        && !name.starts_with(['_', '-', '+'])
        && !name.contains(is_forbidden)
}
