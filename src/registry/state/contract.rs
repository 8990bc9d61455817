//! The metadata and rules of a schema, which Confluent calls a data contract.
//!
//! Clients execute the rules; the registry only stores them. Absent, null and empty members are
//! equal, because clients differ in which they send.

use std::collections::{BTreeMap, BTreeSet};

use ottla_schema::quoted;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::record::{or_default, to_json};
use crate::error::{ApiError, code};

/// The JSON of one metadata object or one rule set.
const PART_BYTES: usize = 256 << 10;
/// The property with which a client requires a version number.
const VERSION_PROPERTY: &str = "confluent:version";
/// The property that lists the names that no field may have.
const RESERVED_PROPERTY: &str = "confluent:reserved";

/// Tags and properties of a schema.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Metadata {
    /// By the path of a field.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, BTreeSet<String>>,
    #[serde(deserialize_with = "strings", skip_serializing_if = "BTreeMap::is_empty")]
    pub properties: BTreeMap<String, String>,
    /// The names of properties.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "BTreeSet::is_empty")]
    pub sensitive: BTreeSet<String>,
}

/// The rules of a schema, by phase.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RuleSet {
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    migration_rules: Vec<Rule>,
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    domain_rules: Vec<Rule>,
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    encoding_rules: Vec<Rule>,
    #[serde(skip_serializing_if = "Option::is_none")]
    enable_at: Option<String>,
    /// The name of `enable_at` in Confluent 8.2.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    enable_only_at: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    #[serde(deserialize_with = "or_default")]
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    doc: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mode: Option<String>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    executor: Option<String>,
    #[serde(deserialize_with = "or_default", skip_serializing_if = "BTreeSet::is_empty")]
    tags: BTreeSet<String>,
    #[serde(deserialize_with = "strings", skip_serializing_if = "BTreeMap::is_empty")]
    params: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expr: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_success: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_failure: Option<String>,
    #[serde(deserialize_with = "flag")]
    disabled: bool,
}

impl Rule {
    fn kind(&self) -> &str {
        self.kind.as_deref().unwrap_or("TRANSFORM")
    }

    fn mode(&self) -> &str {
        self.mode.as_deref().unwrap_or("WRITEREAD")
    }

    /// What makes Confluent's clients reject the rule. `modes` are those of its phase.
    fn fault(&self, modes: [&str; 3]) -> Option<String> {
        let is_name = self.name.chars().count() <= 64
            && self.name.starts_with(|c: char| c.is_alphabetic() || c == '_')
            && self.name.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-'));
        let mut actions = self.on_success.iter().chain(&self.on_failure);
        if !is_name {
            Some("use up to 64 letters, digits, '_' and '-', and start with a letter or '_'".into())
        } else if self.executor.is_none() {
            Some("give it a type".into())
        } else if !matches!(self.kind(), "TRANSFORM" | "CONDITION") {
            Some("use the kind TRANSFORM or CONDITION".into())
        } else if !modes.contains(&self.mode()) {
            Some(format!("use one of the modes {}", modes.join(", ")))
        } else if self.mode() != modes[2] && actions.any(|action| action.contains(',')) {
            Some(format!("use one action, or the mode {}", modes[2]))
        } else {
            None
        }
    }
}

fn flag<'de, D: Deserializer<'de>>(input: D) -> Result<bool, D::Error> {
    quoted::deserialize::<D, Option<bool>>(input).map(Option::unwrap_or_default)
}

/// Reads a map of strings, in which clients also put numbers and booleans.
fn strings<'de, D: Deserializer<'de>>(input: D) -> Result<BTreeMap<String, String>, D::Error> {
    let values: BTreeMap<String, Value> = or_default(input)?;
    let text = |(name, value)| match value {
        Value::Null => None,
        Value::String(text) => Some((name, text)),
        other => Some((name, other.to_string())),
    };
    Ok(values.into_iter().filter_map(text).collect())
}

impl Metadata {
    /// Later layers override earlier ones.
    fn merge(contracts: &[&Contract]) -> Self {
        let layers = contracts.iter().filter_map(|layer| layer.metadata.as_deref());
        layers.fold(Self::default(), |mut merged, layer| {
            merged.tags.extend(layer.tags.clone());
            merged.properties.extend(layer.properties.clone());
            merged.sensitive.extend(layer.sensitive.clone());
            merged
        })
    }
}

impl RuleSet {
    /// A rule of a later layer replaces an earlier rule with its name.
    fn merge(contracts: &[&Contract]) -> Self {
        fn overlay(rules: &mut Vec<Rule>, layer: &[Rule]) {
            let replaced: BTreeSet<&str> = layer.iter().map(|rule| rule.name.as_str()).collect();
            rules.retain(|rule| !replaced.contains(rule.name.as_str()));
            rules.extend_from_slice(layer);
        }
        let layers = contracts.iter().filter_map(|layer| layer.rule_set.as_deref());
        layers.fold(Self::default(), |mut merged, layer| {
            overlay(&mut merged.migration_rules, &layer.migration_rules);
            overlay(&mut merged.domain_rules, &layer.domain_rules);
            overlay(&mut merged.encoding_rules, &layer.encoding_rules);
            merged.enable_at = layer.enable_at.clone().or(merged.enable_at);
            merged.enable_only_at = layer.enable_only_at.clone().or(merged.enable_only_at);
            merged
        })
    }

    fn phases(&self) -> [&[Rule]; 3] {
        [&self.migration_rules, &self.domain_rules, &self.encoding_rules]
    }

    /// Whether a rule has this `type`.
    pub(crate) fn has_type(&self, wanted: &str) -> bool {
        self.phases().into_iter().flatten().any(|rule| rule.executor.as_deref() == Some(wanted))
    }

