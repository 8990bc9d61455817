//! Finds the transactions that are open at an evicted offset, for a mirror that truncates there.

use bytes::Bytes;
use ottla_core::{base::Offset, protocol::batch::Batches};
use ottla_log::{OpenTransactions, ReadLimits};

use super::{ReadError, RemoteRead, Replica, TierReader};
use crate::tier::{self, FormatError, LoadError};

const READ_BYTES: u32 = 1 << 20;

impl TierReader {
    /// Replays the batches after the last footer before `offset`. The result is at an earlier offset
    /// if `offset` is inside a batch.
    pub async fn open_transactions(
        &self,
        replica: &Replica,
        offset: Offset,
        now_ms: i64,
    ) -> Result<OpenTransactions, ReadError> {
        let invalid = |what| {
            let (key, source) = (format!("{}/chunks", replica.place), FormatError::Invalid(what));
            LoadError::Damaged { key, source }
        };
        let (from, producers) = self.producers_before(replica, offset).await?;
        let mut open = OpenTransactions::new(from, &producers).map_err(|_| invalid("footer"))?;
        let limits = ReadLimits { upper_bound: offset, max_bytes: READ_BYTES, at_least_one: true };
        while open.offset() < offset {
            let from = open.offset();
            let read = RemoteRead { from, limits, needs_aborted: false, may_download: true };
            let found = self.read(replica, read).await?;
            if found.end_offset <= from {
                break;
            }
            let mut bytes = vec![0; found.len_bytes() as usize];
            if found.read_at(0, &mut bytes) {
                let batches = Batches::parse_stored(bytes.into()).map_err(|_| invalid("batch"))?;
                open.advance(&batches, found.end_offset, now_ms);
            }
        }
        Ok(open)
    }

    /// The last offset up to `offset` whose producer state is known, and that state. The cache does
    /// not keep it.
    async fn producers_before(
        &self,
        replica: &Replica,
        offset: Offset,
    ) -> Result<(Offset, Bytes), ReadError> {
        let (bucket, place) = (self.shared.environment.bucket()?, replica.place);
        let loaded = tier::load_manifest(&*bucket, place).await?;
        let (manifest, _) = loaded.filter(|it| !it.0.is_copy).ok_or(ReadError::Gap(offset))?;
        let diverges = manifest.diverges_at(&replica.epochs, replica.log_end_offset);
        if let Some(at) = diverges.filter(|at| *at < offset) {
            return Err(ReadError::Diverged(at));
        }
        let (start, mut at) = (replica.evicted.start.max(manifest.start_offset), offset);
        while at > start {
            let chunk = tier::find_chunk(&*bucket, &manifest, at.plus(-1)).await?;
            let chunk = chunk.ok_or(ReadError::Gap(at.plus(-1)))?;
            if chunk.end_offset == at
                && let footer = tier::load_footer(&*bucket, place, &chunk).await?
                && footer.end_offset == at
            {
                return Ok((at, footer.producers));
            }
            at = chunk.start_offset;
        }
        // A transaction without a record from here on hides nothing.
        Ok((start.min(offset), Bytes::new()))
    }
}
