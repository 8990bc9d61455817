//! `feature`: lists the cluster's feature levels and raises them after an upgrade.

use std::collections::BTreeMap;

use clap::Subcommand;
use ottla_client::{Client, ClientError};
use ottla_core::{base::error_text::ROLE_ENABLE, security::acl::ROLES_VERSION};
use ottla_metadata::features::METADATA_VERSION;
use serde::Serialize;

use crate::common::{
    failure::Failure,
    output::{Out, join, warn},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Feature {
    /// List each feature's level, and the highest level that all online nodes support
    List,
    /// Finalize an upgrade now, without waiting for the controller, by raising all features or one;
    /// ottla.metadata.version cannot be lowered again
    #[command(visible_alias = "finalize")]
    Upgrade {
        /// Feature and its new level (default: every feature, to the highest level that all nodes
        /// support)
        #[arg(value_name = "FEATURE=LEVEL", value_parser = feature_level)]
        feature: Option<(String, i16)>,
        /// Check that every registered node supports the level, but do not raise it
        #[arg(long)]
        dry_run: bool,
    },
}

fn feature_level(text: &str) -> Result<(String, i16), String> {
    let parsed = text.split_once('=').and_then(|(name, level)| {
        let level = level.parse().ok().filter(|level| *level >= 0)?;
        (!name.is_empty()).then(|| (name.to_owned(), level))
    });
    parsed.ok_or_else(|| "expected FEATURE=LEVEL, such as ottla.metadata.version=7".to_owned())
}

pub(crate) async fn run(command: Feature, client: &Client, out: &mut Out) -> Result<(), Failure> {
    match command {
        Feature::List => list(client, out).await,
        Feature::Upgrade { feature: Some(one), dry_run } => {
            upgrade(&[one], false, dry_run, client, out).await
        }
        Feature::Upgrade { feature: None, dry_run } => upgrade_all(dry_run, client, out).await,
    }
}

#[derive(Serialize)]
struct Status {
    feature: String,
    level: i16,
    /// The highest level that every online node supports.
    max_supported: i16,
    /// The online nodes that support less than another online node.
    outdated_nodes: Vec<i32>,
}

/// The status of every feature, and the fenced nodes, which cannot report theirs.
async fn survey(client: &Client) -> Result<(Vec<Status>, Vec<i32>), Failure> {
    let nodes = client.describe_nodes().await?;
    let (fenced, online): (Vec<_>, Vec<_>) = nodes.iter().partition(|it| it.broker.fenced);
    // The level and each node's highest supported level, by feature.
    let mut features = BTreeMap::<String, (i16, BTreeMap<i32, i16>)>::new();
    for node in &online {
        let id = node.broker.node;
        if node.is_controller_only() {
            for (name, max_level) in &node.max_levels {
                features.entry(name.clone()).or_default().1.insert(id, *max_level);
            }
            continue;
        }
        for feature in client.describe_features(id).await? {
            let (level, supported) = features.entry(feature.name).or_default();
            // A node's metadata can lag behind an upgrade.
            *level = feature.level.max(*level);
            supported.insert(id, feature.max_supported);
        }
    }
    let rows = features.into_iter().map(|(feature, (level, supported))| {
        let supported_by = |node: &i32| supported.get(node).copied().unwrap_or(0);
        let nodes = online.iter().map(|it| it.broker.node);
        let highest = supported.values().copied().max().unwrap_or(0);
        Status {
            feature,
            level,
            max_supported: nodes.clone().map(|node| supported_by(&node)).min().unwrap_or(0),
            outdated_nodes: nodes.filter(|node| supported_by(node) < highest).collect(),
        }
    });
    Ok((rows.collect(), fenced.iter().map(|it| it.broker.node).collect()))
}

async fn list(client: &Client, out: &mut Out) -> Result<(), Failure> {
    let (rows, fenced) = survey(client).await?;
    let columns = ["feature", "level", "supported", "outdated nodes"];
    out.rows(&rows, &columns, |row| {
        let outdated = Some(join(&row.outdated_nodes)).filter(|nodes| !nodes.is_empty());
        vec![
            row.feature.clone(),
            row.level.to_string(),
            row.max_supported.to_string(),
            outdated.unwrap_or_else(|| "-".to_owned()),
        ]
    })?;
    if fenced.is_empty() {
        return Ok(());
    }
    out.note(&format!("Fenced nodes are not included: {}.", join(&fenced)))
}

/// The features that can be raised, with their new levels. The others depend on
/// `ottla.metadata.version`, so it comes first.
fn upgrades(features: &[Status]) -> Vec<(String, i16)> {
    let behind = features.iter().filter(|it| it.level < it.max_supported);
    let mut levels: Vec<_> = behind.map(|it| (it.feature.clone(), it.max_supported)).collect();
    levels.sort_by_key(|(feature, _)| feature != METADATA_VERSION);
    levels
}

async fn upgrade_all(dry_run: bool, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let (features, _) = survey(client).await?;
    let levels = upgrades(&features);
    if levels.is_empty() && !out.is_json() {
        out.note("Every feature is already at the highest level that all online nodes support.")?;
    } else {
        upgrade(&levels, true, dry_run, client, out).await?;
    }
    for Status { feature, max_supported, outdated_nodes, .. } in &features {
        if !outdated_nodes.is_empty() {
            let nodes = join(outdated_nodes);
            warn(&format!(
                "{feature} is limited to level {max_supported} by outdated nodes: {nodes}"
            ));
        }
    }
    Ok(())
}

async fn upgrade(
    levels: &[(String, i16)],
    is_all: bool,
    dry_run: bool,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Row<'a> {
        feature: &'a str,
        level: i16,
        result: &'static str,
    }
    let mut levels: Vec<_> =
        levels.iter().map(|(feature, level)| (feature.as_str(), *level)).collect();
    let upgraded =
        if levels.is_empty() { Ok(()) } else { client.upgrade_features(&levels, dry_run).await };
    match upgraded {
        // The other features need no review.
        Err(ClientError::Refused { message: Some(message), .. })
            if is_all && message.contains(ROLE_ENABLE) =>
        {
            levels.retain(|(feature, _)| *feature != ROLES_VERSION);
            if !levels.is_empty() {
                client.upgrade_features(&levels, dry_run).await?;
            }
            warn(&format!(
                "{ROLES_VERSION} stays at level 0, because stored ACLs of groups and roles would \
                 take effect; review them with '{ROLE_ENABLE}'"
            ));
        }
        upgraded => upgraded?,
    }
    let result = if dry_run { "valid" } else { "upgraded" };
    let rows: Vec<_> =
        levels.iter().map(|&(feature, level)| Row { feature, level, result }).collect();
    out.rows(&rows, &["feature", "level", "result"], |row| {
        vec![row.feature.to_owned(), row.level.to_string(), row.result.to_owned()]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgrade_raises_the_metadata_version_first_and_skips_current_features() {
        let features = [
            ("group.version", 0, 1),
            ("metadata.version", 30, 30),
            (METADATA_VERSION, 2, 3),
            ("transaction.version", 0, 2),
            ("unknown.to.one.node", 0, 0),
        ]
        .map(|(name, level, max_supported)| Status {
            feature: name.to_owned(),
            level,
            max_supported,
            outdated_nodes: Vec::new(),
        });
        let expected = [(METADATA_VERSION, 3), ("group.version", 1), ("transaction.version", 2)];
        assert_eq!(upgrades(&features), expected.map(|(name, level)| (name.to_owned(), level)));
    }
}
