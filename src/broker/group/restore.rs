//! Fits committed offsets to the logs of a restored cluster.

use super::state::Change;
use crate::{base::Offset, coordinator::Record};

/// The record to append after `record`, the latest of its key, if that commits an offset beyond the
/// restored end of its partition. A consumer would otherwise skip the new records up to there.
///
/// `end` takes a topic's name and a partition, and returns `None` if that was not restored.
pub(crate) fn clamp_offset(
    record: &Record,
    end: impl FnOnce(&str, i32) -> Option<Offset>,
) -> Option<Record> {
    let Ok(Some(Change::Offset { group, topic, partition, offset: Some(mut commit) })) =
        Change::decode(record)
    else {
        return None;
    };
    let offset = match end(&topic, partition) {
        Some(end) if commit.offset <= end.0 => return None,
        Some(end) => {
            (commit.offset, commit.leader_epoch) = (end.0, -1);
            if let Some(mirror) = &mut commit.mirror {
                mirror.copied_offset = mirror.copied_offset.min(end.0);
            }
            Some(commit)
        }
        None => None,
    };
    Some(Change::Offset { group, topic, partition, offset }.encode())
}
