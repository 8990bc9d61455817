//! Creates and deletes the ACLs that a link copies.

use std::collections::BTreeSet;

use ottla_core::{
    link::Link,
    security::acl::{Acl, Permission, ResourceType},
};
use ottla_limits::budget::{Exceeded, Kind};
use ottla_metadata::{
    Record,
    records::{AccessControlEntryRecord, LinkAclRecord},
};

use super::violation;
use crate::{Refusal, draft::Draft};

/// An ACL in both lists stays. A large change takes several entries, so restrictions come first:
/// no prefix of the entries allows an operation that both the old and the new ACLs deny.
pub(super) fn set(
    draft: &mut Draft,
    link: &Link,
    add: &[Acl],
    remove: &[Acl],
) -> Result<(), Refusal> {
    // Release 0.5.0 cannot apply a link's record with these types.
    let unsupported = [ResourceType::Role, ResourceType::MaskedTopic];
    if let Some(acl) = add.iter().find(|acl| unsupported.contains(&acl.resource_type)) {
        return Err(violation(format!("a link cannot copy the ACL: {acl}")));
    }
    let kept: BTreeSet<&Acl> = add.iter().collect();
    let order = [(Permission::Deny, Permission::Allow), (Permission::Allow, Permission::Deny)];
    for (added, removed) in order {
        for acl in add.iter().filter(|acl| acl.permission == added) {
            if !draft.image().acls().contains(acl) {
                let creation = AccessControlEntryRecord::new(acl, false);
                write(draft, link, vec![creation.into(), LinkAclRecord::new(link.id, acl).into()])?;
            }
        }
        for acl in remove.iter().filter(|acl| acl.permission == removed && !kept.contains(acl)) {
            if draft.image().links().acls.contains(&(link.id, acl.clone())) {
                write(draft, link, vec![AccessControlEntryRecord::new(acl, true).into()])?;
            }
        }
    }
    Ok(())
}

fn write(draft: &mut Draft, link: &Link, records: Vec<Record>) -> Result<(), Refusal> {
    draft.add(records).map_err(|refusal| {
        if refusal == Exceeded(Kind::Metadata).into() {
            return refusal;
        }
        violation(format!(
            "link '{}' changes too many ACLs for one request; the next sync continues",
            link.spec.name
        ))
    })
}
