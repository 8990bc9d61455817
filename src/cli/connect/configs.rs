//! The commands that validate, submit and print a connector's config.

use std::{collections::BTreeMap, fmt::Write as _};

use clap::Args;
use ottla_core::base::error_text::UNKNOWN_CONNECTOR_CLASS;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    ConnectError,
    client::{ConnectClient, Name},
    input::{Config, Definition, Source},
    print_result, printable, printable_lines,
};
use crate::{
    common::{
        failure::Failure,
        output::{Out, cells, warn, warn_text},
    },
    server::serve::setting,
};

#[derive(Debug, Args)]
pub(super) struct UpdateArgs {
    /// Connector name
    name: Name,
    /// Set a key (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = setting, required_unless_present = "unset")]
    set: Vec<(String, String)>,
    /// Remove a key (repeatable)
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Validate the changed config without changing anything
    #[arg(long)]
    dry_run: bool,
}

#[derive(Deserialize)]
struct Validation {
    configs: Vec<Validated>,
    #[serde(default)]
    warnings: Vec<Problem>,
    #[serde(default)]
    differences: Vec<Problem>,
}

/// What the validation reports about a valid config.
pub(super) struct Remarks {
    pub(super) warnings: Vec<Problem>,
    /// The defaults that give other results than Debezium's or Kafka Connect's.
    differences: Vec<Problem>,
}

#[derive(Deserialize)]
struct Validated {
    value: Option<KeyErrors>,
}

#[derive(Deserialize)]
struct KeyErrors {
    name: String,
    errors: Vec<Option<String>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Problem {
    name: String,
    message: String,
}

impl Problem {
    /// Whether it warns that a key of a capture's columns, or one of its patterns, does nothing.
    pub(super) fn is_unused_column_key(&self) -> bool {
        self.name.starts_with("column.")
            && ["no effect", "ignored"].iter().any(|it| self.message.contains(it))
    }

    /// Whether it warns that a pattern in one of these keys matches nothing that is captured.
    fn is_unmatched(&self, keys: &[&str]) -> bool {
        keys.contains(&&*self.name) && self.message.contains("matches no captured")
    }

