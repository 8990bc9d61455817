//! The files of a REST catalog's table: in S3, Azure Storage or Google Cloud Storage, or local.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt as _, future::BoxFuture};
use object_store::{
    Error as StoreError, GetOptions, MultipartUpload, ObjectStore, ObjectStoreExt, path::Path,
};
use ottla_connect_api::{Error, Problem, Result};
use ottla_connect_s3::client::{Advice, classify};
use parking_lot::Mutex;

use super::{
    AccessSource, LocalFiles, MAX_READ_BYTES, Storage, Upload, access::Target, azure, gcs,
    is_host_label, local_path, s3, too_large, too_short,
};
use crate::catalog::properties::Properties;

/// Below the client's limit on a response.
const RANGE_BYTES: u64 = 4 << 20;

type Connect = fn(&Target<'_>) -> Result<Arc<dyn ObjectStore>, Problem>;

/// How to create the client for a location, and the advice if its endpoint rejects a request.
fn provider(location: &str) -> Option<(Connect, &'static str)> {
    match location.split_once("://")?.0 {
        "s3" | "s3a" | "s3n" => Some((s3::connect, s3::ADVICE)),
        scheme if azure::SCHEMES.contains(&scheme) => Some((azure::connect, azure::ADVICE)),
        "gs" => Some((gcs::connect, gcs::ADVICE)),
        _ => None,
    }
}

/// The scheme, the authority and the path.
fn split(location: &str) -> Option<(&str, &str, Path)> {
    let (scheme, rest) = location.split_once("://")?;
    let (authority, path) = rest.split_once('/')?;
    authority.splitn(2, '@').all(is_host_label).then_some((
        scheme,
        authority,
        Path::parse(path).ok()?,
    ))
}

pub(crate) struct ObjectFiles {
    source: Arc<dyn AccessSource>,
    http: reqwest::Client,
    local: LocalFiles,
    /// By bucket and by the prefix of their credentials.
    stores: Mutex<BTreeMap<(String, String), Arc<dyn ObjectStore>>>,
}

impl ObjectFiles {
    pub(crate) fn new(
        source: Arc<dyn AccessSource>,
        http: reqwest::Client,
        local: LocalFiles,
    ) -> Self {
        Self { source, http, local, stores: Mutex::default() }
    }

    fn target<'a>(
        &'a self,
        location: &'a str,
        authority: &'a str,
        properties: &'a Properties,
    ) -> Target<'a> {
        let (source, http, sandbox) = (&self.source, &self.http, &*self.local.0);
        Target { location, authority, properties, source, http, sandbox }
    }

    /// `None` for a local file.
    async fn locate(&self, location: &str) -> Result<Option<(Arc<dyn ObjectStore>, Path)>> {
        if local_path(location).is_some() {
            return Ok(None);
        }
        let (Some((connect, _)), Some((scheme, authority, path))) =
            (provider(location), split(location))
        else {
            return Err(Error::fatal(format!(
                "'{location}' is neither a path nor a valid location in S3, Azure Storage or Google \
                 Cloud Storage; only those can hold a table"
            )));
        };
        let access = self.source.access().await?;
        let (prefix, properties) = access.find(location);
        let key = (format!("{scheme}://{authority}"), prefix.to_owned());
        let mut stores = self.stores.lock();
        if !stores.contains_key(&key) {
            let store = connect(&self.target(location, authority, properties));
            let failed =
                |it: Problem| Error::fatal(format!("cannot use '{location}': {}", it.message));
            stores.insert(key.clone(), store.map_err(failed)?);
        }
        Ok(Some((stores[&key].clone(), path)))
    }
}

fn failed<'a>(action: &'a str, location: &'a str) -> impl Fn(StoreError) -> Error + 'a {
    let endpoint = provider(location).map_or("", |(_, advice)| advice);
    let advice = Advice { endpoint, bucket: "create the bucket, or correct the table's location" };
    move |error| classify(action, location, &error, &advice)
}

/// Whether the store has no such operation. `object_store` exposes the status only as text.
fn is_unsupported(error: &StoreError) -> bool {
    error.to_string().contains("non-2xx status code: 405")
}

