//! A tenant's ACLs, and the settings and other ACLs that would defeat them.
//!
//! The review errs towards reporting: it ignores hosts, and DENY rules that may cancel an ALLOW. It
//! rates the ACL of a role as if each member had it, even before roles are enabled.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::{join_all, try_join_all};
use ottla_client::{
    self as client, BrokerDescription, Client, ClientError, ConfigEntry, WireError,
};
use ottla_core::{
    base::error_text::GROUPS_CLAIM,
    security::{
        Operation, Principal,
        acl::{
            Acl, AclFilter, EVERYONE, GROUP, PatternType, Permission, ROLE, ResourceType, WILDCARD,
        },
        quota::{Entity, Name, Quotas},
        tenant,
    },
};
use tokio::time::timeout;

use crate::common::failure::Failure;

const MECHANISMS: &str = "sasl.enabled.mechanisms";

/// The rights of a tenant under its prefix. Each also implies DESCRIBE, except DESCRIBE_CONFIGS.
///
/// ALTER_CONFIGS on groups is left out: any number of group ids could add configs to the metadata.
const RIGHTS: [(ResourceType, Operation); 6] = [
    (ResourceType::Topic, Operation::All),
    (ResourceType::Group, Operation::Read),
    (ResourceType::Group, Operation::Delete),
    (ResourceType::Group, Operation::DescribeConfigs),
    (ResourceType::TransactionalId, Operation::Write),
    (ResourceType::Subject, Operation::All),
];

/// The ACLs that `tenant create` adds.
pub(super) fn tenant_acls(name: &str) -> [Acl; RIGHTS.len()] {
    RIGHTS.map(|(resource_type, operation)| Acl {
        resource_type,
        pattern_type: PatternType::Prefixed,
        resource_name: tenant::prefix(name).into(),
        principal: Principal::user(name),
        hosts: WILDCARD.parse().expect("the wildcard is a valid host"),
        operation,
        permission: Permission::Allow,
    })
}

/// How a finding affects `tenant create`, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// The tenant would not be isolated, so it is not created.
    Breach,
    /// The user or the prefix is in use, so the command needs `--adopt`.
    InUse,
    /// Isolation depends on the groups in tokens, which only their issuer knows.
    Unverified,
    /// Only a warning.
    Notice,
}

/// Something that affects a tenant's isolation or limits.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    pub(super) text: String,
}

/// The security settings, ACLs and quotas of a cluster.
#[derive(Debug, Default)]
pub(super) struct Policies {
    pub(super) quotas: Quotas,
    acls: BTreeSet<Acl>,
    /// The configs of each node. Those of a fenced node are unknown.
    pub(super) nodes: Vec<(i32, Option<Vec<ConfigEntry>>)>,
    /// The nodes that are not fenced, but did not return their configs in time.
    pub(super) unresponsive: Vec<i32>,
    /// The advertised addresses of the listener that this command uses.
    pub(super) addresses: Vec<String>,
}

impl Policies {
    /// Fails unless every node that is not fenced responds.
    pub(super) async fn read(client: &Client) -> Result<Self, Failure> {
        let (policies, brokers) = Self::read_metadata(client).await?;
        let nodes = try_join_all(brokers.iter().map(|broker| node_configs(client, broker))).await?;
        Ok(Self { nodes, ..policies })
    }

    /// Leaves out the nodes that do not respond within `limit`.
    pub(super) async fn read_available(client: &Client, limit: Duration) -> Result<Self, Failure> {
        let (mut policies, brokers) = Self::read_metadata(client).await?;
        let nodes = join_all(brokers.iter().map(|one| timeout(limit, node_configs(client, one))));
        for (node, broker) in nodes.await.into_iter().zip(&brokers) {
            match node {
                Ok(Ok(node)) => policies.nodes.push(node),
                Ok(Err(error)) if !error.is_unreachable() => return Err(error.into()),
                _ => policies.unresponsive.push(broker.node),
            }
        }
        Ok(policies)
    }

