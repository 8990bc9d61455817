//! `kafka-acls`.

use std::{collections::BTreeSet, io};

use clap::Args;
use ottla_client::Client;
use ottla_core::security::{
    CLUSTER_NAME, Operation, Principal, ResourceType,
    acl::{Acl, AclFilter, PatternFilter, PatternType, Permission, WireAcl},
};

use super::{Script, connection::Connection, text};
use crate::{
    common::{
        failure::Failure,
        output::{Out, printable, warn},
    },
    security::acl::{DELETE_BATCH, check_applies, consumer_operations, producer_operations},
};

const LITERAL: PatternFilter = PatternFilter::Exactly(PatternType::Literal);
const PREFIXED: PatternFilter = PatternFilter::Exactly(PatternType::Prefixed);
const ENTRY_OPTIONS: &str =
    "allow_principal deny_principal allow_host deny_host operation producer consumer idempotent";

#[derive(Debug, Args)]
pub(super) struct Acls {
    #[command(flatten)]
    connection: Connection,
    /// Add ACLs
    #[arg(long)]
    add: bool,
    /// Remove ACLs; without a principal, all those of the resources
    #[arg(long)]
    remove: bool,
    /// List ACLs
    #[arg(long)]
    list: bool,
    /// Topic, or * for all (repeatable, like the other resources, principals and hosts)
    #[arg(long)]
    topic: Vec<String>,
    /// Group
    #[arg(long)]
    group: Vec<String>,
    /// The cluster
    #[arg(long)]
    cluster: bool,
    /// Transactional id
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// Delegation token
    #[arg(long, value_name = "ID")]
    delegation_token: Vec<String>,
    /// Owner of delegation tokens
    #[arg(long, value_name = "PRINCIPAL")]
    user_principal: Vec<String>,
    /// literal or prefixed; except with --add, also any or match
    #[arg(long, value_name = "TYPE", default_value = "literal", value_parser = pattern)]
    resource_pattern_type: PatternFilter,
    /// Principal to allow, such as User:alice
    #[arg(long, value_name = "PRINCIPAL", value_parser = principal)]
    allow_principal: Vec<Principal>,
    /// Principal to deny
    #[arg(long, value_name = "PRINCIPAL", value_parser = principal)]
    deny_principal: Vec<Principal>,
    /// Address of the allowed principals (default: *)
    #[arg(long, value_name = "ADDRESS", requires = "allow_principal")]
    allow_host: Vec<String>,
    /// Address of the denied principals (default: *)
    #[arg(long, value_name = "ADDRESS", requires = "deny_principal")]
    deny_host: Vec<String>,
    /// Operation, such as Read or DescribeConfigs (repeatable; default: All)
    #[arg(long, value_parser = operation)]
    operation: Vec<Operation>,
    /// The operations of a producer
    #[arg(long, requires = "topic")]
    #[arg(conflicts_with_all = ["operation", "deny_principal", "deny_host"])]
    producer: bool,
    /// The operations of a consumer
    #[arg(long, requires_all = ["topic", "group"])]
    #[arg(conflicts_with_all = ["operation", "deny_principal", "deny_host"])]
    consumer: bool,
    /// With --producer, also IdempotentWrite on the cluster
    #[arg(long, requires = "producer", conflicts_with_all = ["operation", "deny_principal"])]
    idempotent: bool,
    /// List only the ACLs of this principal
    #[arg(long, value_parser = principal)]
    principal: Vec<Principal>,
    /// Remove without a prompt
    #[arg(long)]
    force: bool,
}

fn pattern(text: &str) -> Result<PatternFilter, &'static str> {
    match text.to_lowercase().as_str() {
        "literal" => Ok(LITERAL),
        "prefixed" => Ok(PREFIXED),
        "any" => Ok(PatternFilter::Any),
        "match" => Ok(PatternFilter::Match),
        _ => Err("expected literal, prefixed, any or match"),
    }
}

fn principal(text: &str) -> Result<Principal, &'static str> {
    text.trim().parse().map_err(|_| "expected TYPE:NAME, such as User:alice")
}

fn operation(text: &str) -> Result<Operation, &'static str> {
    let name = text.trim().to_uppercase().replace(['_', '-'], "");
    let found = Operation::VARIANTS.iter().find(|known| known.name().replace('_', "") == name);
    found.copied().ok_or("expected one operation, such as Read or DescribeConfigs")
}

impl Script for Acls {
    const ACTIONS: &'static [(&'static str, &'static str)] =
        &[("add", ENTRY_OPTIONS), ("remove", ENTRY_OPTIONS), ("list", "principal")];

