//! Configs and modes, and their inheritance from context and registry.

use std::sync::Arc;

use ottla_schema::quoted;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{
    Contract, DEFAULT_CONTEXT, Level, Metadata, RuleSet, State, context_of,
    names::{ALL_CONTEXTS, bare, check_scope, describe, is_within, name_of},
    qualify,
    record::{Key, Scoped},
};
use crate::{
    error::{ApiError, code},
    store::Entry,
};

/// The name of a compatibility group's property.
const GROUP_BYTES: usize = 1_024;

/// The writes that a subject accepts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Mode {
    #[default]
    ReadWrite,
    ReadOnly,
    /// Read-only, whatever the modes of narrower scopes are.
    #[serde(rename = "READONLY_OVERRIDE")]
    ReadOnlyOverride,
    /// Registrations have explicit IDs and skip the compatibility check.
    Import,
}

/// A mode in a record, a request or a response.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ModeBody {
    pub(crate) mode: Mode,
}

/// The settings of a scope. An absent one is inherited, except for `alias`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Config {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
    #[serde(deserialize_with = "quoted::deserialize", skip_serializing_if = "Option::is_none")]
    pub normalize: Option<bool>,
    #[serde(deserialize_with = "quoted::deserialize", skip_serializing_if = "Option::is_none")]
    pub validate_fields: Option<bool>,
    #[serde(deserialize_with = "quoted::deserialize", skip_serializing_if = "Option::is_none")]
    pub validate_rules: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility_level: Option<Level>,
    /// A metadata property. Only versions that have the same value must be compatible.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility_group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_metadata: Option<Box<Metadata>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub override_metadata: Option<Box<Metadata>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_rule_set: Option<Box<RuleSet>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub override_rule_set: Option<Box<RuleSet>>,
    /// Text, because a mirrored record may have a policy that Ottla lacks. That counts as `STRICT`.
    #[serde(skip_serializing_if = "Option::is_none")]
    compatibility_policy: Option<String>,
    #[serde(deserialize_with = "quoted::deserialize", skip_serializing_if = "Option::is_none")]
    pub(super) validate_new_schemas: Option<bool>,
    /// Selects Confluent's behaviour wherever release 0.2.0 documented another. Only the registry's
    /// own config has it.
    #[serde(deserialize_with = "quoted::deserialize", skip_serializing_if = "Option::is_none")]
    ottla_match_confluent: Option<bool>,
}

impl Config {
    /// Takes each absent setting from `other`, except for the alias and `ottlaMatchConfluent`.
    fn inheriting(self, other: &Self) -> Self {
        let other = other.clone();
        Self {
            alias: self.alias,
            normalize: self.normalize.or(other.normalize),
            validate_fields: self.validate_fields.or(other.validate_fields),
            validate_rules: self.validate_rules.or(other.validate_rules),
            compatibility_level: self.compatibility_level.or(other.compatibility_level),
            compatibility_group: self.compatibility_group.or(other.compatibility_group),
            default_metadata: self.default_metadata.or(other.default_metadata),
            override_metadata: self.override_metadata.or(other.override_metadata),
            default_rule_set: self.default_rule_set.or(other.default_rule_set),
            override_rule_set: self.override_rule_set.or(other.override_rule_set),
            compatibility_policy: self.compatibility_policy.or(other.compatibility_policy),
            validate_new_schemas: self.validate_new_schemas.or(other.validate_new_schemas),
            ottla_match_confluent: self.ottla_match_confluent,
        }
    }

    pub(super) fn defaults(&self) -> Contract {
        Contract {
            metadata: self.default_metadata.clone(),
            rule_set: self.default_rule_set.clone(),
        }
    }

    pub(super) fn overrides(&self) -> Contract {
        Contract {
            metadata: self.override_metadata.clone(),
            rule_set: self.override_rule_set.clone(),
        }
    }

    fn check(&self) -> Result<(), ApiError> {
        self.alias.as_deref().map_or(Ok(()), check_scope)?;
        if self.compatibility_group.as_ref().is_some_and(|group| group.len() > GROUP_BYTES) {
            let message = format!("compatibilityGroup may have at most {GROUP_BYTES} bytes");
            return Err(ApiError::new(code::UNPROCESSABLE, message));
        }
        [self.defaults(), self.overrides()].iter().try_for_each(|contract| {
            contract.check_size()?;
            contract.check_rules(None)
        })
    }

    pub(super) fn is_lenient(&self) -> bool {
        self.compatibility_policy.as_deref() == Some("LENIENT")
    }

