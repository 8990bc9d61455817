//! What the client learns about a store: the form of `If-Match`, and whether checksums are verified.

use axum::http::Response;
use base64::{Engine, prelude::BASE64_STANDARD};

use super::{mock::*, *};
use crate::bucket::checksum::Checksum;

/// How a store of S3's or GCS's XML API behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Amazon,
    /// Matches only an ETag without quotes.
    Ceph,
    /// Matches no ETag with quotes, and ignores one without.
    Careless,
    /// Stores a checksum without verifying it.
    Echoing,
    /// Verifies a checksum, and does not report it.
    Forgetful,
    /// Rejects checksum headers.
    Old,
    /// Has an Object Lock retention, so it requires a checksum.
    Locked,
}

/// Each request that stored an object, and its generation.
struct Fake(Kind, BTreeMap<String, (Seen, usize)>, usize);

const CHECKSUMS: [(&str, &str, Checksum); 3] = [
    ("x-amz-checksum-crc64nvme", "", Checksum::S3Crc64),
    ("x-amz-checksum-sha256", "", Checksum::S3Sha256),
    ("x-goog-hash", "crc32c=", Checksum::GoogleCrc32c),
];

impl Fake {
    fn serve(&mut self, request: &Seen) -> Response<String> {
        let key = request.uri().path().replace("%2F", "/").trim_start_matches("/b/").to_owned();
        match (request.method().as_str(), self.1.get(&key)) {
            ("PUT", _) => self.put(key, request),
            ("DELETE", _) => {
                self.1.remove(&key);
                respond(204, &[], "")
            }
            (_, _) if request.uri().query().is_some() => {
                let entry = |key| {
                    format!(
                        "<Contents><Key>{key}</Key><Size>1</Size>\
                         <LastModified>2025-01-01T00:00:00Z</LastModified></Contents>"
                    )
                };
                let entries: String = self.1.keys().map(entry).collect();
                respond(200, &[], &format!("<ListBucketResult>{entries}</ListBucketResult>"))
            }
            (_, None) => failure(404, "NoSuchKey"),
            (_, Some((stored, generation))) => self.read(request, stored, *generation),
        }
    }

    fn read(&self, request: &Seen, stored: &Seen, generation: usize) -> Response<String> {
        let (tag, generation) = (format!("\"{generation}\""), generation.to_string());
        let mut headers = vec![("etag", &*tag), ("x-goog-generation", &generation)];
        let range = format!("bytes 1-2/{}", stored.body().len());
        if header(request, "range").is_some() {
            headers.push(("content-range", &range));
            return respond(206, &headers, &stored.body()[1..3]);
        }
        let reports = self.0 != Kind::Forgetful && header(request, "x-amz-checksum-mode").is_some();
        headers.push(("x-goog-hash", "md5=AAAA"));
        for name in stored.headers().keys().map(|name| name.as_str()) {
            let is_checksum =
                name == "x-goog-hash" || reports && name.starts_with("x-amz-checksum");
            if is_checksum || name.contains("-meta-") {
                headers.push((name, header(stored, name).unwrap()));
            }
        }
        respond(200, &headers, stored.body())
    }

    fn put(&mut self, key: String, request: &Seen) -> Response<String> {
        let is_right = CHECKSUMS.iter().find_map(|(name, start, checksum)| {
            let digest = BASE64_STANDARD.encode(checksum.of(&body(request.body())));
            Some(header(request, name)? == format!("{start}{digest}"))
        });
        match (self.0, is_right) {
            (Kind::Old, Some(_)) => return failure(400, "InvalidArgument"),
            (Kind::Locked, None) => return failure(400, "InvalidRequest"),
            (kind, Some(false)) if kind != Kind::Echoing => return failure(400, "BadDigest"),
            _ => {}
        }
        let current = self.1.get(&key).map_or(0, |stored| stored.1).to_string();
        let absent = header(request, "if-none-match").map(|_| "0");
        let holds = match (header(request, "if-match"), self.0) {
            (Some(tag), Kind::Ceph) => tag == current,
            (Some(tag), Kind::Careless) => !tag.starts_with('"'),
            (Some(tag), _) => tag.trim_matches('"') == current,
            _ => absent
                .or(header(request, "x-goog-if-generation-match"))
                .is_none_or(|it| it == current),
        };
        if !holds {
            return failure(412, "PreconditionFailed");
        }
        self.2 += 1;
        self.1.insert(key, (request.clone(), self.2));
        let (tag, generation) = (format!("\"{}\"", self.2), self.2.to_string());
        respond(200, &[("etag", &tag), ("x-goog-generation", &generation)], "")
    }
}

/// Returns the store's URL too.
async fn start(kind: Kind, location: &str) -> (Mock, String) {
    let ((mock, endpoint), mut fake) = (Mock::start().await, Fake(kind, BTreeMap::new(), 0));
    mock.handle(move |request| fake.serve(request));
    (mock, format!("{location}endpoint={endpoint}"))
}