    async fn run(self, out: &mut Out) -> Result<(), Failure> {
        let result = if self.list { self.print(out).await } else { self.change(out).await };
        if let Err(failure @ Failure::Client(_)) = &result {
            let cause = text::exception(failure).unwrap_or_else(|| text::message(failure));
            out.note(&format!("Error while executing ACL command: {cause}"))?;
        }
        result
    }
}

/// The resources that one option selects.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Selection<'a> {
    kind: ResourceType,
    name: &'a str,
    pattern: PatternFilter,
}

impl<'a> Selection<'a> {
    fn of(acl: &'a Acl) -> Self {
        let pattern = PatternFilter::Exactly(acl.pattern_type);
        Self { kind: acl.resource_type, name: &acl.resource_name, pattern }
    }

    fn filter(self) -> AclFilter<'a> {
        let (resource_type, resource_name) = (Some(self.kind), Some(self.name));
        AclFilter { resource_type, resource_name, pattern: self.pattern, ..AclFilter::default() }
    }

    fn text(self) -> String {
        let pattern = match self.pattern {
            PatternFilter::Any => "ANY",
            PatternFilter::Match => "MATCH",
            PatternFilter::Exactly(pattern) => pattern.name(),
        };
        let (kind, name) = (self.kind.name(), printable(self.name));
        format!("ResourcePattern(resourceType={kind}, name={name}, patternType={pattern})")
    }
}

impl Acls {
    fn selections(&self) -> Vec<Selection<'_>> {
        let pattern = self.resource_pattern_type;
        let mut all = Vec::new();
        for (kind, names) in [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
            (ResourceType::DelegationToken, &self.delegation_token),
            (ResourceType::User, &self.user_principal),
        ] {
            all.extend(names.iter().map(|name| Selection { kind, name: name.trim(), pattern }));
        }
        // The same command must not grant or remove more than it does in Kafka.
        if self.idempotent || (self.cluster && pattern == LITERAL) {
            all.push(Selection {
                kind: ResourceType::Cluster,
                name: CLUSTER_NAME,
                pattern: LITERAL,
            });
        } else if self.cluster {
            warn("--cluster has no effect unless --resource-pattern-type is literal");
        }
        all
    }

    fn operations(&self, kind: ResourceType) -> Vec<Operation> {
        let mut operations = self.operation.clone();
        if self.producer {
            operations.extend(producer_operations(kind));
        }
        if self.consumer {
            operations.extend(consumer_operations(kind));
        }
        if self.idempotent && kind == ResourceType::Cluster {
            operations.push(Operation::IdempotentWrite);
        }
        if !self.names_operations() {
            operations.push(Operation::All);
        }
        operations
    }

    const fn names_operations(&self) -> bool {
        self.producer || self.consumer || !self.operation.is_empty()
    }

    /// One ACL for each combination of operation, principal and host.
    fn acls(&self, selection: Selection<'_>) -> Result<Vec<Acl>, Failure> {
        let pattern = match selection.pattern {
            PatternFilter::Exactly(pattern) => pattern,
            // A removal compares only the entries.
            _ if self.remove => PatternType::Literal,
            _ => return Err(Failure::usage("--add requires a literal or prefixed pattern type")),
        };
        let mut grantees = Vec::new();
        for (permission, principals, hosts) in [
            (Permission::Allow, &self.allow_principal, &self.allow_host),
            (Permission::Deny, &self.deny_principal, &self.deny_host),
        ] {
            for host in hosts.iter().map(|host| host.trim()).chain(hosts.is_empty().then_some("*"))
            {
                grantees.extend(principals.iter().map(|it| (permission, it.as_str(), host)));
            }
        }
        let mut acls = BTreeSet::new();
        for operation in self.operations(selection.kind) {
            check_applies(operation, selection.kind)?;
            for &(permission, principal, host) in &grantees {
                let acl = Acl::try_from(WireAcl {
                    resource_type: selection.kind.code(),
                    pattern_type: pattern.code(),
                    resource_name: selection.name,
                    principal,
                    host,
                    operation: operation.code(),
                    permission: permission.code(),
                });
                acls.insert(acl.map_err(|error| Failure::usage(error.to_string()))?);
            }
        }
        Ok(acls.into_iter().collect())
    }

    async fn change(&self, out: &mut Out) -> Result<(), Failure> {
        let has_principals = !self.allow_principal.is_empty() || !self.deny_principal.is_empty();
        // Differs from Kafka, whose --remove then drops the operations and removes every ACL.
        if !has_principals && (self.add || self.names_operations()) {
            return Err(Failure::usage("pass --allow-principal or --deny-principal"));
        }
        let mut changes = Vec::new();
        for selection in self.selections() {
            let acls = self.acls(selection)?;
            if has_principals && acls.is_empty() {
                warn(&format!("no operation of this role applies to {}", selection.text()));
            } else {
                changes.push((selection, acls));
            }
        }
        if changes.is_empty() {
            return Err(Failure::usage("name a resource, such as --topic, --group or --cluster"));
        }
        let client = &self.connection.open().await?;
        for (selection, acls) in changes {
            if self.add {
                add(selection, acls, client, out).await?;
            } else if self.force || confirm(selection, &acls, out)? {
                let mut found = client.describe_acls(selection.filter()).await?;
                found.retain(|acl| !has_principals || acls.iter().any(|it| same_entry(it, acl)));
                for batch in found.chunks(DELETE_BATCH) {
                    client.delete_acls(batch).await?;
                }
            }
        }
        Ok(())
    }

    async fn print(&self, out: &mut Out) -> Result<(), Failure> {
        let mut filters: Vec<_> = self.selections().into_iter().map(Selection::filter).collect();
        if filters.is_empty() {
            if self.resource_pattern_type != LITERAL {
                warn("--resource-pattern-type has no effect without a resource");
            }
            filters.push(AclFilter::default());
        }
        let client = self.connection.open().await?;
        let mut acls = BTreeSet::<Acl>::new();
        for filter in filters {
            acls.extend(client.describe_acls(filter).await?);
        }
        // Only 'ottla acl' manages these.
        acls.retain(|acl| {
            !matches!(acl.resource_type, ResourceType::Role | ResourceType::MaskedTopic)
        });
        for principal in
            self.principal.iter().map(Some).chain(self.principal.is_empty().then_some(None))
        {
            if let Some(principal) = principal {
                out.note(&format!("ACLs for principal `{}`", principal.as_str()))?;
            }
            let shown = acls.iter().filter(|acl| principal.is_none_or(|it| *it == acl.principal));
            let shown: Vec<_> = shown.cloned().collect();
            for acls in shown.chunk_by(|one, other| Selection::of(one) == Selection::of(other)) {
                let resource = Selection::of(&acls[0]).text();
                out.text(&format!("Current ACLs for resource `{resource}`:\n{}", entries(acls)))?;
            }
        }
        Ok(())
    }
}