    async fn read_metadata(client: &Client) -> Result<(Self, Vec<BrokerDescription>), Failure> {
        let quotas = client.describe_quotas().await?;
        let acls = match client.describe_acls(AclFilter::default()).await {
            // The review reports the node.
            Err(error) if error.wire() == Some(WireError::SecurityDisabled) => Vec::new(),
            acls => acls?,
        };
        let brokers = client.describe_brokers().await?;
        let addresses = brokers.iter().map(|broker| broker.address.clone()).collect();
        let acls = acls.into_iter().collect();
        Ok((Self { quotas, acls, addresses, ..Self::default() }, brokers))
    }

    /// Whether all of [`tenant_acls`] exist.
    pub(super) fn has_acls_of(&self, name: &str) -> bool {
        tenant_acls(name).iter().all(|acl| self.acls.contains(acl))
    }

    /// Whether any node enables this SASL mechanism, for all listeners or for one.
    pub(super) fn enables(&self, mechanism: &str) -> bool {
        let mut enabled = self.values(MECHANISMS).flat_map(|list| list.split(','));
        enabled.any(|one| one.trim().eq_ignore_ascii_case(mechanism))
    }

    /// The values of a key on every node and listener.
    fn values(&self, key: &str) -> impl Iterator<Item = &str> {
        let configs = self.nodes.iter().filter_map(|(_, configs)| configs.as_ref()).flatten();
        configs.filter(move |it| it.name.ends_with(key)).filter_map(|it| it.value.as_deref())
    }

    /// The findings for a tenant, which need not exist.
    pub(super) fn review(&self, name: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (node, configs) in &self.nodes {
            findings.extend(review_node(name, *node, configs.as_deref()));
        }
        let others: Vec<_> = self.quotas.tenants().filter(|other| *other != name).collect();
        let (own, prefix) = (tenant_acls(name), tenant::prefix(name));
        let (memberships, acls): (Vec<_>, Vec<_>) =
            self.acls.iter().partition(|acl| acl.resource_type == ResourceType::Role);
        let mut members = BTreeMap::<&str, Vec<&Principal>>::new();
        for membership in memberships {
            members.entry(&membership.resource_name).or_default().push(&membership.principal);
        }
        let has_groups = self.values(GROUPS_CLAIM).any(|claim| !claim.trim().is_empty());
        for acl in acls.into_iter().filter(|acl| !own.contains(acl)) {
            let of_role =
                members.get(acl.principal.name()).filter(|_| acl.principal.kind() == ROLE);
            let itself = vec![&acl.principal];
            let rated = of_role.unwrap_or(&itself).iter().filter_map(|holder| {
                let held = Acl { principal: (*holder).clone(), ..acl.clone() };
                let rating = review_acl(name, &prefix, &others, &held);
                let of_group = (has_groups && holder.kind() == GROUP)
                    .then(|| review_group(name, &prefix, &others, acl));
                Some((of_group.flatten().into_iter().chain(rating).min()?, holder))
            });
            // `InUse` does not affect the status, so it must not hide `Unverified`.
            let rated = BTreeSet::from_iter(rated);
            let unverified =
                rated.iter().find(|((severity, _), _)| *severity == Severity::Unverified);
            for &((severity, effect), holder) in
                BTreeSet::from_iter(rated.first().into_iter().chain(unverified))
            {
                let through = of_role.map(|_| format!(", through the member {holder}"));
                let text = format!("an ACL {effect}: {acl}{}", through.unwrap_or_default());
                findings.push(Finding { severity, text });
            }
        }
        for entity in quota_entities(&self.quotas, name) {
            if *entity != tenant::entity(name) {
                let text = format!("the quotas of {entity} take precedence over the tenant's");
                findings.push(Finding { severity: Severity::InUse, text });
            }
        }
        findings
    }
}

async fn node_configs(
    client: &Client,
    broker: &BrokerDescription,
) -> Result<(i32, Option<Vec<ConfigEntry>>), ClientError> {
    if broker.fenced {
        return Ok((broker.node, None));
    }
    let resource = client::Resource::Broker(broker.node);
    Ok((broker.node, Some(client.describe_configs(&resource, None, false).await?)))
}

