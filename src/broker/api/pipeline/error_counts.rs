//! Counts the error codes that clients receive, by API and code.
//!
//! As in Kafka's `ErrorsPerSec`, each code in a response counts, including those of single topics,
//! partitions and groups. Both labels come from closed sets, and a series exists from its first error.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use ottla_core::protocol::{
    CONTROLLER_ID_NOT_REGISTERED, Key, ResponseError, api::DecodeError,
    fetch_response::FetchResponse, shape,
};
use ottla_observability::{Registry, Render};

/// API keys are below this. The last index counts the requests of unknown APIs.
const APIS: usize = 128;
/// Error codes are below this. Index 0 counts `UNKNOWN_SERVER_ERROR`, which is -1.
const CODES: usize = 256;

/// The counters of one node. An API's are allocated on its first error.
#[derive(Debug)]
pub(crate) struct ErrorCounts(Box<[OnceLock<Box<[AtomicU64]>>]>);

impl Default for ErrorCounts {
    fn default() -> Self {
        Self((0..=APIS).map(|_| OnceLock::new()).collect())
    }
}

impl ErrorCounts {
    /// Counts `code` unless it is 0. `api` is `None` if the API is unknown.
    pub(crate) fn count(&self, api: Option<Key>, code: i16) {
        if code == 0 {
            return;
        }
        let api = api.and_then(|key| usize::try_from(key.code()).ok()).unwrap_or(APIS).min(APIS);
        let code = usize::try_from(code).ok().filter(|code| *code < CODES).unwrap_or(0);
        let counts = self.0[api].get_or_init(|| (0..CODES).map(|_| AtomicU64::new(0)).collect());
        counts[code].fetch_add(1, Relaxed);
    }

    /// Counts the codes in an encoded response, which starts with its header.
    pub(crate) fn count_response(&self, api: Key, version: i16, response: &[u8]) {
        let walked =
            shape::error_codes(api, version, response, &mut |code| self.count(Some(api), code));
        debug_assert_eq!(walked, Ok(()), "a response of {api:?} {version} is malformed");
    }

    /// Counts the codes in a Fetch response, which is not encoded in one piece.
    pub(crate) fn count_fetch<R>(&self, api: Key, response: &FetchResponse<R>) {
        self.count(Some(api), response.error_code);
        for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
            self.count(Some(api), partition.data.error_code);
        }
    }

    /// Counts a request that cannot be decoded, although its client may only see the connection close.
    pub(crate) fn count_undecodable(&self, error: &DecodeError) {
        let (api, code) = match *error {
            DecodeError::Short(_) => (None, ResponseError::InvalidRequest),
            DecodeError::UnknownApi { key } => {
                (Key::from_code(key), ResponseError::UnsupportedVersion)
            }
            DecodeError::UnsupportedVersion { key, .. } => {
                (Some(key.into()), ResponseError::UnsupportedVersion)
            }
            DecodeError::Shape { key, .. } | DecodeError::Codec { key, .. } => {
                (Key::from_code(key), ResponseError::InvalidRequest)
            }
        };
        self.count(api, code.code());
    }

    /// Adds the counters to the metrics of `registry`.
    pub(crate) fn register(self: &Arc<Self>, registry: &Registry) {
        let counts = Arc::clone(self);
        registry.on_render(Box::new(move |render| counts.render(render)));
    }

    fn render(&self, render: &mut Render) {
        for (key, counts) in (0..).zip(&self.0) {
            let Some(counts) = counts.get() else { continue };
            let api =
                Key::from_code(key).map_or_else(|| "unknown".to_owned(), |it| format!("{it:?}"));
            let counts = (0..).zip(counts.iter().map(|count| count.load(Relaxed)));
            for (code, count) in counts.filter(|(_, count)| *count > 0) {
                render.counter(
                    "ottla_request_errors_total",
                    "Error codes in responses, including those of single topics and partitions.",
                    &[("api", &api), ("error", &error_name(code))],
                    count as f64,
                );
            }
        }
    }
}

/// The name that Kafka gives to the error at an index, such as `NOT_LEADER_OR_FOLLOWER`.
fn error_name(index: i16) -> String {
    let error = ResponseError::try_from_code(index).unwrap_or(ResponseError::UnknownServerError);
    if error == CONTROLLER_ID_NOT_REGISTERED {
        return "CONTROLLER_ID_NOT_REGISTERED".to_owned();
    }
    if let ResponseError::Unknown(code) = error {
        return code.to_string();
    }
    let mut name = String::new();
    for letter in error.to_string().chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{
        ApiKey, MetadataResponse, ResponseKind,
        metadata_response::{MetadataResponsePartition, MetadataResponseTopic},
    };
    use ottla_core::protocol::api::encode_response;

    use super::*;
    use crate::pipeline::reply::without_length;

    fn rendered(counts: &Arc<ErrorCounts>) -> Vec<String> {
        let registry = Registry::new();
        counts.register(&registry);
        let text = registry.render();
        let series = text.lines().filter_map(|it| it.strip_prefix("ottla_request_errors_total"));
        series.map(str::to_owned).collect()
    }

    #[test]
    fn errors_have_the_names_that_kafka_gives_them() {
        let counts = Arc::new(ErrorCounts::default());
        for code in [0, -1, 56, 136, 200] {
            counts.count(Some(ApiKey::Produce.into()), code);
        }
        counts.count_undecodable(&DecodeError::UnknownApi { key: 9_999 });
        let expected = [
            r#"{api="Produce",error="UNKNOWN_SERVER_ERROR"} 1"#,
            r#"{api="Produce",error="KAFKA_STORAGE_ERROR"} 1"#,
            r#"{api="Produce",error="CONTROLLER_ID_NOT_REGISTERED"} 1"#,
            r#"{api="Produce",error="200"} 1"#,
            r#"{api="unknown",error="UNSUPPORTED_VERSION"} 1"#,
        ];
        assert_eq!(rendered(&counts), expected);
    }

    #[test]
    fn a_response_beyond_the_limits_for_requests_is_counted_without_allocating() {
        let large = MetadataResponsePartition::default()
            .with_replica_nodes(vec![1.into(); shape::MAX_ELEMENTS]);
        let failed = MetadataResponsePartition::default().with_error_code(5);
        let topic =
            MetadataResponseTopic::default().with_partitions(vec![large, failed.clone(), failed]);
        let response = ResponseKind::from(MetadataResponse::default().with_topics(vec![topic]));
        let bytes = without_length(encode_response(ApiKey::Metadata, 12, 0, &response).unwrap());

        let counts = Arc::new(ErrorCounts::default());
        let count = || counts.count_response(ApiKey::Metadata.into(), 12, &bytes);
        count();
        assert_eq!(allocation_counter::measure(count).count_total, 0);
        assert_eq!(rendered(&counts), [r#"{api="Metadata",error="LEADER_NOT_AVAILABLE"} 4"#]);
    }
}
