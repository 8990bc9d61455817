//! `role`: the members of roles, and the switch that makes the ACLs of groups and roles apply.
//!
//! A role has no record of its own. It exists while it has a member or an ACL.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use clap::{Args, Subcommand};
use ottla_client::{Client, Lane, Target, retrying};
use ottla_core::{
    protocol::{
        messages::{ApiKey, UpdateFeaturesRequest, update_features_request::FeatureUpdateKey},
        tags::ROLES_REVIEWED,
    },
    security::{
        Principal,
        acl::{Acl, AclFilter, GROUP, ROLE, ROLES_VERSION, ResourceType, USER},
    },
};
use serde::Serialize;

use super::acl::{self, DELETE_BATCH, ROLES_DISABLED, doubtful, principal};
use crate::common::{
    failure::Failure,
    output::{Out, cells, printable, warn},
    requests::{check, text},
};

#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Add members to a role; 'ottla acl add Role:NAME' gives it rights
    Add(Members),
    /// List roles with their members and the number of their ACLs
    List {
        /// Only this role
        role: Option<String>,
        /// Only the roles that list this member; a bare name means User:NAME
        #[arg(long, value_name = "PRINCIPAL", value_parser = principal)]
        member: Option<Principal>,
    },
    /// Remove members from a role, which also affects their open connections
    Remove(Members),
    /// Make the ACLs of groups and roles apply in an upgraded cluster; lists them without --execute
    Enable {
        /// Enable groups and roles
        #[arg(long)]
        execute: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Members {
    /// Role name, without the prefix Role:
    role: String,
    /// Members, such as User:alice or Group:sales; a bare name means User:NAME
    #[arg(required = true, value_name = "MEMBER", value_parser = principal)]
    members: Vec<Principal>,
}

impl Members {
    fn rules(&self) -> Result<Vec<Acl>, Failure> {
        let members = BTreeSet::from_iter(&self.members).into_iter();
        let rules = members.map(|member| Acl::membership(&self.role, member.clone()));
        rules.map(|rule| rule.check().map(|()| rule).map_err(Failure::usage)).collect()
    }
}

#[derive(Default, Serialize)]
struct Role<'a> {
    role: &'a str,
    members: Vec<&'a str>,
    acls: usize,
}

pub(crate) async fn run(
    command: RoleCommand,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    match command {
        RoleCommand::Add(members) => {
            let rules = members.rules()?;
            rules.iter().try_for_each(Acl::check_names).map_err(|error| doubtful(&error))?;
            if !client.has_roles().await? {
                warn(ROLES_DISABLED);
            }
            client.create_acls(&rules).await?;
            warn_of_members(&members.members, client).await;
            report(&rules, "added", out)
        }
        RoleCommand::List { role, member } => list(role, member, client, out).await,
        RoleCommand::Remove(members) => {
            let (rules, role) = (members.rules()?, &members.role);
            let filter =
                AclFilter { resource_name: Some(role), ..AclFilter::of_type(ResourceType::Role) };
            let current = BTreeSet::from_iter(client.describe_acls(filter).await?);
            if let Some(Acl { principal, .. }) = rules.iter().find(|rule| !current.contains(rule)) {
                return Err(Failure::usage(printable(&format!(
                    "{principal} is not a member of the role {role}, so nothing was removed; see \
                     'ottla role list'"
                ))));
            }
            for batch in rules.chunks(DELETE_BATCH) {
                client.delete_acls(batch).await?;
            }
            report(&rules, "removed", out)
        }
        RoleCommand::Enable { execute } => enable(execute, client, out).await,
    }
}

/// Warns of users that have the name of a group. A group's ID without its prefix is a valid user name.
async fn warn_of_members(members: &[Principal], client: &Client) {
    // The members are stored, so a failure costs only this hint.
    let rules = client.describe_acls(AclFilter::default()).await.unwrap_or_default();
    let groups = rules.iter().map(|rule| &rule.principal).filter(|it| it.kind() == GROUP);
    let groups = BTreeSet::from_iter(groups.map(Principal::name));
    for member in members {
        if member.kind() == USER && member.name() != "*" && groups.contains(member.name()) {
            warn(&format!("{member} is a user; write Group:NAME for that group"));
        }
    }
}

fn report(memberships: &[Acl], result: &str, out: &mut Out) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Row<'a> {
        role: &'a str,
        member: &'a str,
        result: &'a str,
    }
    let rows = memberships.iter();
    let rows =
        rows.map(|it| Row { role: &it.resource_name, member: it.principal.as_str(), result });
    let columns = ["role", "member", "result"];
    out.rows(&Vec::from_iter(rows), &columns, |row| cells([row.role, row.member, row.result]))
}

async fn list(
    name: Option<String>,
    member: Option<Principal>,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let rules = BTreeSet::from_iter(client.describe_acls(AclFilter::default()).await?);
    let mut roles = BTreeMap::<&str, Role<'_>>::new();
    for rule in &rules {
        if rule.resource_type == ResourceType::Role {
            roles.entry(&rule.resource_name).or_default().members.push(rule.principal.as_str());
        } else if rule.principal.kind() == ROLE {
            roles.entry(rule.principal.name()).or_default().acls += 1;
        }
    }
    let mut rows = Vec::from_iter(roles.into_iter().map(|(role, row)| Role { role, ..row }));
    rows.retain(|row| {
        name.as_ref().is_none_or(|name| name == row.role)
            && member.as_ref().is_none_or(|member| row.members.contains(&member.as_str()))
    });
    if !client.has_roles().await? {
        warn(ROLES_DISABLED);
    }
    out.rows(&rows, &["role", "acls", "members"], |row| {
        cells([row.role, &row.acls.to_string(), &row.members.join(", ")])
    })
}

async fn enable(execute: bool, client: &Client, out: &mut Out) -> Result<(), Failure> {
    if client.has_roles().await? {
        out.note("Groups and roles are already enabled.")?;
        return if out.is_json() { acl::print(&[], out) } else { Ok(()) };
    }
    let mut rules = client.describe_acls(AclFilter::default()).await?;
    rules.retain(|rule| rule.is_shared() || rule.resource_type == ResourceType::Role);
    rules.sort_by(|one, other| (&one.principal, one).cmp(&(&other.principal, other)));
    out.note(&format!("{} stored ACL(s) and membership(s) start to apply:", rules.len()))?;
    acl::print(&rules, out)?;

    let update = FeatureUpdateKey::default().with_feature(text(ROLES_VERSION));
    let request = UpdateFeaturesRequest::default()
        .with_timeout_ms(
            i32::try_from(client.config().request_timeout.as_millis()).unwrap_or(i32::MAX),
        )
        .with_validate_only(!execute)
        .with_feature_updates(vec![update.with_max_version_level(1)])
        .with_unknown_tagged_field(ROLES_REVIEWED, Bytes::new());
    retrying!(client, client.deadline(), async {
        let response = client.call(Target::Controller, Lane::GENERAL, &request).await?;
        let message = response.error_message.as_deref();
        check(ApiKey::UpdateFeatures, ROLES_VERSION, response.error_code, message)
    })?;
    out.note(if execute {
        "Groups and roles are enabled."
    } else {
        "Nothing was changed. Remove the ACLs that should not apply, then repeat with --execute."
    })
}