/// The entities of a user that have quotas, with or without a client id.
pub(super) fn quota_entities<'a>(quotas: &'a Quotas, name: &str) -> BTreeSet<&'a Entity> {
    let is_user = |entity: &&Entity| match entity {
        Entity::Client { user: Some(Name::Exact(user)), .. } => **user == *name,
        _ => false,
    };
    quotas.iter().map(|(entity, ..)| entity).filter(is_user).collect()
}

fn review_node(name: &str, node: i32, configs: Option<&[ConfigEntry]>) -> Option<Finding> {
    let Some(configs) = configs else {
        let text = format!("node {node} is fenced, so its authorizer settings were not checked");
        return Some(Finding { severity: Severity::Notice, text });
    };
    let value = |key: &str| {
        let entry = configs.iter().find(|entry| entry.name == key);
        entry.and_then(|entry| entry.value.as_deref()).unwrap_or_default().trim()
    };
    let principal = Principal::user(name);
    let text = if !ottla_core::config::names_authorizer(value("authorizer.class.name")) {
        format!(
            "node {node} has no authorizer, so it enforces no ACL; set super.users and \
             authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer, and \
             restart it"
        )
    } else if value("allow.everyone.if.no.acl.found").eq_ignore_ascii_case("true") {
        format!(
            "node {node} has allow.everyone.if.no.acl.found=true, so a tenant may use every \
             resource that has no ACL; add ACLs for your other clients, set it to false, and \
             restart the node"
        )
    } else if value("super.users").split(';').any(|user| user.trim() == principal.as_str())
        || value("ottla.bootstrap.superuser.name") == name
    {
        format!("{principal} is a superuser on node {node}; a tenant needs another name")
    } else {
        return None;
    };
    Some(Finding { severity: Severity::Breach, text })
}

/// The effect on the tenant `name` of an ACL that is not one of its own.
fn review_acl(
    name: &str,
    prefix: &str,
    others: &[&str],
    acl: &Acl,
) -> Option<(Severity, &'static str)> {
    use Severity::{Breach, InUse, Notice};
    let user = (acl.principal.kind() == "User").then(|| acl.principal.name());
    let (is_own, is_public) = (user == Some(name), acl.principal.as_str() == EVERYONE);
    let reaches_tenant = overlaps(acl, prefix);
    if acl.permission == Permission::Deny {
        let applies = reaches_tenant && (is_own || is_public);
        return applies.then_some((Notice, "denies the tenant access under its prefix"));
    }
    if reaches_tenant && (is_public || user.is_some_and(|user| others.contains(&user))) {
        return Some((Breach, "gives other tenants access to this prefix; remove or narrow it"));
    }
    if !is_own && !is_public {
        let severity = if acl.resource_name.starts_with(prefix) { InUse } else { Notice };
        return reaches_tenant.then_some((severity, "gives another user access to this prefix"));
    }
    if is_cluster_wide(acl) {
        return Some((Breach, "gives the tenant rights beyond any prefix; remove or narrow it"));
    }
    let mut prefixes = others.iter().map(|other| tenant::prefix(other));
    if let Some(other) = prefixes.find(|other| overlaps(acl, other)) {
        // That tenant shares a resource with everyone, which must not block new tenants.
        if is_public && acl.resource_name.starts_with(&other) {
            return Some((Notice, "shares a resource of another tenant with everyone"));
        }
        return Some((Breach, "gives the tenant access to another tenant; remove or narrow it"));
    }
    if is_own {
        return Some((InUse, "gives the tenant further rights"));
    }
    let adds_partitions = acl.resource_type == ResourceType::Topic
        && matches!(acl.operation, Operation::All | Operation::Create | Operation::Alter);
    adds_partitions.then_some((Notice, "lets the tenant add partitions that no limit counts"))
}

