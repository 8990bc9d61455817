//! Runs the commit protocol of one Kafka partition against a bucket.
//!
//! 1. Upload each object under a new name in the staging area.
//! 2. Replace the [`Manifest`] conditionally. This is the commit point.
//! 3. Copy each object to its final name, and confirm that it exists there.
//! 4. Clear the manifest's pending list, then delete the staged objects.
//!
//! A new owner first replaces the manifest, so that step 2 fails for every earlier owner. It then
//! repeats steps 3 and 4. Nothing outside the staging area is ever deleted.
//!
//! A successful response proves neither an upload nor a copy, because S3 sends the status before it
//! has done the work. Steps 1 and 3 therefore look the object up and compare its size.

use std::{collections::BTreeMap, sync::Arc};

use futures::{StreamExt, TryStreamExt, stream};
use object_store::{
    Error as StoreError, MultipartUpload, ObjectStore, ObjectStoreExt, PutMode, UpdateVersion,
    path::Path,
};
use ottla_client::Partition;
use ottla_connect_api::{Error, History, Position, Result};

use super::{
    client::store_error,
    manifest::{Manifest, Object, StagedId},
    partitioner::escape,
};

/// The most requests in flight for one partition, and the most partitions handled concurrently.
pub(super) const CONCURRENCY: usize = 8;
const MANIFEST: &str = "manifest";
/// The most objects that one listing returns.
const MAX_LISTED: usize = 100_000;

/// A bug that the simulation must find.
#[cfg(test)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PlantedBug {
    UnconditionalPut,
    PublishBeforeCommit,
    ForgetPending,
    DeleteNewerStaged,
    TrustCopy,
    /// A new owner does not publish the keys of an interrupted commit.
    ForgetSibling,
    /// Resumes from an offset below which the log was rewritten.
    IgnoreRewrite,
}

/// A bucket, with the directory for one connector's manifests and staged objects.
#[derive(Clone)]
pub(super) struct Bucket {
    store: Arc<dyn ObjectStore>,
    root: String,
    #[cfg(test)]
    pub(super) bug: Option<PlantedBug>,
}

impl Bucket {
    pub(super) fn new(store: Arc<dyn ObjectStore>, commit_prefix: &str, connector: &str) -> Self {
        Self {
            store,
            root: format!("{commit_prefix}/{}", escape(connector)),
            #[cfg(test)]
            bug: None,
        }
    }

    /// Fails if the bucket is missing, or if the store ignores the conditions of a put, as some S3
    /// implementations do.
    pub(super) async fn check(&self, task: u32) -> Result<()> {
        // One for each task, because some stores are slow if puts compete.
        let name = format!("{}/+probe-{task}", self.root);
        // Some stores would create a missing bucket for a put.
        self.list(&name).await?;
        let path = parse_path(&name)?;
        let succeeds = async |mode: PutMode| match self
            .store
            .put_opts(&path, "probe".into(), mode.into())
            .await
        {
            Ok(_) => Ok(true),
            Err(error) if is_conflict(&error) => Ok(false),
            Err(error) => Err(store_error("write", &path, &error)),
        };
        let outdated = UpdateVersion { e_tag: Some(format!("\"{:032}\"", 0)), version: None };
        if (succeeds(PutMode::Create).await? && succeeds(PutMode::Create).await?)
            || succeeds(PutMode::Update(outdated)).await?
        {
            return Err(Error::fatal(
                "the object store ignores If-None-Match or If-Match on a put, without which \
                 records could be stored twice; use a store with conditional writes",
            ));
        }
        Ok(())
    }

    /// Sets or removes the offsets in manifests. Without `changes` it removes all.
    pub(super) async fn alter_offsets(
        &self,
        changes: Option<BTreeMap<Partition, Option<i64>>>,
    ) -> Result<()> {
        let changes = match changes {
            Some(changes) => changes,
            None => self.partitions().await?.into_iter().map(|it| (it, None)).collect(),
        };
        let claims = changes.iter().map(|(partition, offset)| {
            Committer::claim(self, partition, |stored| stored.altered(*offset))
        });
        run_all(claims.collect()).await.map(drop)
    }

