//! The window at the end of a key, as Kafka Streams writes it.
//!
//! A time window appends its start, and a session its end and then its start. Each is a big-endian
//! 64-bit integer.

use crate::model::{Error, Result, Window, WindowKind};

pub(super) const fn suffix_bytes(kind: WindowKind) -> usize {
    if matches!(kind, WindowKind::Session { .. }) { 16 } else { 8 }
}

pub(super) fn split(kind: WindowKind, key: &[u8]) -> Result<(&[u8], Window)> {
    let (key, start_ms) = split_time(key)?;
    let (key, end_ms) = match kind {
        WindowKind::Session { .. } => split_time(key)?,
        WindowKind::Tumbling { size_ms } | WindowKind::Hopping { size_ms, .. } => {
            (key, start_ms.saturating_add(size_ms))
        }
    };
    if start_ms < 0 || end_ms < start_ms {
        return Err(Error::data("it does not end with a valid window; check WINDOW_TYPE"));
    }
    Ok((key, Window { start_ms, end_ms }))
}

fn split_time(key: &[u8]) -> Result<(&[u8], i64)> {
    let parts = key.split_last_chunk().map(|(key, time)| (key, i64::from_be_bytes(*time)));
    parts.ok_or_else(|| Error::data("it is too short to have a window; check WINDOW_TYPE"))
}

pub(super) fn append(out: &mut Vec<u8>, kind: WindowKind, window: Window) {
    if matches!(kind, WindowKind::Session { .. }) {
        out.extend(window.end_ms.to_be_bytes());
    }
    out.extend(window.start_ms.to_be_bytes());
}
