//! What a capture remembers of each table's repairs, its form in the offset, and its problem. No I/O.

use std::collections::BTreeMap;

use jiff::Timestamp;
use ottla_connect_api::{Error, Report, Result, SourceOffset};
use ottla_core::base::shell_word;
use serde::{Deserialize, Serialize};

/// A stored format: JSON pairs of an [`Entry`] and its tables. A lost log gives all tables one entry.
pub(super) const FIELD: &str = "ottla_repairs";

/// Why a table's copies must be replaced.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Need {
    /// Continues a sentence after "because".
    pub reason: String,
    pub since_ms: i64,
    /// Whether the copies may be the last good ones, so that only a resync may replace them.
    pub is_held: bool,
    /// Whether the topic receives no changes.
    pub is_withheld: bool,
    /// Whether a row was bad, or a snapshot has started. A drop of the table is then a loss. Other
    /// withheld tables, such as a new one without a key, may have no copies.
    pub is_interrupted: bool,
    /// On PostgreSQL, the table that a held one has replaced. Its unread changes still pass.
    pub former_oid: Option<u32>,
    /// What prevents the repair, or has ended its last attempt.
    pub obstacle: Option<String>,
    /// Whether the obstacle may go away without an operator.
    pub is_transient: bool,
    /// Whether a restart might not find this need again. Its `Begin` would then never get an `End`.
    #[serde(skip)]
    pub awaits_commit: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    pub need: Option<Need>,
    /// The last value of the table's resync key that was followed.
    pub resync: Option<i64>,
    /// The ID of the last attempt.
    pub last_id: i64,
    /// The ID of a repair that has ended, until its lasting problems are resolved.
    pub ended_id: Option<i64>,
    pub not_before_ms: i64,
    /// The attempts since the last complete repair.
    pub attempts: u32,
    /// The recent repairs that were complete, or could not start.
    pub streak: u32,
}

/// By `schema.table`.
pub(super) type Entries = BTreeMap<String, Entry>;

pub(super) fn read(offset: Option<&SourceOffset>) -> Result<Entries> {
    let Some(field) = offset.and_then(|it| it.get(FIELD)) else { return Ok(Entries::new()) };
    let groups: Vec<(Entry, Vec<String>)> =
        field.as_str().and_then(|text| serde_json::from_str(text).ok()).ok_or_else(|| {
            Error::fatal(format!("the offset's '{FIELD}' must be unchanged, or removed"))
        })?;
    let split = |(entry, tables): (Entry, Vec<String>)| {
        tables.into_iter().map(move |table| (table, entry.clone()))
    };
    Ok(groups.into_iter().flat_map(split).collect())
}

pub(super) fn to_text(entries: &Entries) -> String {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (table, entry) in entries {
        groups.entry(entry).or_default().push(table);
    }
    serde_json::json!(Vec::from_iter(groups)).to_string()
}

/// The reason of a table whose record the runtime has rejected. A registry's error can be so long that the
/// limit on a reason would remove the remedy.
pub(super) fn rejection_reason(cause: &str) -> String {
    const MAX_CAUSE_CHARS: usize = 850;
    let ellipsis = if cause.chars().count() > MAX_CAUSE_CHARS { "…" } else { "" };
    format!(
        "{cause:.MAX_CAUSE_CHARS$}{ellipsis}; correct the table or the config, or the subject's \
         compatibility if the registry has rejected a schema"
    )
}

/// Reports a table that is gone before its repair. Its copies were complete until `since_ms`, if known.
pub(super) fn report_drop(report: &Report, table: &str, since_ms: Option<i64>) {
    let changes = match since_ms {
        Some(since_ms) => format!("changes since {}", time(since_ms)),
        None => "last changes".to_owned(),
    };
    let message = format!(
        "the copies of {table} may lack its {changes}. Nothing can deliver those, because the table \
         was dropped or renamed before a repair was complete. Drop the copies unless you need their \
         older rows"
    );
    report.set_past_problem(&format!("gap.{table}"), message);
}

fn time(ms: i64) -> Timestamp {
    Timestamp::from_second(ms / 1000).unwrap_or_default()
}

impl Need {
    /// Starts the key of its problem.
    pub(super) const fn kind(&self) -> &'static str {
        if self.is_held { "held" } else { "repair" }
    }

    /// What is wrong, since when, and why.
    fn describe(&self, table: &str) -> String {
        let since = time(self.since_ms);
        let effect =
            if self.is_withheld { "have received no changes" } else { "may have been wrong" };
        format!("the copies of {table} {effect} since {since}, because {}", self.reason)
    }

    /// Makes the need a lasting problem.
    pub(super) fn report_loss(&self, report: &Report, table: &str, obstacle: &str) {
        let message = format!(
            "{}. Compare or rebuild them. No snapshot replaces them, because {obstacle}",
            self.describe(table)
        );
        report.set_past_problem(&format!("gap.{table}"), message);
    }

    pub(super) fn problem(&self, connector: &str, table: &str) -> String {
        let outlook = match &self.obstacle {
            _ if self.is_held => format!(
                "They may be the last good ones. To replace their rows with the table's present \
                 ones, run: ottla connect resync {} {}",
                shell_word(connector),
                shell_word(table)
            ),
            None => "A snapshot will replace them".to_owned(),
            Some(obstacle) => {
                let restart = format!("'ottla connect restart {}'", shell_word(connector));
                let condition = match *obstacle == self.reason {
                    true => "that is corrected".to_owned(),
                    false => format!("this is corrected: {obstacle}"),
                };
                format!("A snapshot replaces them, after a pause or {restart}, once {condition}")
            }
        };
        format!("{}. {outlook}", self.describe(table))
    }
}
