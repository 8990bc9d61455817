//! A table's files, by the locations that its metadata has.

mod access;
mod azure;
mod gcs;
mod local;
mod objects;
mod s3;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_connect_api::{Error, Result};

pub(super) use self::{
    access::{Access, AccessSource},
    local::{Directory, LocalFiles, local_path},
    objects::ObjectFiles,
    s3::{access_keys, region},
};

/// The largest file that is read whole.
const MAX_READ_BYTES: usize = 128 << 20;
const RETRIES: usize = 3;

/// No location is written twice, so a repeated request is harmless.
pub(crate) trait Storage: Send + Sync {
    /// A missing file is a retriable error, because newer metadata may no longer name it.
    fn read<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<Bytes>>;

    /// Reads exactly this range, which is not empty.
    fn read_range<'a>(
        &'a self,
        location: &'a str,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Bytes>>;

    /// The file is durable when it returns.
    fn write<'a>(&'a self, location: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<()>>;

    /// Starts a file that is written in parts.
    fn upload<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<Box<dyn Upload>>>;

    /// The names of the files in a directory. `None` if the store lets no client list files.
    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Option<Vec<String>>>>;

    /// A missing file is no error.
    fn delete<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<()>>;
}

pub(crate) trait Upload: Send {
    /// All parts but the last have the same size, of at least 5 MiB.
    fn append(&mut self, part: Bytes) -> BoxFuture<'_, Result<()>>;

    /// The file is durable when it returns.
    fn complete(&mut self) -> BoxFuture<'_, Result<()>>;
}

fn is_host_label(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it))
}

fn too_short(location: &str) -> Error {
    Error::fatal(format!("cannot read '{location}': it is shorter than its manifest states"))
}

fn too_large(location: &str, limit: usize) -> Error {
    Error::fatal(format!("cannot read '{location}': it is larger than {limit} bytes"))
}
