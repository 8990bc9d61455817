//! The object store of tiered storage, behind a trait, and the cluster's claim to it.
//!
//! Keys are relative to the prefix in `ottla.remote.url`. Other modules get their [`Bucket`] from
//! [`Remote`], which yields it only for a claimed store, and to writers only after a probe. Only what
//! the chaos suite and the integration tests need is public.

mod admission;
pub mod check;
mod checksum;
mod claim;
mod cloud;
mod credentials;
mod directory;
mod error;
mod failures;
mod heartbeat;
mod http;
mod location;
mod metered;
mod probe;
mod rejection;
mod remote;
mod simulated;
#[cfg(test)]
mod tests;
mod tokens;

use std::{fmt::Debug, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
pub(crate) use claim::CLAIM_KEY;
pub use claim::{Claim, ClaimError, StoredClaim};
pub use error::{BucketError, ErrorKind};
use futures::future::BoxFuture;
pub(crate) use heartbeat::{HEARTBEAT_KEY, Heartbeat, STALE_INTERVALS, interval_for};
pub use heartbeat::{HeartbeatWriter, Metadata, Position};
pub use location::{SetupError, Store};
pub use probe::{probe, probe_as};
pub use remote::{CLAIM_LEASE, Claimed, Expected, Keeper, Remote, Status};
pub use simulated::{Faults, SimulatedBucket};
#[cfg(test)]
pub(crate) use tests::mock::throttling_s3;

/// The largest object that [`Bucket::get`] returns without a range.
pub(crate) const MAX_WHOLE_OBJECT_BYTES: u64 = 256 << 20;

/// The timeout of the largest upload. A small request times out after 30 seconds.
pub(crate) const MAX_REQUEST_TIME: Duration = Duration::from_secs(300);

/// The result of a request to a [`Bucket`].
pub type Reply<'a, T> = BoxFuture<'a, Result<T, BucketError>>;

/// Identifies the content of an object. On S3, equal content has an equal version, so an object
/// that is replaced conditionally must never repeat its content: include a counter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Version {
    tag: Option<String>,
    id: Option<String>,
}

/// What must hold for a write to take effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// Nothing: the write creates or replaces the object.
    Always,
    /// The object does not exist.
    Absent,
    /// The object exists with this version.
    Matches(Version),
}

/// An object, or a range of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    pub bytes: Bytes,
    /// The size of the whole object.
    pub size: u64,
    pub version: Version,
}

/// An object in a listing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The whole key, including the listed directory.
    pub key: String,
    pub size: u64,
}

/// An object store with atomic conditional writes and consistent reads.
///
/// A key is made of names separated by `/`. A name has ASCII letters, digits and `-_.=`, and does
/// not start with a dot. No key may be a directory of another. Every request has a timeout. If a
/// write is cancelled, its outcome is unknown.
pub trait Bucket: Debug + Send + Sync + 'static {
    /// Reads an object, or exactly the bytes of `range`, which must not be empty.
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> Reply<'a, Object>;

    /// Writes the concatenation of `body` atomically. The request is not retried, so every
    /// error other than [`ErrorKind::Unknown`] means that this call wrote nothing and never will.
    fn put<'a>(&'a self, key: &'a str, body: Vec<Bytes>, when: Condition) -> Reply<'a, Version>;

    /// Deletes an object. A missing object is no error.
    fn delete<'a>(&'a self, key: &'a str) -> Reply<'a, ()>;

    /// Lists up to `limit` objects at any depth below `directory`, in no particular order.
    /// `directory` has no trailing slash, and is empty for the root. Invalid keys are left out.
    fn list<'a>(&'a self, directory: &'a str, limit: usize) -> Reply<'a, Vec<Entry>>;

    /// Lists the names of the directories directly below `directory`, in no particular order. A
    /// store may include directories whose objects were all deleted.
    fn directories<'a>(&'a self, directory: &'a str) -> Reply<'a, Vec<String>>;

    /// The size of an object, if the store verifies checksums and reports, without a download, the
    /// one that was sent with the upload. `None` means that only a download can tell. A missing
    /// object is [`ErrorKind::Missing`] or `None`.
    fn verified_size<'a>(&'a self, _key: &'a str) -> Reply<'a, Option<u64>> {
        Box::pin(async { Ok(None) })
    }

    /// Finds out what the store supports, which enables [`Self::verified_size`]. It may overwrite
    /// the object `scratch`, which the caller deletes.
    fn features<'a>(&'a self, _scratch: &'a str) -> Reply<'a, Features> {
        Box::pin(async { Ok(Features::default()) })
    }
}