    /// The partitions that have a manifest.
    async fn partitions(&self) -> Result<Vec<Partition>> {
        let partition = |path: &Path| {
            let path = path.as_ref().strip_prefix(&self.root)?;
            let ["", topic, index, MANIFEST] = path.split('/').collect::<Vec<_>>()[..] else {
                return None;
            };
            Some(Partition::new(topic, index.parse().ok()?))
        };
        let listed = self.list(&self.root).await?;
        if listed.len() == MAX_LISTED {
            return Err(Error::fatal(format!(
                "'{}' has {MAX_LISTED} objects or more; reset the offsets of each partition by name",
                self.root
            )));
        }
        Ok(listed.iter().filter_map(partition).collect())
    }

    async fn list(&self, directory: &str) -> Result<Vec<Path>> {
        let prefix = parse_path(directory)?;
        let paths = self.store.list(Some(&prefix)).take(MAX_LISTED).map_ok(|meta| meta.location);
        paths.try_collect().await.map_err(|error| store_error("list", &prefix, &error))
    }
}

const fn is_conflict(error: &StoreError) -> bool {
    matches!(error, StoreError::Precondition { .. } | StoreError::AlreadyExists { .. })
}

/// `None` if the object does not exist.
async fn size(store: &dyn ObjectStore, path: &Path) -> Result<Option<u64>> {
    match store.head(path).await {
        Ok(meta) => Ok(Some(meta.size)),
        Err(StoreError::NotFound { .. }) => Ok(None),
        Err(error) => Err(store_error("look up", path, &error)),
    }
}

/// Fails unless an object that was just written exists with all its bytes.
async fn confirm(store: &dyn ObjectStore, path: &Path, bytes: u64) -> Result<()> {
    let found = match size(store, path).await? {
        Some(found) if found == bytes => return Ok(()),
        Some(found) => format!("it has {found} of {bytes} bytes"),
        None => "it does not exist".to_owned(),
    };
    Err(Error::retriable(format!("the store reported that it wrote '{path}', but {found}")))
}

pub(super) fn parse_path(path: &str) -> Result<Path> {
    Path::parse(path).map_err(|error| Error::fatal(format!("invalid object name: {error}")))
}

/// Awaits `jobs` with bounded concurrency, and stops at the first error.
pub(super) async fn run_all<T>(jobs: Vec<impl Future<Output = Result<T>>>) -> Result<Vec<T>> {
    stream::iter(jobs).buffered(CONCURRENCY).try_collect().await
}

/// An object on its way to the staging area.
pub(super) struct Upload {
    store: Arc<dyn ObjectStore>,
    path: Path,
    object: Object,
    multipart: Option<Box<dyn MultipartUpload>>,
    bytes: u64,
}

/// An object that is known to be in the staging area.
pub(super) struct Uploaded {
    object: Object,
    bytes: u64,
}

impl Upload {
    pub(super) async fn put_part(&mut self, part: Vec<u8>) -> Result<()> {
        self.bytes += part.len() as u64;
        let failed = |error| store_error("upload", &self.path, &error);
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            None => {
                self.multipart.insert(self.store.put_multipart(&self.path).await.map_err(failed)?)
            }
        };
        multipart.put_part(part.into()).await.map_err(failed)
    }

    pub(super) async fn finish(mut self, rest: Vec<u8>) -> Result<Uploaded> {
        let bytes = self.bytes + rest.len() as u64;
        let result = match &mut self.multipart {
            None => self.store.put(&self.path, rest.into()).await,
            Some(multipart) => {
                let last = async {
                    if !rest.is_empty() {
                        multipart.put_part(rest.into()).await?;
                    }
                    multipart.complete().await
                };
                last.await
            }
        };
        result.map_err(|error| store_error("upload", &self.path, &error))?;
        confirm(&*self.store, &self.path, bytes).await?;
        Ok(Uploaded { object: self.object, bytes })
    }

    pub(super) async fn abort(self) -> Result<()> {
        if let Some(mut multipart) = self.multipart
            && let Err(error) = multipart.abort().await
        {
            tracing::warn!("{}", store_error("abort the upload of", &self.path, &error));
        }
        Ok(())
    }
}

