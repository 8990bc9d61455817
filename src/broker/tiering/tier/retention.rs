//! Total retention over the remote and the local records, each counted once.

use ottla_core::base::Offset;

use super::{
    bug::Bug,
    chunk::Chunk,
    edit::{NeedsPage, Pages},
    manifest::{Manifest, Part},
    policy::{Now, Retention},
    replica::{Replica, Span},
};

/// The log start offset that `limit` calls for. Whole chunks expire first, then whole segments that
/// were never uploaded.
pub(super) fn expired_below(
    manifest: &Manifest,
    log: &Replica,
    limit: Retention,
    pages: &Pages,
    now: Now,
) -> Result<Offset, NeedsPage> {
    // A segment that is partly uploaded counts as empty, so an error only retains more.
    let local_bytes = |segment: &Span| {
        let counts = segment.start >= manifest.end_offset || Bug::CountTwice.is_planted();
        if counts { segment.bytes } else { 0 }
    };
    let expires = |end: Offset, newest_ms: i64, remaining: u64| {
        let cuts = manifest.cuts.iter().filter(|cut| cut.offset > end);
        let uncertain = cuts.fold(0, |sum, cut| cut.bytes.saturating_add(sum));
        end <= log.start
            || end <= log.high_watermark
                && limit.allows(newest_ms, remaining.saturating_sub(uncertain), now)
    };
    let chunk_expires = |chunk: &Chunk, before: u64| {
        expires(chunk.end_offset, chunk.newest_ms, before - chunk.bytes)
    };

    let mut remaining = manifest.bytes() + log.segments.iter().map(local_bytes).sum::<u64>();
    let mut start = log.start;
    for part in manifest.parts() {
        let chunks = match part {
            Part::Chunk(chunk) => std::slice::from_ref(chunk),
            Part::Page(page)
                if expires(page.end_offset, page.newest_ms, remaining - page.bytes) =>
            {
                (start, remaining) = (start.max(page.end_offset), remaining - page.bytes);
                continue;
            }
            Part::Page(page) if !chunk_expires(&page.first, remaining.max(page.first.bytes)) => {
                return Ok(start);
            }
            Part::Page(page) => match pages.chunks(page)? {
                Some(chunks) => chunks,
                None => return Ok(start),
            },
        };
        for chunk in chunks {
            if !chunk_expires(chunk, remaining) {
                return Ok(start);
            }
            (start, remaining) = (start.max(chunk.end_offset), remaining - chunk.bytes);
        }
    }
    // Nothing is known of the age of evicted records that the manifest lacks.
    if start < log.local_start {
        return Ok(start);
    }
    for segment in log.segments.iter().filter(|segment| segment.end > manifest.end_offset) {
        remaining -= local_bytes(segment);
        if !expires(segment.end, segment.retention_start_ms, remaining) {
            break;
        }
        start = start.max(segment.end);
    }
    Ok(start)
}

/// Like [`expired_below`] without a manifest. Evicted records only add to the size. Nothing expires
/// by age until they all have.
pub(super) fn locally_expired_below(log: &Replica, limit: Retention, now: Now) -> Offset {
    let evicted_expiry_ms = log.evicted_newest_ms.and_then(|newest_ms| limit.expires_ms(newest_ms));
    let has_expired = evicted_expiry_ms.is_some_and(|at_ms| now.has_reached(at_ms));
    let ms = limit.ms.filter(|_| log.local_start <= log.start || has_expired);
    let old = log.exceeding(Retention { ms, ..limit }, |it| it.retention_start_ms, now);
    let ends = old.iter().map(|segment| segment.end);
    ends.take_while(|end| *end <= log.high_watermark).last().unwrap_or(log.start)
}

/// The wall time at which the oldest records expire.
pub(super) fn next_expiry_ms(manifest: &Manifest, log: &Replica, limit: Retention) -> Option<i64> {
    let newest_ms = match manifest.parts_from(log.start).next() {
        Some(Part::Page(page)) => page.first.newest_ms,
        Some(Part::Chunk(chunk)) => chunk.newest_ms,
        None => log.segments.iter().find(|segment| segment.end > log.start)?.retention_start_ms,
    };
    limit.expires_ms(newest_ms)
}
