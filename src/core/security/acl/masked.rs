//! The right to browse a topic in the console, with only its listed fields.
//!
//! Invariants:
//! - The right applies only to a caller that the console has marked as [`Masked`]. No login yields
//!   the mark, and the console masks every record that it reads with it.
//! - Only an ACL grants the right, never `allow.everyone.if.no.acl.found`.
//! - A DENY of anything that the right stands in for wins.

use super::{Access, Decision, Operation, Principal, Resource, ResourceType};

/// What the right stands in for on its topic.
const OPERATIONS: [Operation; 3] =
    [Operation::Read, Operation::Describe, Operation::DescribeConfigs];

/// The mark of a caller for whom the console masks records. Like groups, it travels in the principal
/// and is no part of its identity.
#[derive(Debug)]
pub struct Masked;

impl Masked {
    #[must_use]
    pub const fn is(principal: &Principal) -> bool {
        principal.2
    }

    /// Returns `principal` with or without the mark.
    #[must_use]
    pub const fn set(mut principal: Principal, is_masked: bool) -> Principal {
        principal.2 = is_masked;
        principal
    }

    /// The topic whose masked right can stand in for `operation` on `resource`. Decoding needs the
    /// schemas of the topic's own subjects.
    #[must_use]
    pub fn topic_of(operation: Operation, resource: Resource<'_>) -> Option<&str> {
        match resource.kind {
            ResourceType::Topic if OPERATIONS.contains(&operation) => Some(resource.name),
            ResourceType::Subject if operation == Operation::Read => {
                ["-key", "-value"].into_iter().find_map(|part| resource.name.strip_suffix(part))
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
