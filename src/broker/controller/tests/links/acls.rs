//! A link deletes only the ACLs that it created.

use kafka_protocol::messages::{DeleteAclsRequest, delete_acls_request::DeleteAclsFilter};
use ottla_core::security::acl::{Acl, Permission, WireAcl};
use ottla_metadata::{Record, records::AccessControlEntryRecord};

use super::*;

/// Allows alice to read a topic.
fn acl(resource_name: &str) -> Acl {
    let (principal, host) = ("User:alice", "*");
    let (resource_type, pattern_type, operation, permission) = (2, 3, 3, 3);
    let wire = WireAcl {
        resource_type,
        pattern_type,
        resource_name,
        principal,
        host,
        operation,
        permission,
    };
    wire.try_into().unwrap()
}

fn set(link: LinkId, add: &[&str], remove: &[&str]) -> Change {
    let acls = |names: &[&str]| names.iter().copied().map(acl).collect();
    Change::SetAcls { link, add: acls(add), remove: acls(remove) }
}

/// The names in all ACLs, and in those that links own.
fn names(world: &World) -> (String, String) {
    let all = world.image.acls().iter().map(|acl| &*acl.resource_name);
    let owned = world.image.links().acls.iter().map(|(_, acl)| &*acl.resource_name);
    (all.collect(), owned.collect())
}

#[test]
fn ownership_starts_with_the_creation_and_ends_with_any_deletion() {
    let mut world = World::with_brokers(1);
    let (link, other) = (world.create_link("dr"), world.create_link("other"));
    let create_local = |world: &mut World, name| {
        world.apply(&[Batch::new(vec![AccessControlEntryRecord::new(&acl(name), false).into()])]);
    };
    create_local(&mut world, "a");
    world.change(set(link, &["a", "b", "b", "c", "d"], &[]));
    world.change(set(other, &["d", "e"], &["b"]));
    assert_eq!(names(&world), ("abcde".into(), "bcde".into()));
    world.assert_no_op(set(link, &["b"], &["a", "b", "e"]));

    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(2)
        .with_resource_name_filter(Some(text("b")))
        .with_pattern_type_filter(1)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(1)
        .with_permission_type(1);
    world.submit(Request::DeleteAcls(DeleteAclsRequest::default().with_filters(vec![filter])));
    create_local(&mut world, "b");
    world.change(set(link, &[], &["b", "c"]));
    assert_eq!(names(&world), ("abde".into(), "de".into()));

    world.change(Change::DeleteLink { link });
    assert_eq!(names(&world), ("abde".into(), "e".into()));
}

#[test]
fn a_large_change_takes_several_entries_and_restricts_first() {
    let mut world = World::with_brokers(1);
    let link = world.create_link("dr");
    let deny = |name| Acl { permission: Permission::Deny, ..acl(name) };
    let old = vec![deny("old"), acl("old")];
    world.change(Change::SetAcls { link, add: old.clone(), remove: Vec::new() });
    let allowed = (0..2_200).map(|number| acl(&format!("{number:0240}")));
    let add = allowed.chain([deny("new")]).collect();
    let (batches, result) = world.decide_link(Change::SetAcls { link, add, remove: old });
    assert_eq!((batches.len(), result), (2, Ok(())));
    world.apply(&batches);
    assert_eq!(world.image.links().acls.len(), 2_201);

    let records = batches.iter().flat_map(|batch| &batch.records);
    let step = |record: &Record| match record {
        Record::AccessControlEntry(entry) => Some((entry.acl().unwrap().permission, entry.removed)),
        _ => None,
    };
    let mut steps: Vec<_> = records.filter_map(step).collect();
    steps.dedup();
    let (allow, deny) = (Permission::Allow, Permission::Deny);
    assert_eq!(steps, [(deny, false), (allow, true), (allow, false), (deny, true)]);
}
