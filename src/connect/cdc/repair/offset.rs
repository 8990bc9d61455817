//! What a stored offset states about repairs, for callers outside the task. No I/O.

use ottla_connect_api::{RawConfig, Result, SourceOffset};

use super::entry::{self, Entry, FIELD, Need};
use crate::settings::{Common, RESYNC_PREFIX};

/// Whether the offset's gap of all tables only stands for its repairs.
pub(crate) fn has_repairs(offset: &SourceOffset) -> bool {
    offset.contains_key(FIELD)
}

pub(crate) fn check_offset(offset: &SourceOffset) -> Result<()> {
    entry::read(Some(offset)).map(drop)
}

/// The held tables of `offset` that its replacement by `next` would release without a resync.
pub(crate) fn forgotten_holds(
    config: &RawConfig,
    offset: &SourceOffset,
    next: Option<&SourceOffset>,
) -> Vec<String> {
    let [before, after] = [Some(offset), next].map(|it| entry::read(it).unwrap_or_default());
    let is_held = |entry: &Entry| entry.need.as_ref().is_some_and(|need| need.is_held);
    let is_forgotten = |(table, entry): &(String, Entry)| {
        let requested = config.get(&format!("{RESYNC_PREFIX}{table}"));
        let requested = requested.and_then(|number| number.trim().parse::<i64>().ok());
        let is_released = requested.is_some() && requested != entry.resync;
        is_held(entry) && !is_released && !after.get(table).is_some_and(is_held)
    };
    before.into_iter().filter(is_forgotten).map(|(table, _)| table).collect()
}

/// Whether a connector with this offset has a repair before it that needs no operator.
pub(crate) fn is_behind(settings: &Common, offset: &SourceOffset) -> Result<bool> {
    let entries = entry::read(Some(offset))?;
    let is_new = |(table, number): (&String, &i64)| {
        entries.get(table).is_none_or(|entry| entry.resync != Some(*number))
    };
    let is_next = |need: &Need| !need.is_held && (need.obstacle.is_none() || need.is_transient);
    Ok(entries.values().filter_map(|entry| entry.need.as_ref()).any(is_next)
        || settings.streams() && settings.resyncs.iter().any(is_new))
}
