//! S3 and compatible servers, Azure Blob Storage and Google Cloud Storage, through `object_store`.
//!
//! Its retries are off: a repeated write would hide that the first attempt may have taken effect.

use std::{error::Error as _, fmt, iter, ops::Range, time::Duration};

use bytes::Bytes;
use futures::StreamExt;
use object_store::{
    Error as StoreError, GetOptions, ObjectStore, ObjectStoreExt, PutMode, RetryConfig,
    UpdateVersion,
    aws::{AmazonS3Builder, Checksum},
    azure::MicrosoftAzureBuilder,
    client::{HttpError, HttpErrorKind},
    gcp::GoogleCloudStorageBuilder,
    path::Path,
};

use super::{
    Bucket, BucketError, Condition, Entry, ErrorKind, Object, Reply, SetupError, Version,
    check_directory, check_key,
    credentials::Settings,
    http::{Client, Download, Rejection},
    location::{Cloud, Provider, plain_url},
    resolve, time_limit,
};

pub(super) struct CloudBucket {
    store: Box<dyn ObjectStore>,
    prefix: String,
}

impl fmt::Debug for CloudBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CloudBucket").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

pub(super) fn open(cloud: &Cloud, credentials: &Settings) -> Result<CloudBucket, SetupError> {
    let client = Client::new(cloud.option("ca"))?;
    let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
    // The cause is left out, because it may quote the secret.
    let malformed = |expected: &str| SetupError {
        key: credentials.key,
        reason: format!("the credentials are malformed or unreadable; expected {expected}"),
    };
    macro_rules! build {
        ($builder:expr, $expected:literal) => {{
            let mut builder = $builder.with_http_connector(client).with_retry(retry);
            for (name, value) in &credentials.values {
                builder = builder.with_config(name.parse().expect("a key of this builder"), value);
            }
            Box::new(builder.build().map_err(|_| malformed($expected))?)
        }};
    }
    let endpoint = cloud.option("endpoint");
    let store: Box<dyn ObjectStore> = match &cloud.provider {
        Provider::S3 => build!(s3(cloud)?, "an access key ID and a secret access key"),
        Provider::Azure { account } => {
            let default = || format!("https://{account}.blob.core.windows.net");
            let builder = (MicrosoftAzureBuilder::new().with_account(account))
                .with_container_name(&cloud.bucket)
                .with_endpoint(endpoint.map_or_else(default, str::to_owned));
            build!(builder, "an account key in base 64, or a SAS token")
        }
        Provider::Google => {
            let builder = (GoogleCloudStorageBuilder::new().with_bucket_name(&cloud.bucket))
                .with_base_url(endpoint.unwrap_or("https://storage.googleapis.com"));
            build!(builder, "the JSON key of a service account")
        }
    };
    Ok(CloudBucket { store, prefix: cloud.prefix.clone() })
}

fn s3(cloud: &Cloud) -> Result<AmazonS3Builder, SetupError> {
    let region = cloud.option("region").unwrap_or("us-east-1");
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    let default = format!("https://s3.{region}.{domain}");
    let mut endpoint = cloud.option("endpoint").unwrap_or(&default).to_owned();
    let is_virtual = match cloud.option("style") {
        Some(style) => style == "virtual",
        // Amazon's certificates do not cover a name with a dot.
        None => cloud.option("endpoint").is_none() && !cloud.bucket.contains('.'),
    };
    if is_virtual {
        endpoint = plain_url(&endpoint.replacen("://", &format!("://{}.", cloud.bucket), 1))
            .ok_or_else(|| SetupError::url("style=virtual needs an endpoint with a host name"))?;
    }
    let mut builder = (AmazonS3Builder::new().with_bucket_name(&cloud.bucket).with_region(region))
        .with_endpoint(endpoint)
        .with_virtual_hosted_style_request(is_virtual)
        .with_disable_bulk_delete(true);
    // Signing a payload costs a SHA-256 of every uploaded byte. A signed CRC is far cheaper.
    if cloud.option("checksum") != Some("sha256") {
        builder = builder.with_unsigned_payload(true).with_checksum_algorithm(Checksum::CRC64NVME);
    }
    Ok(cloud.option("kms_key").into_iter().fold(builder, AmazonS3Builder::with_sse_kms_encryption))
}