    fn from_members(members: Patch) -> Result<Self, ApiError> {
        serde_json::from_value(members.into()).map_err(unprocessable)
    }

    /// Gives each value its stored spelling. Rejects a setting that would have no effect on `scope`.
    pub(crate) fn check_patch(scope: &str, mut patch: Patch) -> Result<Patch, ApiError> {
        let mut given = Self::from_members(patch.clone())?;
        given.check()?;
        if let Some(policy) = &mut given.compatibility_policy {
            policy.make_ascii_uppercase();
            if !matches!(policy.as_str(), "STRICT" | "LENIENT") {
                let message = "Invalid compatibility policy; use STRICT or LENIENT";
                return Err(ApiError::new(code::INVALID_COMPATIBILITY, message));
            }
        }
        if given.ottla_match_confluent.is_some() && !scope.is_empty() {
            return Err(unprocessable(
                "ottlaMatchConfluent applies to the registry; set it on /config",
            ));
        }
        if name_of(scope).is_empty() && given.alias.as_ref().is_some_and(|to| !to.is_empty()) {
            return Err(unprocessable(
                "only a subject can have an alias; set it on /config/SUBJECT",
            ));
        }
        let mut known = members(&given);
        let is_unknown =
            |(name, value): &(&String, &Value)| !value.is_null() && !known.contains_key(*name);
        if let Some((name, _)) = patch.iter().find(is_unknown) {
            return Err(unprocessable(format!("Ottla has no setting {name:?}; remove it")));
        }
        for (name, value) in &known {
            if let Some(path) =
                patch.get(name).and_then(|given| dropped_members(given, value).pop())
            {
                return Err(unprocessable(format!("{name} has no member {path:?}; remove it")));
            }
        }
        patch.append(&mut known);
        Ok(patch)
    }
}

/// A change to a scope's settings, by their names in a record. `null` removes a setting.
pub(crate) type Patch = Map<String, Value>;

fn unprocessable(cause: impl std::fmt::Display) -> ApiError {
    ApiError::new(code::UNPROCESSABLE, format!("Invalid config: {cause}"))
}

/// The settings that are present.
fn members(config: &Config) -> Patch {
    match serde_json::to_value(config) {
        Ok(Value::Object(members)) => members,
        _ => Patch::new(),
    }
}

/// The paths of the members of `given` that `stored` lacks. Clients send empty ones for absent ones.
pub(crate) fn dropped_members(given: &Value, stored: &Value) -> Vec<String> {
    let is_empty = |value: &Value| match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.values().all(Value::is_null),
        _ => matches!(value, Value::Null | Value::Bool(false)),
    };
    match (given, stored) {
        (Value::Object(given), Value::Object(stored)) => {
            let dropped = |(name, value): (&String, &Value)| match stored.get(name) {
                Some(kept) => {
                    dropped_members(value, kept).iter().map(|it| format!("{name}.{it}")).collect()
                }
                None => Vec::from_iter((!is_empty(value)).then(|| name.clone())),
            };
            given.iter().flat_map(dropped).collect()
        }
        (Value::Array(given), Value::Array(stored)) => given
            .iter()
            .zip(stored)
            .flat_map(|(given, kept)| dropped_members(given, kept))
            .collect(),
        _ => Vec::new(),
    }
}

impl State {
    /// Whether `ottlaMatchConfluent` is set.
    pub(crate) fn matches_confluent(&self) -> bool {
        self.own_config("").is_some_and(|own| own.ottla_match_confluent == Some(true))
    }

    /// Whether the registry's config and mode apply to `scope`.
    fn inherits_from_registry(&self, scope: &str) -> bool {
        scope != ALL_CONTEXTS && (context_of(scope) == DEFAULT_CONTEXT || !self.matches_confluent())
    }

    /// The scopes whose settings apply to `scope`, narrowest first.
    fn lineage(&self, scope: &str) -> impl Iterator<Item = String> {
        let registry = self.inherits_from_registry(scope).then(String::new);
        let narrow = [scope.to_owned(), qualify(context_of(scope), "")];
        narrow.into_iter().chain(registry).chain([ALL_CONTEXTS.to_owned()])
    }

    /// The config that was set for exactly this scope.
    pub(crate) fn own_config(&self, scope: &str) -> Option<&Config> {
        self.configs.get(scope).map(|config| &**config)
    }

    /// The compatibility level that was set for exactly this scope.
    #[must_use]
    pub fn own_level(&self, scope: &str) -> Option<Level> {
        self.own_config(scope)?.compatibility_level
    }