/// The ownership of a partition's manifest. After an error it must not be used again.
pub(super) struct Committer {
    bucket: Bucket,
    partition: Partition,
    directory: String,
    manifest: Manifest,
    /// The condition under which the stored manifest is still `manifest`.
    condition: PutMode,
    next_sequence: u64,
}

impl Committer {
    /// Replaces the manifest by a version with a new epoch, and finishes an interrupted commit.
    pub(super) async fn claim(
        bucket: &Bucket,
        partition: &Partition,
        change: impl FnOnce(Manifest) -> Manifest,
    ) -> Result<Self> {
        let directory =
            format!("{}/{}/{}", bucket.root, escape(&partition.topic), partition.partition);
        let mut this = Self {
            bucket: bucket.clone(),
            partition: partition.clone(),
            directory,
            manifest: Manifest::default(),
            condition: PutMode::Create,
            next_sequence: 0,
        };
        let stored;
        (stored, this.condition) = this.read().await?;
        this.write(change(stored)).await?;
        #[cfg(test)]
        if bucket.bug == Some(PlantedBug::ForgetPending) {
            this.manifest = this.manifest.published();
        }
        if !this.manifest.pending().is_empty() {
            this.publish(&[]).await?;
        }
        let listed = bucket.list(&this.directory).await?;
        let staged = listed.iter().filter_map(|path| StagedId::parse(path.filename()?));
        let is_garbage = |id: &StagedId| {
            #[cfg(test)]
            if bucket.bug == Some(PlantedBug::DeleteNewerStaged) {
                return true;
            }
            this.manifest.is_garbage(*id)
        };
        this.delete(staged.filter(is_garbage).collect()).await?;
        Ok(this)
    }

    pub(super) const fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Reserves a staged name for the object that will be published as `target`.
    pub(super) fn stage(&mut self, target: String) -> Result<Upload> {
        let staged = StagedId { epoch: self.manifest.epoch(), sequence: self.next_sequence };
        self.next_sequence += 1;
        Ok(Upload {
            store: self.bucket.store.clone(),
            path: self.path(&staged.name())?,
            object: Object { staged, target },
            multipart: None,
            bytes: 0,
        })
    }

    /// See [`Manifest::rewound`].
    pub(super) async fn rewind(&mut self, next: Position) -> Result<()> {
        self.write(self.manifest.rewound(next)).await
    }

    /// Commits and publishes uploaded objects, which hold all records up to `next_offset`.
    pub(super) async fn commit(
        &mut self,
        uploads: Vec<Uploaded>,
        next_offset: i64,
        history: &History,
    ) -> Result<()> {
        let next = history.position(&self.partition, next_offset);
        let (objects, sizes): (Vec<_>, Vec<_>) =
            uploads.into_iter().map(|Uploaded { object, bytes }| (object, bytes)).unzip();
        run_all(objects.iter().map(|object| self.check_unused(object)).collect()).await?;
        #[cfg(test)]
        if self.bucket.bug == Some(PlantedBug::PublishBeforeCommit) {
            run_all(objects.iter().map(|object| self.copy(object, None)).collect()).await?;
        }
        let staged = objects.iter().map(|object| object.staged).collect();
        self.write(self.manifest.committed(objects, next)).await?;
        self.publish(&sizes).await?;
        self.delete(staged).await
    }

    /// `sizes` are those of the pending objects, if this owner has uploaded them.
    async fn publish(&mut self, sizes: &[u64]) -> Result<()> {
        let pending = self.manifest.pending().iter().enumerate();
        let copies = pending.map(|(index, object)| self.copy(object, sizes.get(index).copied()));
        run_all(copies.collect()).await?;
        self.write(self.manifest.published()).await
    }