/// A request, for its errors.
#[derive(Clone, Copy)]
struct Request<'a> {
    action: &'static str,
    key: &'a str,
    is_change: bool,
}

impl<'a> Request<'a> {
    fn read(action: &'static str, key: &'a str) -> Self {
        Self { action, key, is_change: false }
    }

    fn error(self, kind: ErrorKind, reason: impl fmt::Display) -> BucketError {
        BucketError::of(kind, self.action, self.key, reason)
    }

    /// The kind of an error after which the store may have executed the request.
    fn in_doubt(self) -> ErrorKind {
        if self.is_change { ErrorKind::Unknown } else { ErrorKind::Unavailable }
    }

    async fn within<T>(
        self,
        limit: Duration,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, BucketError> {
        match tokio::time::timeout(limit, request).await {
            Ok(result) => result.map_err(|error| self.classify(&error)),
            Err(_) => Err(self.error(self.in_doubt(), format!("no response within {limit:?}"))),
        }
    }

    fn classify(self, error: &StoreError) -> BucketError {
        let causes = || iter::successors(error.source(), |cause| (*cause).source());
        if let Some(rejection) = causes().find_map(|cause| cause.downcast_ref::<Rejection>()) {
            let (kind, advice) = self.meaning(rejection);
            return self.error(kind, format!("{rejection}{advice}"));
        }
        // Only the root cause is shown. The others have the URL, which may contain a SAS token.
        let root = causes().last().map_or_else(|| error.to_string(), ToString::to_string);
        let root: String = root.chars().take_while(|it| *it != '?').take(200).collect();
        let http = causes().find_map(|cause| cause.downcast_ref::<HttpError>());
        match (error, http.map(HttpError::kind)) {
            // Azure reports this in the body of a batch of deletions.
            (StoreError::NotFound { .. }, _) if self.is_change => {
                self.error(ErrorKind::Missing, root)
            }
            (_, Some(HttpErrorKind::Connect)) => {
                self.error(ErrorKind::Unavailable, format!("cannot connect: {root}"))
            }
            _ => self.error(self.in_doubt(), root),
        }
    }

    fn meaning(self, rejection: &Rejection) -> (ErrorKind, &'static str) {
        match (rejection.status, &*rejection.code) {
            // Any other 404 may come from a proxy, a wrong endpoint or a credential service.
            (404, "NoSuchKey" | "BlobNotFound") => (ErrorKind::Missing, ""),
            (404, "NoSuchBucket" | "ContainerNotFound") => {
                (ErrorKind::Denied, "; create the bucket, or correct ottla.remote.url")
            }
            (304 | 409 | 412, _) if self.is_change => (ErrorKind::Conflict, ""),
            (416, _) => (ErrorKind::WrongSize, "; the object lacks the requested range"),
            (_, "RequestTimeTooSkewed") => (ErrorKind::Unavailable, "; correct this node's clock"),
            (429, _) | (400, "RequestTimeout" | "IncompleteBody" | "BadDigest") => {
                (ErrorKind::Unavailable, "")
            }
            (401 | 403, _) | (400, "ExpiredToken" | "InvalidToken") => {
                (ErrorKind::Denied, "; check the credentials and their rights to the bucket")
            }
            (300..=407 | 501, _) => (
                ErrorKind::Denied,
                "; check the options region, endpoint and checksum in ottla.remote.url, and that \
                 the store supports conditional writes",
            ),
            _ => (self.in_doubt(), ""),
        }
    }
}

impl CloudBucket {
    fn path(&self, key: &str) -> Path {
        Path::from(format!("{}{key}", self.prefix))
    }
}

impl Bucket for CloudBucket {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> Reply<'a, Object> {
        Box::pin(async move {
            check_key(key)?;
            resolve(key, range.clone().or(Some(0..1)), u64::MAX)?;
            let (request, path) = (Request::read("read", key), self.path(key));
            let mut options =
                GetOptions { range: range.clone().map(Into::into), ..Default::default() };
            options.extensions.insert(Download);
            let response =
                request.within(time_limit(0), self.store.get_opts(&path, options)).await?;
            let size = response.meta.size;
            let version =
                Version { tag: response.meta.e_tag.clone(), id: response.meta.version.clone() };
            let range = resolve(key, range, size)?;
            let length = (range.end - range.start) as usize;
            let download = async {
                let (mut chunks, mut bytes) = (response.into_stream(), Vec::with_capacity(length));
                while let Some(chunk) = chunks.next().await.filter(|_| bytes.len() <= length) {
                    bytes.extend_from_slice(&chunk?);
                }
                Ok(bytes)
            };
            let bytes = request.within(time_limit(length), download).await?;
            if bytes.len() != length {
                let reason = format!("the response has {} bytes instead of {length}", bytes.len());
                return Err(request.error(ErrorKind::Unavailable, reason));
            }
            Ok(Object { bytes: bytes.into(), size, version })
        })
    }

