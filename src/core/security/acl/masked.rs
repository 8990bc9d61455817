//! The right to browse a topic in the console, with only its listed fields.
//!
//! Invariants:
//! - The right applies only to a caller that the console has marked
//!   ([`is_masked`](super::CallerIdentity::is_masked)). No login yields the mark, and
//!   the console masks every record that it reads with it.
//! - Only an ACL grants the right, never `allow.everyone.if.no.acl.found`.
//! - A DENY of anything that the right stands in for wins.

use super::{Access, Decision, Operation, Resource, ResourceType};

/// What the right stands in for on its topic.
const OPERATIONS: [Operation; 3] =
    [Operation::Read, Operation::Describe, Operation::DescribeConfigs];

impl<'a> Resource<'a> {
    /// The topic whose masked right can stand in for `operation` on this resource. Decoding needs the
    /// schemas of the topic's own subjects.
    #[must_use]
    pub fn masked_topic_for(self, operation: Operation) -> Option<&'a str> {
        match self.kind {
            ResourceType::Topic if OPERATIONS.contains(&operation) => Some(self.name),
            ResourceType::Subject if operation == Operation::Read => {
                ["-key", "-value"].into_iter().find_map(|part| self.name.strip_suffix(part))
            }
            _ => None,
        }
    }
}

impl Decision<'_> {
    /// Whether a DENY decided.
    #[must_use]
    pub fn is_denied_by_acl(&self) -> bool {
        matches!(self, Self::Acl { .. }) && !self.is_allowed()
    }
}

impl<'r> Access<'_, 'r> {
    /// Decides whether the caller may browse `topic` masked. The topic must not belong to a service.
    pub fn decide_masked(&mut self, topic: &str) -> Decision<'r> {
        let mut of_topic = OPERATIONS.into_iter().map(|it| self.decide(it, Resource::topic(topic)));
        if let Some(denial) = of_topic.find(Decision::is_denied_by_acl) {
            return denial;
        }
        match self
            .decide(Operation::Read, Resource { kind: ResourceType::MaskedTopic, name: topic })
        {
            Decision::Unprotected => Decision::NoAcl,
            decision => decision,
        }
    }
}