    /// The compatibility level that applies to a scope.
    #[must_use]
    pub fn effective_level(&self, scope: &str) -> Level {
        self.config(scope).compatibility_level.unwrap_or_default()
    }

    /// The config that applies to a scope. It always has a compatibility level.
    pub(crate) fn config(&self, scope: &str) -> Config {
        let mut config = self.own_config(scope).cloned().unwrap_or_default();
        for wider in self.lineage(scope).skip(1).filter_map(|scope| self.own_config(&scope)) {
            config = config.inheriting(wider);
        }
        config.compatibility_level.get_or_insert_default();
        config
    }

    /// The mode that was set for exactly this scope.
    #[must_use]
    pub(crate) fn own_mode(&self, scope: &str) -> Option<Mode> {
        self.modes.get(scope).copied()
    }

    /// The mode that applies to a scope.
    #[must_use]
    pub(crate) fn mode(&self, scope: &str) -> Mode {
        let modes = self.lineage(scope).filter_map(|scope| self.own_mode(&scope));
        let prevailing = |narrow, wide| if wide == Mode::ReadOnlyOverride { wide } else { narrow };
        modes.reduce(prevailing).unwrap_or_default()
    }

    pub(super) fn check_writable(&self, scope: &str) -> Result<(), ApiError> {
        match self.mode(scope) {
            Mode::ReadWrite | Mode::Import => Ok(()),
            Mode::ReadOnly | Mode::ReadOnlyOverride => Err(ApiError::not_permitted(format!(
                "Cannot change {}, which is in read-only mode; change the mode first",
                describe(scope)
            ))),
        }
    }

    /// Changes the settings that `patch` has. An empty alias or group also removes that setting.
    pub(super) fn update_config(&self, scope: &str, patch: Patch) -> Result<Vec<Entry>, ApiError> {
        check_scope(scope)?;
        let mut patch = Config::check_patch(scope, patch)?;
        self.check_writable(scope)?;
        let current = self.own_config(scope);
        let mut merged = current.map(members).unwrap_or_default();
        merged.append(&mut patch);
        let mut config = Config::from_members(merged)?;
        config.alias.take_if(|alias| alias.is_empty());
        config.compatibility_group.take_if(|group| group.is_empty());
        if current == Some(&config) {
            return Ok(Vec::new());
        }
        Ok(vec![Key::config(scope).entry(&Scoped::new(scope, config))])
    }

    pub(super) fn delete_config(&self, scope: &str) -> Result<Vec<Entry>, ApiError> {
        self.check_writable(scope)?;
        Ok(self.own_config(scope).map(|_| Key::config(scope).tombstone()).into_iter().collect())
    }

    pub(super) fn set_mode(
        &self,
        scope: &str,
        mode: Mode,
        force: bool,
    ) -> Result<Vec<Entry>, ApiError> {
        check_scope(scope)?;
        if self.own_mode(scope) == Some(mode) {
            return Ok(Vec::new());
        }
        let is_in_use = |subject: &Arc<str>| {
            is_within(subject, scope)
                && (!scope.is_empty() || self.inherits_from_registry(subject))
                && self.is_live(subject)
        };
        let starts_import = mode == Mode::Import && self.mode(scope) != Mode::Import;
        if starts_import && !force && self.subjects.keys().any(is_in_use) {
            return Err(ApiError::not_permitted(format!(
                "Cannot import, because {} has schemas; delete them or add force=true",
                describe(scope)
            )));
        }
        Ok(vec![Key::mode(scope).entry(&Scoped::new(scope, ModeBody { mode }))])
    }

    pub(super) fn delete_mode(&self, scope: &str) -> Vec<Entry> {
        self.own_mode(scope).map(|_| Key::mode(scope).tombstone()).into_iter().collect()
    }

    /// Removes a context from the list. Its IDs stay retired.
    pub(super) fn delete_context(&self, context: &str) -> Result<Vec<Entry>, ApiError> {
        let scope = qualify(context, "");
        if bare(context).is_empty() {
            return Err(ApiError::not_permitted("Only a named context can be deleted"));
        }
        self.check_writable(&scope)?;
        if self.subjects_with_prefix(&scope).next().is_some() {
            let message =
                format!("Context '{context}' has subjects; delete them permanently first");
            return Err(ApiError::new(code::CONTEXT_NOT_EMPTY, message));
        }
        let declared = self.context(context).filter(|context| context.is_declared);
        Ok(declared.map(|_| Key::context(context).tombstone()).into_iter().collect())
    }
}