    fn put<'a>(&'a self, key: &'a str, body: Vec<Bytes>, when: Condition) -> Reply<'a, Version> {
        Box::pin(async move {
            check_key(key)?;
            let (request, path) =
                (Request { action: "write", key, is_change: true }, self.path(key));
            let mode = match when {
                Condition::Always => PutMode::Overwrite,
                Condition::Absent => PutMode::Create,
                Condition::Matches(Version { tag, id }) => {
                    PutMode::Update(UpdateVersion { e_tag: tag, version: id })
                }
            };
            let limit = time_limit(body.iter().map(Bytes::len).sum());
            let put = self.store.put_opts(&path, body.into_iter().collect(), mode.into());
            match request.within(limit, put).await {
                Ok(stored) => Ok(Version { tag: stored.e_tag, id: stored.version }),
                Err(error) if error.kind == ErrorKind::Missing => {
                    Err(BucketError { kind: ErrorKind::Conflict, ..error })
                }
                Err(error) => Err(error),
            }
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Reply<'a, ()> {
        Box::pin(async move {
            check_key(key)?;
            let (request, path) =
                (Request { action: "delete", key, is_change: true }, self.path(key));
            match request.within(time_limit(0), self.store.delete(&path)).await {
                Err(error) if error.kind == ErrorKind::Missing => Ok(()),
                result => result,
            }
        })
    }

    fn list<'a>(&'a self, directory: &'a str, limit: usize) -> Reply<'a, Vec<Entry>> {
        Box::pin(async move {
            check_directory(directory)?;
            let request = Request::read("list", directory);
            let (mut objects, mut entries) =
                (self.store.list(Some(&self.path(directory))), Vec::new());
            while entries.len() < limit {
                let next = async { objects.next().await.transpose() };
                let Some(object) = request.within(time_limit(0), next).await? else { break };
                let key = object.location.as_ref().strip_prefix(&self.prefix);
                // Consoles create empty objects that stand for directories.
                let key = key.filter(|key| *key != directory && check_key(key).is_ok());
                entries.extend(key.map(|key| Entry { key: key.to_owned(), size: object.size }));
            }
            Ok(entries)
        })
    }

    fn directories<'a>(&'a self, directory: &'a str) -> Reply<'a, Vec<String>> {
        Box::pin(async move {
            check_directory(directory)?;
            let (request, path) = (Request::read("list", directory), self.path(directory));
            let listing = self.store.list_with_delimiter(Some(&path));
            let listing = request.within(4 * time_limit(0), listing).await?;
            let names = listing.common_prefixes.iter().filter_map(|path| path.filename());
            Ok(names.filter(|name| super::is_name(name)).map(str::to_owned).collect())
        })
    }
}