#[tokio::test]
async fn if_match_loses_its_quotes_only_if_the_store_needs_that_and_still_enforces_it() {
    for (store, unquoted) in [(Kind::Amazon, false), (Kind::Ceph, true)] {
        let (mock, url) = start(store, "s3://b?").await;
        let (probed, unprobed) = (open(&url, KEYS), open(&url, KEYS));
        probe(&*probed).await.unwrap();
        let first = probed.put("k", body("1"), Condition::Absent).await.unwrap();
        let second = probed.put("k", body("2"), Condition::Matches(first.clone())).await.unwrap();
        for bucket in [&probed, &unprobed, &open(&url, KEYS)] {
            let stale = bucket.put("k", body("x"), Condition::Matches(first.clone())).await;
            assert_eq!(kind(stale), ErrorKind::Conflict);
        }
        // As a command does that starts with a conditional write.
        open(&url, KEYS).put("k", body("3"), Condition::Matches(second)).await.unwrap();
        assert_eq!(mock.last_header("if-match").unwrap().starts_with('"'), !unquoted);
        assert_eq!(probed.list("", 10).await.unwrap().len(), 1);
        for bucket in [probed, unprobed] {
            assert_eq!(bucket.features("scratch").await.unwrap().unquoted_if_match, unquoted);
        }
    }
    let bucket = open(&start(Kind::Careless, "s3://b?").await.1, KEYS);
    assert!(matches!(probe(&*bucket).await, Err(ClaimError::Unsuitable(_))));
    let first = bucket.put("k", body("1"), Condition::Absent).await.unwrap();
    assert_eq!(
        kind(bucket.put("k", body("2"), Condition::Matches(first)).await),
        ErrorKind::Conflict
    );
}

#[tokio::test]
async fn only_a_store_that_verifies_and_reports_checksums_gets_a_head() {
    let sha256 = "s3://b?checksum=sha256&";
    for (store, location, verifies) in [
        (Kind::Amazon, "s3://b?", true),
        (Kind::Amazon, "gs://b?", true),
        (Kind::Locked, sha256, true),
        (Kind::Echoing, "s3://b?", false),
        (Kind::Echoing, "gs://b?", false),
        (Kind::Forgetful, "s3://b?", false),
        (Kind::Old, sha256, false),
    ] {
        let (mock, url) = start(store, location).await;
        let bucket = open(&url, &[("credentials", "none")]);
        assert_eq!((bucket.verified_size("k").await.unwrap(), mock.count()), (None, 0));
        probe(&*bucket).await.unwrap();
        let before = mock.count();
        bucket.put("k", body("12345"), Condition::Absent).await.unwrap();
        let size = bucket.verified_size("k").await.unwrap();
        assert_eq!(size, verifies.then_some(5), "{store:?} {location}");
        assert_eq!(mock.count() - before, 1 + usize::from(verifies));
        assert_eq!(bucket.verified_size("missing").await.unwrap(), None);
    }
}

#[tokio::test]
async fn a_changed_copied_archived_or_unlabelled_object_needs_a_download() {
    let (mock, url) = start(Kind::Amazon, "s3://b?").await;
    let bucket = open(&url, KEYS);
    probe(&*bucket).await.unwrap();
    let (stored, sent) =
        (("x-amz-checksum-crc64nvme", "AA=="), ("x-amz-meta-ottla-crc64nvme", "k:AA=="));
    for (headers, size) in [
        (vec![stored, sent, ("x-amz-storage-class", "GLACIER_IR")], Some(1)),
        (vec![stored, sent, ("x-amz-storage-class", "GLACIER")], None),
        (vec![stored, sent, ("x-amz-archive-status", "ARCHIVE_ACCESS")], None),
        (vec![(stored.0, "AQ=="), sent], None),
        (vec![stored, (sent.0, "copied-from:AA==")], None),
        (vec![stored], None),
        (vec![sent], None),
    ] {
        mock.handle(move |_| respond(200, &headers, "x"));
        assert_eq!(bucket.verified_size("k").await.unwrap(), size);
    }
    assert_mentions(&mock.last_header("authorization").unwrap(), &["x-amz-checksum-mode"]);
    mock.fail_with(503, "SlowDown");
    assert_eq!(kind(bucket.verified_size("k").await), ErrorKind::Unavailable);
}

#[test]
fn checksums_have_their_published_check_values() {
    let of = |checksum: Checksum| checksum.of(&["1234".into(), "56789".into()]);
    assert_eq!(of(Checksum::S3Crc64), 0xae8b_1486_0a79_9888_u64.to_be_bytes());
    assert_eq!(of(Checksum::GoogleCrc32c), 0xe306_9283_u32.to_be_bytes());
    assert_eq!(of(Checksum::S3Sha256)[..4], [0x15, 0xe2, 0xb0, 0xd3]);
}

#[tokio::test]
async fn a_simulated_store_with_an_even_seed_verifies_checksums() {
    let (verifying, other) = (SimulatedBucket::new(2), SimulatedBucket::new(1));
    assert_eq!((other.verified_size("k").await.unwrap(), other.requests()), (None, 0));
    assert_eq!(kind(verifying.verified_size("k").await), ErrorKind::Missing);
    verifying.put("k", body("12345"), Condition::Absent).await.unwrap();
    assert_eq!(verifying.verified_size("k").await.unwrap(), Some(5));
    verifying.damage("k");
    assert_eq!(verifying.verified_size("k").await.unwrap(), None);
}
