//! Reports what the copied ACLs of groups and roles do in this cluster.
//!
//! The link copies ACLs, but no memberships. A role's DENY therefore misses each member that the role
//! has only at the source, and its ALLOW reaches each member that it has only here.

use std::collections::BTreeSet;

use ottla_client::{Client, ClientError};
use ottla_core::security::acl::{Acl, AclFilter, GROUP, Permission, ROLE, ResourceType};

use super::{
    acls,
    problems::{printable, problem, some_of},
    round::{Findings, Impact, Round},
};
use crate::source;

/// Logs new copies. They apply here even if the source, such as Kafka, only stores them.
pub(super) fn log_copied(link: &str, copied: &[Acl]) {
    let principals = copied.iter().map(|acl| &acl.principal);
    let principals = principals.filter(|it| matches!(it.kind(), GROUP | ROLE));
    let principals = Vec::from_iter(BTreeSet::from_iter(principals.map(ToString::to_string)));
    if !principals.is_empty() {
        tracing::warn!(
            link,
            principals = some_of(&principals),
            "copied ACLs of groups or roles, which apply here even if they have no effect at the \
             source; review them with 'ottla acl list'"
        );
    }
}

/// Reports each role whose copied ACLs allow more here than at the source.
pub(super) async fn check_members(
    round: &Round<'_>,
    findings: &mut Findings,
) -> Result<(), String> {
    let copied = acls::owned(&round.links(), round.task.link.id);
    let of_roles = copied.iter().filter(|acl| acl.principal.kind() == ROLE);
    let roles = BTreeSet::from_iter(of_roles.map(|acl| (acl.principal.name(), acl.permission)));
    if roles.is_empty() {
        return Ok(());
    }
    let at_source = memberships(&round.source).await.map_err(|error| {
        format!("cannot list the members of the source's roles: {}", source::explain(&error))
    })?;
    let Some(at_source) = at_source else { return Ok(()) };
    let here = memberships(&round.local)
        .await
        .map_err(|error| format!("cannot list the members of this cluster's roles: {error}"))?
        .unwrap_or_default();
    for (role, permission) in roles {
        let is_deny = permission == Permission::Deny;
        let others =
            if is_deny { at_source.difference(&here) } else { here.difference(&at_source) };
        let others = others.filter(|rule| *rule.resource_name == *role);
        let others = Vec::from_iter(others.map(|rule| rule.principal.to_string()));
        let members = some_of(&others);
        let message = match is_deny {
            _ if others.is_empty() => continue,
            true => format!(
                "its copied DENY does not apply to {members}, because the link copies no members; \
                 add them with 'ottla role add', after 'ottla role enable' if roles are not enabled"
            ),
            false => format!(
                "its copied ALLOW also applies to {members}, because the link removes no members; \
                 remove them with 'ottla role remove', or add them at the source"
            ),
        };
        findings.report(problem(&format!("role {}", printable(role)), message), Impact::Warns);
    }
    Ok(())
}

/// The memberships, or `None` if none can apply, as in Kafka and in releases up to 0.4.0.
async fn memberships(client: &Client) -> Result<Option<BTreeSet<Acl>>, ClientError> {
    if !client.has_roles().await? {
        return Ok(None);
    }
    let rules = client.describe_acls(AclFilter::of_type(ResourceType::Role)).await?;
    Ok(Some(BTreeSet::from_iter(rules)))
}