/// How stores differ.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Features {
    /// `If-Match` is sent without quotes. Known after the first write with [`Condition::Matches`].
    pub(crate) unquoted_if_match: bool,
    /// The store rejects an upload with a wrong checksum, and reports the checksum of an object.
    pub(crate) verifies_checksums: bool,
}

/// A bucket that several tasks use.
pub type SharedBucket = Arc<dyn Bucket>;

/// Reads a whole object, if it exists.
pub(crate) async fn get_if_exists(
    bucket: &dyn Bucket,
    key: &str,
) -> Result<Option<Object>, BucketError> {
    match bucket.get(key, None).await {
        Ok(object) => Ok(Some(object)),
        Err(error) if error.kind == ErrorKind::Missing => Ok(None),
        Err(error) => Err(error),
    }
}

/// The result of [`put_and_confirm`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Written {
    /// The object has the body.
    Stored(Version),
    /// The object has other content, or none, and the condition no longer holds. The body may have
    /// been stored earlier and replaced by another writer, who then built on it.
    Superseded(Option<Object>),
}

/// Writes a small object conditionally, and reads it back before concluding that the write failed:
/// a response can be lost, and a repeated write can conflict with its first attempt.
///
/// After [`ErrorKind::Unknown`] the write may still take effect. Call again with the same arguments.
pub(crate) async fn put_and_confirm(
    bucket: &dyn Bucket,
    key: &str,
    body: Bytes,
    when: Condition,
) -> Result<Written, BucketError> {
    let error = match bucket.put(key, vec![body.clone()], when.clone()).await {
        Ok(version) => return Ok(Written::Stored(version)),
        Err(error) if matches!(error.kind, ErrorKind::Conflict | ErrorKind::Unknown) => error,
        Err(error) => return Err(error),
    };
    let unknown = |error: BucketError| BucketError { kind: ErrorKind::Unknown, ..error };
    match get_if_exists(bucket, key).await.map_err(unknown)? {
        Some(object) if object.bytes == body => Ok(Written::Stored(object.version)),
        found if when.holds(found.as_ref().map(|object| &object.version)) => Err(unknown(error)),
        found => Ok(Written::Superseded(found)),
    }
}

impl Condition {
    fn holds(&self, current: Option<&Version>) -> bool {
        match self {
            Self::Always => true,
            Self::Absent => current.is_none(),
            Self::Matches(expected) => current.is_some_and(|found| found.tag == expected.tag),
        }
    }
}

/// The timeout of a request that transfers `bytes`.
fn time_limit(bytes: usize) -> Duration {
    Duration::from_secs(30 + (bytes >> 18) as u64).min(MAX_REQUEST_TIME)
}

fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.=".contains(&byte);
    (1..=200).contains(&name.len()) && !name.starts_with('.') && name.bytes().all(is_allowed)
}

fn check_key(key: &str) -> Result<(), BucketError> {
    if key.split('/').all(is_name) {
        return Ok(());
    }
    Err(BucketError::new(ErrorKind::Denied, format!("{key:?} is not a valid object key")))
}

fn check_directory(directory: &str) -> Result<(), BucketError> {
    if directory.is_empty() { Ok(()) } else { check_key(directory) }
}

/// The bytes to return of an object of `size` bytes.
fn resolve(key: &str, range: Option<Range<u64>>, size: u64) -> Result<Range<u64>, BucketError> {
    let reason = match range {
        Some(range) if range.start < range.end && range.end <= size => return Ok(range),
        None if size <= MAX_WHOLE_OBJECT_BYTES => return Ok(0..size),
        Some(range) => format!("it has {size} bytes, and lacks the range {range:?}"),
        None => format!("it has {size} bytes, more than the limit of {MAX_WHOLE_OBJECT_BYTES}"),
    };
    Err(BucketError::of(ErrorKind::WrongSize, "read", key, reason))
}
