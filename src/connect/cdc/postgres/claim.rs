//! Records in the database which connector a slot belongs to, so that it stays taken during a pause.
//!
//! PostgreSQL stores nothing with a slot, so a claim is a line in the comment of the connector's
//! publication. It counts only while its slot exists. A standby has the primary's comments but not
//! its slots, and so has no claims.
//!
//! A claim only keeps out a connector that has no offset from that slot.

use ottla_connect_api::{Config, Error, Result};
use ottla_connect_database::postgres::{quote_identifier, quote_literal};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{connection::Connection, names::digest, settings::Settings, slot};

const PREFIX: &str = "Used by Ottla Connect: ";
/// Connectors can share a publication.
const COMMENT_LOCK: i64 = i64::from_be_bytes(*b"ottlaown");

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    slot: String,
    pub connector: String,
    /// The Kafka cluster's ID and the workers' `group.id`.
    pub cluster: String,
    /// A digest of [`slot::identity`].
    address: u32,
}

/// A publication's comment.
struct Comment {
    publication: String,
    is_owned: bool,
    text: String,
}

impl Claim {
    pub(super) fn new(config: &Config, connector: &str, cluster: &str) -> Self {
        Self {
            slot: config.text("slot.name").to_owned(),
            connector: connector.to_owned(),
            cluster: cluster.to_owned(),
            address: digest(slot::identity(config.raw())),
        }
    }

    fn parse(line: &str) -> Option<Self> {
        serde_json::from_str(line.strip_prefix(PREFIX)?).ok()
    }

    /// The REST API rejects a second connector with the same address, so the first one is gone.
    fn yields_to(&self, other: &Self) -> bool {
        self.cluster == other.cluster
            && (self.connector == other.connector || self.address == other.address)
    }

    /// Fails if the slot exists, and belongs to another connector.
    pub(super) async fn check(&self, connection: &mut Connection) -> Result<()> {
        let found = claims(connection, &self.slot).await?;
        match found.first().filter(|_| !found.iter().any(|(claim, _)| claim.yields_to(self))) {
            Some((claim, release)) => Err(Error::fatal(claim.conflict(release))),
            None => Ok(()),
        }
    }

    fn conflict(&self, release: &str) -> String {
        let Self { slot, connector, cluster, .. } = self;
        format!(
            "the replication slot '{slot}' belongs to the connector '{connector}' of the Connect \
             cluster {cluster}, which may be paused, and sharing a slot loses changes; set \
             slot.name to another name, or if that connector is deleted, run: {release}"
        )
    }

    /// Replaces the slot's claims with this one, in the publications that the user owns. Call it
    /// once the slot exists.
    pub(super) async fn write(
        &self,
        connection: &mut Connection,
        settings: &Settings,
    ) -> Result<()> {
        connection.execute(&format!("BEGIN; SELECT pg_advisory_xact_lock({COMMENT_LOCK})")).await?;
        let comments = comments(connection).await?;
        let slots = connection.query::<1>("SELECT slot_name FROM pg_replication_slots").await?;
        for comment in comments.iter().filter(|comment| comment.is_owned) {
            let is_own = comment.publication == settings.publication;
            let mut lines = comment.without(|claim| {
                (claim.slot == self.slot && !(is_own && claim == self))
                    || !slots.iter().any(|[slot]| *slot == claim.slot)
            });
            let line = format!("{PREFIX}{}", json!(self));
            if is_own && !lines.iter().any(|it| Self::parse(it).as_ref() == Some(self)) {
                lines.push(&line);
            }
            if !comment.text.lines().eq(lines.iter().copied()) {
                connection.execute(&comment.statement(&lines)?).await?;
            }
        }
        connection.execute("COMMIT").await
    }
}

impl Comment {
    fn without(&self, is_removed: impl Fn(&Claim) -> bool) -> Vec<&str> {
        self.text
            .lines()
            .filter(|line| !Claim::parse(line).is_some_and(|it| is_removed(&it)))
            .collect()
    }

    fn statement(&self, lines: &[&str]) -> Result<String> {
        let (name, text) =
            (quote_identifier(&self.publication)?, quote_literal(&lines.join("\n"))?);
        Ok(format!("COMMENT ON PUBLICATION {name} IS {text};"))
    }
}

async fn comments(connection: &mut Connection) -> Result<Vec<Comment>> {
    let sql =
        "SELECT pubname, pg_has_role(pubowner, 'USAGE'), obj_description(oid, 'pg_publication')
               FROM pg_publication WHERE NOT pg_is_in_recovery() ORDER BY pubname";
    let comment = |[publication, is_owned, text]: [String; 3]| Comment {
        publication,
        is_owned: is_owned == "t",
        text,
    };
    Ok(connection.query(sql).await?.into_iter().map(comment).collect())
}

/// Whether a program streams from the slot, or `None` if it does not exist.
async fn is_active(connection: &mut Connection, slot: &str) -> Result<Option<bool>> {
    let name = quote_literal(slot)?;
    let sql = format!("SELECT active FROM pg_replication_slots WHERE slot_name = {name}");
    Ok(connection.query(&sql).await?.pop().map(|[is_active]| is_active == "t"))
}

/// The claims of a slot, each with the statement that removes it.
async fn claims(connection: &mut Connection, slot: &str) -> Result<Vec<(Claim, String)>> {
    let mut found = Vec::new();
    if is_active(connection, slot).await?.is_some() {
        for comment in comments(connection).await? {
            for claim in comment.text.lines().filter_map(Claim::parse).filter(|it| it.slot == slot)
            {
                found.push((claim, comment.statement(&comment.without(|it| it.slot == slot))?));
            }
        }
    }
    Ok(found)
}

/// A warning, because a validation knows neither the connector's cluster nor its offsets.
pub(super) async fn review(connection: &mut Connection, config: &Config) -> Result<Option<String>> {
    let (slot, name) = (config.text("slot.name"), config.raw().get("name"));
    let found = claims(connection, slot).await?;
    if let Some((claim, release)) = found.first() {
        let is_own = found.iter().any(|(claim, _)| Some(&claim.connector) == name);
        return Ok((!is_own).then(|| claim.conflict(release)));
    }
    Ok((is_active(connection, slot).await? == Some(false)).then(|| {
        format!(
            "the replication slot '{slot}' exists, and no publication records its connector; if it \
             is another one that is paused, sharing the slot loses changes, so set slot.name to \
             another name"
        )
    }))
}
