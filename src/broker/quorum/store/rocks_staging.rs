//! The image that a snapshot brings, as it comes in.
//!
//! Its pairs arrive in the order of their keys and are read by nobody before all are there. So most
//! of them need neither the write-ahead log nor a memtable, and are never compacted: they are written
//! to files that RocksDB takes over as they are. What does not fill a file is kept in memory, and
//! written by the batch that makes the image the current one.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
};

use bytes::{BufMut as _, Bytes, BytesMut};
use rocksdb::{ColumnFamily, DB, IngestExternalFileOptions, Options, SstFileWriter};

use super::{Pairs, StoreError};

/// How much a file holds. It is synced as a whole, and whoever else syncs on the disk waits for that.
const FILE_BYTES: usize = 2 << 20;
/// What RocksDB does not take for one of its own.
const FILE_NAME: &str = "staged";

/// See the module.
pub(super) struct Staging {
    file: PathBuf,
    options: Options,
    /// What is in no file yet.
    rest: Pairs,
    rest_bytes: usize,
}

impl Staging {
    /// Nothing is staged. `options` are those of the image's column family in the database at `path`.
    pub(super) fn new(path: &Path, options: Options) -> Self {
        Self { file: path.join(FILE_NAME), options, rest: Pairs::new(), rest_bytes: 0 }
    }

    /// Removes the file that a crash may have left.
    pub(super) fn remove_file(&self) -> io::Result<()> {
        remove(&self.file)
    }

    /// Adds pairs to the image of `generation`, which come after all that it has. A failure changes
    /// nothing.
    pub(super) fn add(
        &mut self,
        db: &DB,
        image: &ColumnFamily,
        generation: u32,
        pairs: &[(Bytes, Bytes)],
    ) -> Result<(), StoreError> {
        let bytes = pairs.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        if self.rest_bytes + bytes < FILE_BYTES {
            self.rest_bytes += bytes;
            self.rest.extend_from_slice(pairs);
            return Ok(());
        }
        let mut full = BytesMut::new();
        let mut writer = SstFileWriter::create(&self.options);
        // After a failed ingestion, the database may have a link to the same file.
        remove(&self.file)?;
        writer.open(&self.file)?;
        for (key, value) in self.rest.iter().chain(pairs) {
            writer.put(image_key(&mut full, generation, key), value)?;
        }
        writer.finish()?;
        drop(writer);
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        db.ingest_external_file_cf_opts(image, &options, vec![&self.file])?;
        // Only now, so that a call that lacked space can be repeated with the same pairs.
        self.clear();
        Ok(())
    }

    /// The pairs that are in no file.
    pub(super) fn rest(&self) -> &[(Bytes, Bytes)] {
        &self.rest
    }

    /// Forgets [`Self::rest`].
    pub(super) fn clear(&mut self) {
        (self.rest, self.rest_bytes) = (Pairs::new(), 0);
    }
}

fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

impl fmt::Debug for Staging {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Staging").field("rest_bytes", &self.rest_bytes).finish_non_exhaustive()
    }
}

/// Under which key a pair of the image of `generation` lies, put into `full`.
pub(super) fn image_key<'a>(full: &'a mut BytesMut, generation: u32, key: &[u8]) -> &'a [u8] {
    full.clear();
    full.put_u32(generation);
    full.put_slice(key);
    full
}