    fn check_strictly(&self) -> Result<(), ApiError> {
        let domain = ["WRITE", "READ", "WRITEREAD"];
        let modes = [["UPGRADE", "DOWNGRADE", "UPDOWN"], domain, domain];
        let mut names = BTreeSet::new();
        for (rules, modes) in self.phases().into_iter().zip(modes) {
            for rule in rules {
                let repeated = (!names.insert(&rule.name)).then(|| "give it its own name".into());
                if let Some(remedy) = repeated.or_else(|| rule.fault(modes)) {
                    let message = format!("Invalid rule {:?}: {remedy}", rule.name);
                    return Err(ApiError::new(code::INVALID_RULE_SET, message));
                }
            }
        }
        Ok(())
    }

    fn check_names(&self) -> Result<(), ApiError> {
        for rules in self.phases() {
            let mut names = BTreeSet::new();
            let mut names_of_rules = rules.iter().map(|rule| rule.name.as_str());
            if let Some(name) = names_of_rules.find(|name| name.is_empty() || !names.insert(*name))
            {
                let message = format!("Invalid rule name {name:?}: give each rule its own name");
                return Err(ApiError::new(code::INVALID_RULE_SET, message));
            }
        }
        Ok(())
    }
}

/// The metadata and the rule set of a schema. Both are part of its identity.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Contract {
    pub metadata: Option<Box<Metadata>>,
    pub rule_set: Option<Box<RuleSet>>,
}

impl Contract {
    /// Later layers override earlier ones. Empty parts become `None`.
    pub(super) fn merge(layers: &[&Self]) -> Self {
        let metadata = Metadata::merge(layers);
        let rule_set = RuleSet::merge(layers);
        Self {
            metadata: (metadata != Metadata::default()).then(|| Box::new(metadata)),
            rule_set: (rule_set != RuleSet::default()).then(|| Box::new(rule_set)),
        }
    }

    /// Takes each absent part from the previous version's contract.
    pub(super) fn inheriting(&self, previous: &Self) -> Self {
        let inherited = || {
            let mut metadata = previous.metadata.clone()?;
            metadata.properties.remove(VERSION_PROPERTY);
            Some(metadata)
        };
        Self {
            metadata: self.metadata.clone().or_else(inherited),
            rule_set: self.rule_set.clone().or_else(|| previous.rule_set.clone()),
        }
    }

    pub(super) const fn is_absent(&self) -> bool {
        self.metadata.is_none() && self.rule_set.is_none()
    }

    pub(crate) fn property(&self, name: &str) -> Option<&str> {
        self.metadata.as_ref()?.properties.get(name).map(String::as_str)
    }

    /// The version number that the metadata requires.
    pub(super) fn required_version(&self) -> Option<i32> {
        self.property(VERSION_PROPERTY)?.parse().ok().filter(|version| *version > 0)
    }

    pub(super) fn reserved_fields(&self) -> BTreeSet<&str> {
        let names = self.property(RESERVED_PROPERTY).unwrap_or_default().split(',');
        names.map(str::trim).filter(|name| !name.is_empty()).collect()
    }

    /// The contract without the member that release 0.2.0 ignored.
    pub(super) fn as_released(&self) -> Self {
        let mut released = self.clone();
        if let Some(rules) = &mut released.rule_set {
            rules.enable_only_at = None;
        }
        Self::merge(&[&released])
    }

    /// Appends what enters Confluent's GUID.
    pub(super) fn append_guid_input(&self, input: &mut Vec<u8>) {
        const PRESENT: &str = "\u{1}";
        fn pairs(map: &BTreeMap<String, String>) -> impl Iterator<Item = &str> {
            map.iter().flat_map(|(key, value)| [key.as_str(), value.as_str()])
        }
        let mut parts = Vec::new();
        if let Some(metadata) = &self.metadata {
            parts.push(PRESENT);
            for (path, tags) in &metadata.tags {
                parts.extend([path].into_iter().chain(tags).map(String::as_str));
            }
            parts.extend(pairs(&metadata.properties));
            parts.extend(metadata.sensitive.iter().map(String::as_str));
        }
        if let Some(rules) = &self.rule_set {
            parts.push(PRESENT);
            for rule in rules.phases().into_iter().flatten() {
                parts.push(rule.name.as_str());
                parts.extend(rule.doc.as_deref());
                parts.extend([rule.kind(), rule.mode()]);
                parts.extend(rule.executor.iter().chain(&rule.tags).map(String::as_str));
                parts.extend(pairs(&rule.params));
                let last = [&rule.expr, &rule.on_success, &rule.on_failure];
                parts.extend(last.into_iter().filter_map(Option::as_deref));
                parts.extend(rule.disabled.then_some(PRESENT));
            }
            parts.extend(rules.enable_at.as_deref().or(rules.enable_only_at.as_deref()));
        }
        input.extend(parts.into_iter().flat_map(str::bytes));
    }

    /// Applies the setting `validateRules`. Without it, only the names are checked.
    pub(super) fn check_rules(&self, validate: Option<bool>) -> Result<(), ApiError> {
        match (&self.rule_set, validate) {
            (None, _) | (_, Some(false)) => Ok(()),
            (Some(rules), None) => rules.check_names(),
            (Some(rules), Some(true)) => rules.check_strictly(),
        }
    }

    pub(super) fn check_size(&self) -> Result<(), ApiError> {
        let sizes = [("metadata", to_json(&self.metadata)), ("rule set", to_json(&self.rule_set))];
        if let Some((part, json)) = sizes.iter().find(|(_, json)| json.len() > PART_BYTES) {
            let message = format!("The {part} has {} bytes; the limit is {PART_BYTES}", json.len());
            return Err(ApiError::new(code::SCHEMA_TOO_LARGE, message));
        }
        Ok(())
    }
}