/// Reports a group's ACL that would be a breach if a tenant's token listed the group. One within a
/// single prefix is that tenant's own affair.
fn review_group(
    name: &str,
    prefix: &str,
    others: &[&str],
    acl: &Acl,
) -> Option<(Severity, &'static str)> {
    let public = Acl { principal: Principal::user(WILDCARD), ..acl.clone() };
    let is_breach =
        matches!(review_acl(name, prefix, others, &public), Some((Severity::Breach, _)));
    let effect =
        "breaks the isolation if a tenant's token lists the group; check that at the issuer";
    (is_breach && !acl.resource_name.starts_with(prefix)).then_some((Severity::Unverified, effect))
}

/// Whether the ACL covers any topic, group, transactional id or subject that starts with `prefix`.
fn overlaps(acl: &Acl, prefix: &str) -> bool {
    use ResourceType::{Group, MaskedTopic, Subject, Topic, TransactionalId};
    let name = &*acl.resource_name;
    let is_wider = match acl.pattern_type {
        PatternType::Literal => name == WILDCARD,
        PatternType::Prefixed => prefix.starts_with(name),
    };
    matches!(acl.resource_type, Topic | MaskedTopic | Group | TransactionalId | Subject)
        && (is_wider || name.starts_with(prefix))
}

/// Whether the ACL lets its principal list or change the cluster, or obtain others' tokens.
fn is_cluster_wide(acl: &Acl) -> bool {
    match acl.resource_type {
        ResourceType::Cluster => acl.operation != Operation::IdempotentWrite,
        ResourceType::User | ResourceType::DelegationToken => true,
        ResourceType::Topic
        | ResourceType::Group
        | ResourceType::TransactionalId
        | ResourceType::MaskedTopic
        | ResourceType::Role
        | ResourceType::Subject => false,
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::security::quota::QuotaKind;

    use super::{Severity::*, *};

    /// Parses `USER PERMISSION OPERATION TYPE NAME`. A name that ends in `+` is a prefix.
    fn acl(line: &str) -> Acl {
        let words: Vec<_> = line.split(' ').collect();
        let prefix = words[4].strip_suffix('+');
        Acl {
            principal: crate::security::acl::principal(words[0]).unwrap(),
            permission: *Permission::VARIANTS.iter().find(|one| one.name() == words[1]).unwrap(),
            operation: *Operation::VARIANTS.iter().find(|one| one.name() == words[2]).unwrap(),
            resource_type: *ResourceType::VARIANTS.iter().find(|t| t.name() == words[3]).unwrap(),
            pattern_type: prefix.map_or(PatternType::Literal, |_| PatternType::Prefixed),
            resource_name: prefix.unwrap_or(words[4]).into(),
            hosts: WILDCARD.parse().unwrap(),
        }
    }

    fn with_tenants(names: &[&str]) -> Policies {
        let mut policies = Policies::default();
        for name in names {
            policies.quotas.set(&tenant::entity(name), QuotaKind::PartitionLimit, Some(1.0));
            policies.acls.extend(tenant_acls(name));
        }
        policies
    }

    /// A cluster whose tokens have groups.
    fn with_groups(tenants: &[&str]) -> Policies {
        let claim = ConfigEntry {
            name: GROUPS_CLAIM.to_owned(),
            value: Some("/groups".to_owned()),
            source: client::ConfigSource::Broker,
            read_only: true,
            sensitive: false,
            documentation: None,
        };
        let authorizer = ConfigEntry { name: "authorizer.class.name".to_owned(), ..claim.clone() };
        Policies { nodes: vec![(1, Some(vec![claim, authorizer]))], ..with_tenants(tenants) }
    }

    #[test]
    fn tenants_with_similar_names_do_not_overlap() {
        let names = ["t", "team", "team2", "team-2"];
        let policies = with_tenants(&names);
        for name in names {
            assert!(policies.has_acls_of(name) && policies.review(name).is_empty(), "{name}");
        }
    }

    #[test]
    fn a_role_counts_as_its_members_and_a_group_as_anyone() {
        for (members, line, expected) in [
            ("team", "Role:r ALLOW READ TOPIC *", Some(Breach)),
            ("app other", "Role:r ALLOW READ TOPIC team.orders", Some(Breach)),
            ("*", "Role:r ALLOW ALTER CLUSTER kafka-cluster", Some(Breach)),
            ("other", "Role:r ALLOW READ MASKED_TOPIC team.+", Some(Breach)),
            ("team", "Role:r DENY READ TOPIC *", Some(Notice)),
            ("app", "Role:r ALLOW READ TOPIC *", Some(Notice)),
            ("team", "Role:q ALLOW ALTER CLUSTER kafka-cluster", None),
            ("app Group:g", "Role:r ALLOW ALL TOPIC *", Some(Unverified)),
            ("", "Group:g ALLOW ALL TOPIC *", Some(Unverified)),
            ("", "Group:g ALLOW ALTER CLUSTER kafka-cluster", Some(Unverified)),
            ("", "Group:g ALLOW READ TOPIC team.+", Some(InUse)),
            ("", "Group:g ALLOW READ TOPIC other.+", None),
        ] {
            let mut policies = with_groups(&["other"]);
            policies.acls.insert(acl(line));
            let members = members.split_whitespace();
            policies.acls.extend(members.map(|member| acl(&format!("{member} ALLOW ALL ROLE r"))));
            let found: Vec<_> = policies.review("team").iter().map(|one| one.severity).collect();
            assert_eq!(found, Vec::from_iter(expected), "{line}");
        }
    }

    #[test]
    fn a_tenant_in_a_role_does_not_hide_a_group_in_it() {
        let mut policies = with_groups(&[]);
        let lines =
            ["Role:r ALLOW ALL TOPIC *", "team ALLOW ALL ROLE r", "Group:g ALLOW ALL ROLE r"];
        policies.acls.extend(lines.map(acl));
        let found: Vec<_> = policies.review("team").iter().map(|one| one.severity).collect();
        assert_eq!(found, [InUse, Unverified]);
    }

    #[test]
    fn each_existing_acl_is_rated_by_who_gains_access_to_what() {
        for (line, expected) in [
            ("* ALLOW READ TOPIC *", Some(Breach)),
            ("* ALLOW DESCRIBE GROUP te+", Some(Breach)),
            ("* ALLOW READ TOPIC team.orders", Some(Breach)),
            ("* ALLOW READ TOPIC oth+", Some(Breach)),
            ("* ALLOW DESCRIBE CLUSTER kafka-cluster", Some(Breach)),
            ("* ALLOW CREATE_TOKENS USER *", Some(Breach)),
            ("other ALLOW WRITE TRANSACTIONAL_ID team+", Some(Breach)),
            ("team ALLOW READ TOPIC other.orders", Some(Breach)),
            ("team ALLOW READ TOPIC *", Some(Breach)),
            ("team ALLOW CREATE CLUSTER kafka-cluster", Some(Breach)),
            ("* ALLOW READ SUBJECT *", Some(Breach)),
            ("team ALLOW WRITE SUBJECT other.orders-value", Some(Breach)),
            ("* ALLOW READ SUBJECT common", None),
            ("team ALLOW READ TOPIC legacy", Some(InUse)),
            ("app ALLOW WRITE TOPIC team.orders+", Some(InUse)),
            ("mirror ALLOW READ TOPIC *", Some(Notice)),
            ("* DENY WRITE TOPIC *", Some(Notice)),
            ("* ALLOW READ TOPIC other.news", Some(Notice)),
            ("* ALLOW CREATE TOPIC sandbox+", Some(Notice)),
            ("* ALLOW READ TOPIC news", None),
            ("* ALLOW READ TOPIC team", None),
            ("* ALLOW READ TOPIC team2+", None),
            ("* ALLOW IDEMPOTENT_WRITE CLUSTER kafka-cluster", None),
            ("app ALLOW ALL CLUSTER kafka-cluster", None),
            ("app DENY ALL TOPIC *", None),
        ] {
            let mut policies = with_tenants(&["other"]);
            policies.acls.insert(acl(line));
            let found: Vec<_> = policies.review("team").iter().map(|one| one.severity).collect();
            assert_eq!(found, Vec::from_iter(expected), "{line}");
        }
    }
}
