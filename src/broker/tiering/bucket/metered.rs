//! Counts the requests, bytes and errors of an object store.

use std::ops::Range;

use bytes::Bytes;
use metrics::{Counter, Histogram, counter, describe_counter, describe_histogram, histogram};
use tokio::time::Instant;

use super::{
    Bucket, BucketError, Condition, Entry, ErrorKind, Object, Reply, SharedBucket, Version,
};

const REQUESTS: &str = "ottla_remote_store_requests_total";
const ERRORS: &str = "ottla_remote_store_errors_total";
const SECONDS: &str = "ottla_remote_store_request_duration_seconds";
const BYTES: &str = "ottla_remote_store_bytes_total";

#[derive(Debug)]
pub(super) struct Metered {
    bucket: SharedBucket,
    get: Operation,
    put: Operation,
    delete: Operation,
    list: Operation,
    downloaded: Counter,
    uploaded: Counter,
}

#[derive(Debug)]
struct Operation {
    requests: Counter,
    errors: [(ErrorKind, Counter); 6],
    seconds: Histogram,
}

impl Operation {
    fn new(name: &'static str) -> Self {
        use ErrorKind::{Conflict, Denied, Missing, Unavailable, Unknown, WrongSize};
        let errors = [Missing, WrongSize, Conflict, Unknown, Denied, Unavailable]
            .map(|kind| (kind, counter!(ERRORS, "operation" => name, "kind" => kind.label())));
        let seconds = histogram!(SECONDS, "operation" => name);
        Self { requests: counter!(REQUESTS, "operation" => name), errors, seconds }
    }

    async fn measure<T>(&self, request: Reply<'_, T>) -> Result<T, BucketError> {
        self.requests.increment(1);
        let started = Instant::now();
        let result = request.await;
        self.seconds.record(started.elapsed());
        let kind = result.as_ref().err().map(|error| error.kind);
        if let Some((_, errors)) = self.errors.iter().find(|(one, _)| Some(*one) == kind) {
            errors.increment(1);
        }
        result
    }
}

impl Metered {
    /// Registers its metrics with the current recorder.
    pub(super) fn new(bucket: SharedBucket) -> Self {
        describe_counter!(REQUESTS, "Requests to the object store");
        describe_counter!(ERRORS, "Failed requests to the object store");
        describe_histogram!(SECONDS, "Duration of requests to the object store");
        describe_counter!(BYTES, "Bytes of successful downloads and uploads");
        let [get, put, delete, list] = ["get", "put", "delete", "list"].map(Operation::new);
        let [downloaded, uploaded] =
            ["get", "put"].map(|name| counter!(BYTES, "operation" => name));
        Self { bucket, get, put, delete, list, downloaded, uploaded }
    }
}

impl Bucket for Metered {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> Reply<'a, Object> {
        Box::pin(async move {
            let object = self.get.measure(self.bucket.get(key, range)).await?;
            self.downloaded.increment(object.bytes.len() as u64);
            Ok(object)
        })
    }

    fn put<'a>(&'a self, key: &'a str, body: Vec<Bytes>, when: Condition) -> Reply<'a, Version> {
        Box::pin(async move {
            let bytes: usize = body.iter().map(Bytes::len).sum();
            let version = self.put.measure(self.bucket.put(key, body, when)).await?;
            self.uploaded.increment(bytes as u64);
            Ok(version)
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Reply<'a, ()> {
        Box::pin(self.delete.measure(self.bucket.delete(key)))
    }

    fn list<'a>(&'a self, directory: &'a str, limit: usize) -> Reply<'a, Vec<Entry>> {
        Box::pin(self.list.measure(self.bucket.list(directory, limit)))
    }

    fn directories<'a>(&'a self, directory: &'a str) -> Reply<'a, Vec<String>> {
        Box::pin(self.list.measure(self.bucket.directories(directory)))
    }
}