    fn line(&self) -> String {
        let (key, message) = (printable(&self.name), printable_lines(&self.message));
        if message.starts_with(&key) { message } else { format!("{key}: {message}") }
    }
}

/// `create`, or `apply` with `may_replace`.
pub(super) async fn submit(
    client: &ConnectClient,
    source: &Source,
    may_replace: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    let (name, definition) = source.load()?;
    let (result, remarks) =
        store(client, &name, definition, may_replace, source.dry_run, out).await?;
    print_outcome(&name, result, &remarks, out)
}

/// Validates a config and, unless it is a dry run, stores it. Returns the result and the remarks.
pub(super) async fn store(
    client: &ConnectClient,
    name: &Name,
    Definition { config, initial_state }: Definition,
    may_replace: bool,
    dry_run: bool,
    out: &mut Out,
) -> Result<(&'static str, Remarks), Failure> {
    // Before the validation, which can fail because the existing connector holds a resource.
    let exists = match client.change(Method::GET, &name.path(""), None).await {
        Err(error) if error.is_not_found() => false,
        found => found.map(|()| true)?,
    };
    if exists && !may_replace {
        return Err(ConnectError::Exists(name.to_string()).into());
    }
    let remarks = validate(client, name, &config, &[], out).await?;
    let result = if dry_run {
        "valid"
    } else if exists {
        client.change(Method::PUT, &name.path("/config"), Some(json!(config))).await?;
        "updated"
    } else {
        let mut body = json!({ "name": name.as_str(), "config": config });
        // Kafka Connect before 3.7 rejects the field.
        if let Some(state) = initial_state {
            body["initial_state"] = json!(state);
        }
        client.change(Method::POST, "/connectors", Some(body)).await?;
        "created"
    };
    Ok((result, remarks))
}

pub(super) async fn update(
    client: &ConnectClient,
    args: UpdateArgs,
    out: &mut Out,
) -> Result<(), Failure> {
    let UpdateArgs { name, set, unset, dry_run } = args;
    let path = name.path("/config");
    let mut config: Config = client.get(&path).await?;
    let mut changes: BTreeMap<_, _> = set.iter().map(|(key, value)| (key, Some(value))).collect();
    for key in &unset {
        if changes.insert(key, None).flatten().is_some() {
            return Err(Failure::usage(format!("{key} is in both --set and --unset; remove one")));
        }
        if config.remove(key).is_none() {
            warn(&format!("{key} is not set"));
        }
    }
    config.extend(set.iter().cloned());
    let remarks = validate(client, &name, &config, &[], out).await?;
    if !dry_run {
        // Unlike PUT, this keeps a concurrent change of another key.
        client.change(Method::PATCH, &path, Some(json!(changes))).await?;
    }
    print_outcome(&name, if dry_run { "valid" } else { "updated" }, &remarks, out)
}

pub(super) async fn show(
    client: &ConnectClient,
    name: &Name,
    out: &mut Out,
) -> Result<(), Failure> {
    let config: Config = client.get(&name.path("/config")).await?;
    if out.is_json() {
        return out.json(&config);
    }
    out.rows(&Vec::from_iter(config), &["key", "value"], |(key, value)| cells([key, value]))
}

/// Prints the warnings. If there are errors, it fails, after printing them as JSON.
///
/// The patterns of the `matched` keys may name columns that are not captured, without a warning.
pub(super) async fn validate(
    client: &ConnectClient,
    name: &Name,
    config: &Config,
    matched: &[&str],
    out: &mut Out,
) -> Result<Remarks, Failure> {
    let class = config.get("connector.class").and_then(|class| class.parse::<Name>().ok());
    let class = class.ok_or_else(|| {
        Failure::usage(
            "the config has no connector.class; 'ottla connect plugins' lists the classes",
        )
    })?;
    let path = class.plugin_path("/config/validate");
    let Validation { configs, mut warnings, differences } =
        match client.send(Method::PUT, &path, Some(json!(config))).await {
            Err(ConnectError::Rejected { message, .. })
                if message.contains(UNKNOWN_CONNECTOR_CLASS) =>
            {
                return Err(ConnectError::unknown_plugin(&class).into());
            }
            validation => validation?,
        };
    warnings.retain(|warning| !warning.is_unmatched(matched));
    warnings.iter().for_each(|warning| warn_text(&warning.line()));
    let mut errors = Vec::new();
    for KeyErrors { name, errors: messages } in configs.into_iter().filter_map(|it| it.value) {
        let problem = |message: Option<String>| Problem {
            name: name.clone(),
            message: message.unwrap_or_else(|| "the value is invalid".to_owned()),
        };
        errors.extend(messages.into_iter().map(problem));
    }
    if errors.is_empty() {
        return Ok(Remarks { warnings, differences });
    }
    if out.is_json() {
        let name = name.as_str();
        out.json(
            &json!({ "name": name, "result": "invalid", "errors": errors, "warnings": warnings }),
        )?;
    }
    let mut lines = String::new();
    for error in &errors {
        let _ = write!(lines, "\n  {}", error.line());
    }
    Err(ConnectError::Invalid { name: name.to_string(), errors: lines }.into())
}

fn print_outcome(
    name: &Name,
    result: &str,
    Remarks { warnings, differences }: &Remarks,
    out: &mut Out,
) -> Result<(), Failure> {
    if out.is_json() {
        let name = name.as_str();
        return out
            .json(&json!({ "name": name, "result": result, "errors": [], "warnings": warnings, "differences": differences }));
    }
    print_result(name, result, out)?;
    if result != "valid" {
        return Ok(());
    }
    if !differences.is_empty() {
        out.note("These defaults differ from Debezium's or Kafka Connect's:")?;
        differences.iter().try_for_each(|it| out.note(&format!("  {}", it.line())))?;
    }
    out.note("Dry run: nothing changed.")
}