async fn add(
    selection: Selection<'_>,
    acls: Vec<Acl>,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let (resource, current) = (selection.text(), client.describe_acls(selection.filter()).await?);
    let (old, new): (Vec<_>, Vec<_>) = acls.into_iter().partition(|acl| current.contains(acl));
    for acl in &old {
        out.note(&format!("Acl (pattern={resource}, entry={}) already exists.", entry(acl)))?;
    }
    if let Some(acl) = new.iter().find(|acl| acl.hosts.is_name()) {
        warn(&format!("the host {} matches no client; use an IP address", acl.hosts.as_str()));
    }
    if !new.is_empty() {
        out.text(&format!("Adding ACLs for resource `{resource}`: \n {}", entries(&new)))?;
        client.create_acls(&new).await?;
    }
    Ok(())
}

/// Prompts before a removal.
fn confirm(selection: Selection<'_>, acls: &[Acl], out: &mut Out) -> Result<bool, Failure> {
    let action = match acls {
        [] => "delete all ACLs for".to_owned(),
        _ => format!("remove ACLs: \n {} from", entries(acls)),
    };
    let resource = selection.text();
    out.text(&format!("Are you sure you want to {action} resource filter `{resource}`? (y/n)"))?;
    let mut reply = String::new();
    if io::stdin().read_line(&mut reply)? == 0 {
        return Err(Failure::usage("standard input has no reply to the prompt; pass --force"));
    }
    Ok(reply.trim().eq_ignore_ascii_case("y"))
}

fn same_entry(one: &Acl, other: &Acl) -> bool {
    (&one.principal, &one.hosts, one.operation, one.permission)
        == (&other.principal, &other.hosts, other.operation, other.permission)
}

fn entry(acl: &Acl) -> String {
    printable(&format!(
        "(principal={}, host={}, operation={}, permissionType={})",
        acl.principal.as_str(),
        acl.hosts.as_str(),
        acl.operation.name(),
        acl.permission.name()
    ))
}

/// One indented line for each ACL.
fn entries(acls: &[Acl]) -> String {
    format!("\t{}\n", acls.iter().map(entry).collect::<Vec<_>>().join("\n\t"))
}
