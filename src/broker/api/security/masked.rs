//! What the masked right allows on a connection of the console.

use kafka_protocol::messages::ApiKey;
use ottla_access::audit::{Entry, Kind, Outcome, resource_name, via_item};
use ottla_core::{
    protocol::Key,
    security::{Operation, Resource, ResourceType},
};

use crate::pipeline::request::RequestContext;

/// The right is per API, because the Read that Fetch needs would also allow ShareFetch and
/// OffsetCommit. The handler of DescribeConfigs further limits it to the list of visible fields.
fn is_browsing(key: Key, operation: Operation, resource: Resource<'_>) -> bool {
    let needed = match key {
        Key::Codec(ApiKey::Metadata | ApiKey::ListOffsets) => Operation::Describe,
        Key::Codec(ApiKey::DescribeConfigs) => Operation::DescribeConfigs,
        Key::Codec(ApiKey::Fetch) => Operation::Read,
        _ => return false,
    };
    operation == needed && resource.kind == ResourceType::Topic
}

impl RequestContext {
    /// Whether the masked right stands in for `operation` in this request.
    pub(crate) fn may_masked(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.masked_grant(operation, resource).is_some()
    }

    /// Like [`Self::may_masked`], and records a fetch.
    pub(crate) fn authorize_masked(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Some(detail) = self.masked_grant(operation, resource) else { return false };
        if operation == Operation::Read {
            self.record(Entry {
                resource: resource_name(resource.kind.name(), resource.name),
                detail,
                ..Entry::new(Kind::Masked, Outcome::Success, format!("{:?}", self.key))
            });
        }
        true
    }

    /// If the caller has the right, the audit detail that names its group or role.
    fn masked_grant(&self, operation: Operation, resource: Resource<'_>) -> Option<String> {
        if !self.caller.is_masked || !is_browsing(self.key, operation, resource) {
            return None;
        }
        let image = self.image();
        let grant =
            self.with_access(&image, |it| image.masked_grant(it, operation, resource))??;
        Some(via_item(&grant).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_right_serves_only_the_requests_that_browsing_needs() {
        let keys = (0..200).filter_map(Key::from_code);
        let pairs = keys.flat_map(|key| Operation::VARIANTS.iter().map(move |it| (key, *it)));
        let served = pairs.filter(|(key, it)| is_browsing(*key, *it, Resource::topic("t")));
        let served: Vec<_> = served.map(|(key, it)| format!("{key:?} {it}")).collect();
        let expected =
            "Fetch READ, ListOffsets DESCRIBE, Metadata DESCRIBE, DescribeConfigs DESCRIBE_CONFIGS";
        assert_eq!(served.join(", "), expected);
        assert!(!is_browsing(Key::Codec(ApiKey::Fetch), Operation::Read, Resource::group("t")));
    }
}