impl Storage for ObjectFiles {
    fn read<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let Some((store, path)) = self.locate(location).await? else {
                return self.local.read(location).await;
            };
            let mut bytes = Vec::new();
            loop {
                let start = bytes.len() as u64;
                let range = Some((start..start + RANGE_BYTES).into());
                let part =
                    store.get_opts(&path, GetOptions { range, ..GetOptions::default() }).await;
                let part = part.map_err(failed("read", location))?;
                let size = usize::try_from(part.meta.size).ok().filter(|it| *it <= MAX_READ_BYTES);
                let size = size.ok_or_else(|| too_large(location, MAX_READ_BYTES))?;
                let part = part.bytes().await.map_err(failed("read", location))?;
                bytes.reserve_exact(size.saturating_sub(bytes.len()));
                bytes.extend_from_slice(&part);
                if bytes.len() >= size || part.is_empty() {
                    return Ok(bytes.into());
                }
            }
        })
    }

    fn read_range<'a>(
        &'a self,
        location: &'a str,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let Some((store, path)) = self.locate(location).await? else {
                return self.local.read_range(location, range).await;
            };
            let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
            for start in range.clone().step_by(RANGE_BYTES as usize) {
                let end = range.end.min(start + RANGE_BYTES);
                let part =
                    store.get_range(&path, start..end).await.map_err(failed("read", location))?;
                if part.len() as u64 != end - start {
                    return Err(too_short(location));
                }
                bytes.extend_from_slice(&part);
            }
            Ok(bytes.into())
        })
    }

    fn write<'a>(&'a self, location: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some((store, path)) = self.locate(location).await? else {
                return self.local.write(location, bytes).await;
            };
            store.put(&path, bytes.into()).await.map(drop).map_err(failed("write", location))
        })
    }

    fn upload<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<Box<dyn Upload>>> {
        Box::pin(async move {
            let Some((store, path)) = self.locate(location).await? else {
                return self.local.upload(location).await;
            };
            let parts = Some(store.put_multipart(&path).await.map_err(failed("write", location))?);
            let upload = Multipart { parts, store, path, location: location.into(), size: 0 };
            Ok(Box::new(upload) as Box<dyn Upload>)
        })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Option<Vec<String>>>> {
        Box::pin(async move {
            let Some((store, path)) = self.locate(&format!("{directory}/")).await? else {
                return self.local.list(directory).await;
            };
            let (mut objects, mut names) = (store.list(Some(&path)), Vec::new());
            while let Some(object) = objects.next().await {
                let object = match object {
                    Err(error) if is_unsupported(&error) => return Ok(None),
                    object => object.map_err(failed("list", directory))?,
                };
                let name = object.location.as_ref().strip_prefix(&format!("{path}/"));
                names.extend(name.filter(|name| !name.contains('/')).map(String::from));
            }
            Ok(Some(names))
        })
    }

    fn delete<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some((store, path)) = self.locate(location).await? else {
                return self.local.delete(location).await;
            };
            if let Some((_, authority, _)) =
                split(location).filter(|it| azure::SCHEMES.contains(&it.0))
            {
                let access = self.source.access().await?;
                let target = self.target(location, authority, access.find(location).1);
                let deleted = azure::delete(&target, &path).await;
                return deleted.map_err(|it| it.context(format!("cannot delete '{location}'")));
            }
            match store.delete(&path).await {
                Err(StoreError::NotFound { .. }) => Ok(()),
                deleted => deleted.map_err(failed("delete", location)),
            }
        })
    }
}

struct Multipart {
    /// `None` once it is complete.
    parts: Option<Box<dyn MultipartUpload>>,
    store: Arc<dyn ObjectStore>,
    path: Path,
    location: String,
    size: u64,
}

impl Upload for Multipart {
    fn append(&mut self, part: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.size += part.len() as u64;
            let parts = self.parts.as_mut().expect("no part follows the completion");
            parts.put_part(part.into()).await.map_err(failed("write", &self.location))
        })
    }

    fn complete(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let parts = self.parts.as_mut().expect("an upload is completed once");
            parts.complete().await.map_err(failed("write", &self.location))?;
            self.parts = None;
            // S3 can report an error after status 200.
            let stored =
                self.store.head(&self.path).await.map_err(failed("confirm", &self.location))?;
            let incomplete = || Error::retriable(format!("'{}' is incomplete", self.location));
            if stored.size == self.size { Ok(()) } else { Err(incomplete()) }
        })
    }
}

impl Drop for Multipart {
    /// No listing shows the parts of an abandoned upload, so upkeep cannot remove them.
    fn drop(&mut self) {
        if let (Some(mut parts), Ok(runtime)) =
            (self.parts.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(async move { parts.abort().await });
        }
    }
}
