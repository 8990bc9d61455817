//! The topics that a connection was recently allowed to write or read.
//!
//! A producer or consumer repeats the same decision with every request. Among many ACLs, its map
//! lookups miss the CPU caches and take several percent of a small request.
//!
//! Invariant: a grant holds only for the image that gave it, so a revoked ACL applies immediately.

use ottla_core::security::{Operation, Resource, ResourceType};
use parking_lot::Mutex;

const GRANTS_MAX: usize = 32;
/// The longest valid topic name.
const NAME_MAX_BYTES: usize = 249;

/// The grants of one principal at one address.
#[derive(Debug, Default)]
pub(crate) struct Grants(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    applied_index: u64,
    grants: Vec<(Operation, Box<str>)>,
}

impl Grants {
    /// Whether the operation is allowed in the image at `applied_index`. Calls `decide` unless that
    /// is known. Denials are not remembered.
    pub(crate) fn allows(
        &self,
        applied_index: u64,
        operation: Operation,
        resource: Resource<'_>,
        decide: impl FnOnce() -> bool,
    ) -> bool {
        let is_repeated = resource.kind == ResourceType::Topic
            && matches!(operation, Operation::Write | Operation::Read)
            && resource.name.len() <= NAME_MAX_BYTES;
        if !is_repeated {
            return decide();
        }
        let mut known = self.0.lock();
        if known.applied_index != applied_index {
            known.applied_index = applied_index;
            known.grants.clear();
        }
        if known.grants.iter().any(|(one, name)| *one == operation && **name == *resource.name) {
            return true;
        }
        let is_allowed = decide();
        if is_allowed && known.grants.len() < GRANTS_MAX {
            known.grants.push((operation, resource.name.into()));
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_covers_one_operation_on_one_topic_in_one_image() {
        let (grants, orders) = (Grants::default(), Resource::topic("orders"));
        assert!(!grants.allows(1, Operation::Write, orders, || false));
        assert!(grants.allows(1, Operation::Write, orders, || true));
        assert!(grants.allows(1, Operation::Write, orders, || panic!("decided again")));
        assert!(!grants.allows(1, Operation::Read, orders, || false));
        assert!(!grants.allows(1, Operation::Write, Resource::topic("order"), || false));
        let group = Resource { kind: ResourceType::Group, ..orders };
        assert!(!grants.allows(1, Operation::Write, group, || false));
        assert!(!grants.allows(2, Operation::Write, orders, || false));
    }
}