    async fn check_unused(&self, object: &Object) -> Result<()> {
        let target = parse_path(&object.target)?;
        if size(&*self.bucket.store, &target).await?.is_none() {
            return Ok(());
        }
        self.check_ownership().await?;
        Err(Error::fatal(format!(
            "the object '{target}' already exists, and this connector does not overwrite it; \
             move it, change topics.dir, or set the connector's offset past its records"
        )))
    }

    async fn copy(&self, object: &Object, bytes: Option<u64>) -> Result<()> {
        let (staged, target) = (self.path(&object.staged.name())?, parse_path(&object.target)?);
        #[cfg(test)]
        if self.bucket.bug == Some(PlantedBug::ForgetSibling)
            && bytes.is_none()
            && object.target.contains(".keys.")
        {
            return Ok(());
        }
        let store = &*self.bucket.store;
        let bytes = if bytes.is_some() { bytes } else { size(store, &staged).await? };
        if let Some(bytes) = bytes {
            match store.copy(&staged, &target).await {
                #[cfg(test)]
                Ok(()) if self.bucket.bug == Some(PlantedBug::TrustCopy) => return Ok(()),
                Ok(()) => return confirm(store, &target, bytes).await,
                // A later owner may have published and deleted it. Stores report that differently.
                Err(_) if size(store, &staged).await == Ok(None) => {}
                Err(error) => return Err(store_error("publish", &target, &error)),
            }
        }
        self.check_ownership().await?;
        Err(Error::fatal(format!(
            "'{staged}' was deleted before it was published as '{target}'; restore it, or delete \
             '{}/{MANIFEST}' and set the connector's offset to the start of the missing records",
            self.directory
        )))
    }

    async fn delete(&self, staged: Vec<StagedId>) -> Result<()> {
        let delete = async |id: StagedId| {
            let path = self.path(&id.name())?;
            match self.bucket.store.delete(&path).await {
                Ok(()) | Err(StoreError::NotFound { .. }) => Ok(()),
                Err(error) => Err(store_error("delete", &path, &error)),
            }
        };
        run_all(staged.into_iter().map(delete).collect()).await.map(drop)
    }

    async fn read(&self) -> Result<(Manifest, PutMode)> {
        let path = self.path(MANIFEST)?;
        let failed = |error| store_error("read", &path, &error);
        let response = match self.bucket.store.get(&path).await {
            Err(StoreError::NotFound { .. }) => return Ok((Manifest::default(), PutMode::Create)),
            response => response.map_err(failed)?,
        };
        let version = UpdateVersion { e_tag: response.meta.e_tag.clone(), version: None };
        let manifest = Manifest::decode(&response.bytes().await.map_err(failed)?).ok_or_else(|| {
            Error::fatal(format!(
                "'{path}' is damaged, or a later release wrote it; restore it or upgrade the worker"
            ))
        })?;
        Ok((manifest, PutMode::Update(version)))
    }

    async fn write(&mut self, manifest: Manifest) -> Result<()> {
        #[cfg(test)]
        if self.bucket.bug == Some(PlantedBug::UnconditionalPut) {
            self.condition = PutMode::Overwrite;
        }
        let (path, options) = (self.path(MANIFEST)?, self.condition.clone().into());
        match self.bucket.store.put_opts(&path, manifest.encode().into(), options).await {
            Ok(result) => {
                (self.manifest, self.condition) = (manifest, PutMode::Update(result.into()));
                Ok(())
            }
            Err(error) if is_conflict(&error) => Err(self.fenced()),
            Err(error) => Err(store_error("write", &path, &error)),
        }
    }

    async fn check_ownership(&self) -> Result<()> {
        if self.read().await?.0 == self.manifest { Ok(()) } else { Err(self.fenced()) }
    }

    fn fenced(&self) -> Error {
        Error::retriable(format!(
            "another task has claimed the manifest of {}; if this repeats, check that no other \
             cluster runs a connector with this name and ottla.commit.prefix",
            self.partition
        ))
    }

    fn path(&self, name: &str) -> Result<Path> {
        parse_path(&format!("{}/{name}", self.directory))
    }
}
