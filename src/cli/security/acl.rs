//! `acl`: add, list, remove and check ACLs.

use std::{collections::BTreeSet, net::IpAddr};

use clap::{
    Args, Subcommand,
    builder::{PossibleValuesParser, TypedValueParser},
};
use ottla_client::{self as client, Client};
use ottla_core::{
    security::{
        CallerIdentity, Operation, Principal, Resource,
        acl::{
            Access, Acl, AclFilter, AclSet, Authorizer, Decision, GROUP, Groups, NameError,
            PatternFilter, PatternType, Permission, ROLE, ResourceType, Session, Source, USER,
            WireAcl,
        },
    },
    service::ServiceName,
};
use serde::Serialize;

use crate::common::{
    failure::Failure,
    output::{Out, cells, warn},
};

/// ACLs per DeleteAcls request. Even the largest ACLs then stay within a request's size limit.
pub(crate) const DELETE_BATCH: usize = 1_000;
pub(crate) const ROLES_DISABLED: &str =
    "groups and roles are not enabled, so their ACLs match nobody; see 'ottla role enable'";

#[derive(Debug, Subcommand)]
pub(crate) enum AclCommand {
    /// Allow or deny operations to principals
    Add(Rules),
    /// List ACLs
    List(List),
    /// Remove the ACLs that 'add' creates with the same options
    Remove(Remove),
    /// Show whether an operation is allowed and which rule decides; exit with 1 if it is denied
    Check(Check),
}

#[derive(Debug, Args)]
#[group(multiple = true)]
#[command(next_help_heading = "Resources")]
pub(crate) struct Resources {
    /// Topic name, or * for all (repeatable)
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    /// Topic to browse in the console with its fields masked, or * for all (repeatable)
    #[arg(long, value_name = "NAME")]
    masked_topic: Vec<String>,
    /// Consumer, share or Streams group, or * for all (repeatable)
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// The cluster
    #[arg(long)]
    cluster: bool,
    /// Transactional id, or * for all (repeatable)
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// Subject of the Schema Registry, or * for all (repeatable)
    #[arg(long, value_name = "NAME")]
    subject: Vec<String>,
    /// Delegation token id, or * for all (repeatable)
    #[arg(long, value_name = "ID")]
    delegation_token: Vec<String>,
    /// Owner of delegation tokens, such as User:alice (repeatable)
    #[arg(long, value_name = "PRINCIPAL")]
    user_principal: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Rules {
    /// Principals, such as User:alice, User:*, Group:sales or Role:billing; a bare name means User:NAME
    #[arg(required = true, value_name = "PRINCIPAL", value_parser = principal)]
    principals: Vec<Principal>,
    /// Operations, separated by commas
    #[arg(long, value_delimiter = ',', ignore_case = true, value_parser = operations())]
    operation: Vec<Operation>,
    /// The rights of a producer: write, describe and create on the topics, write and describe on the
    /// transactional ids, and read and write on the subjects
    #[arg(long, requires = "topic", conflicts_with_all = ["operation", "deny"])]
    producer: bool,
    /// The rights of a consumer or a share consumer: read and describe on the topics, and read on
    /// the groups and subjects
    #[arg(long, requires_all = ["topic", "group"], conflicts_with_all = ["operation", "deny"])]
    consumer: bool,
    /// Deny the operations instead of allowing them
    #[arg(long)]
    deny: bool,
    /// Client address or CIDR block (repeatable)
    #[arg(long, default_value = "*")]
    host: Vec<String>,
    /// Treat the resource names as prefixes
    #[arg(long)]
    prefixed: bool,
    #[command(flatten)]
    resources: Resources,
}

#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Remove every ACL of the principals instead
    #[arg(long, conflicts_with_all = ["Resources", "operation", "producer", "consumer", "deny", "host", "prefixed"])]
    all: bool,
    #[command(flatten)]
    rules: Rules,
}

#[derive(Debug, Args)]
pub(crate) struct List {
    /// Only the ACLs of this principal
    #[arg(value_parser = principal)]
    principal: Option<Principal>,
    #[command(flatten)]
    resources: Resources,
}

#[derive(Debug, Args)]
pub(crate) struct Check {
    /// Principal, such as User:alice; a bare name means User:NAME
    #[arg(value_parser = principal)]
    principal: Principal,
    /// Operations, separated by commas
    #[arg(long, required = true, value_delimiter = ',', ignore_case = true, value_parser = operations())]
    operation: Vec<Operation>,
    /// Group in the principal's OAuth token (repeatable)
    #[arg(long, value_name = "NAME")]
    in_group: Vec<String>,
    /// Client address; without it, only ACLs for all hosts apply
    #[arg(long, value_name = "ADDRESS")]
    host: Option<IpAddr>,
    #[command(flatten)]
    resources: Resources,
}

pub(crate) fn principal(text: &str) -> Result<Principal, &'static str> {
    if text.is_empty() {
        return Err("expected a user name or TYPE:NAME");
    }
    Ok(text.parse().unwrap_or_else(|_| Principal::user(text)))
}

pub(super) fn doubtful(error: &NameError) -> Failure {
    Failure::usage(error.to_string())
}

const OPERATION_NAMES: [&str; Operation::VARIANTS.len()] = [
    "all",
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "describe",
    "cluster-action",
    "describe-configs",
    "alter-configs",
    "idempotent-write",
    "create-tokens",
    "describe-tokens",
    "two-phase-commit",
];

fn operations() -> impl TypedValueParser<Value = Operation> {
    PossibleValuesParser::new(OPERATION_NAMES).try_map(|text| {
        let name = text.to_uppercase().replace('-', "_");
        Operation::VARIANTS
            .iter()
            .copied()
            .find(|one| one.name() == name)
            .ok_or("unknown operation")
    })
}

impl Resources {
    fn all(&self) -> Vec<Resource<'_>> {
        let named = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::MaskedTopic, &self.masked_topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
            (ResourceType::Subject, &self.subject),
            (ResourceType::DelegationToken, &self.delegation_token),
            (ResourceType::User, &self.user_principal),
        ];
        let named = named
            .into_iter()
            .flat_map(|(kind, names)| names.iter().map(move |name| Resource { kind, name }));
        named.chain(self.cluster.then_some(Resource::CLUSTER)).collect()
    }

    fn at_least_one(&self) -> Result<Vec<Resource<'_>>, Failure> {
        Some(self.all()).filter(|all| !all.is_empty()).ok_or_else(|| {
            Failure::usage("name a resource, for example with --topic, --group or --cluster")
        })
    }
}

pub(crate) fn check_applies(operation: Operation, kind: ResourceType) -> Result<(), Failure> {
    if operation == Operation::All || kind.operations().contains(&operation) {
        return Ok(());
    }
    let valid: Vec<_> =
        kind.operations().iter().map(|one| one.name().to_lowercase().replace('_', "-")).collect();
    Err(Failure::usage(format!(
        "{operation} does not apply to a {kind}; use one of {}",
        valid.join(", ")
    )))
}

/// The operations of `--producer` on a resource of this type.
pub(crate) fn producer_operations(kind: ResourceType) -> &'static [Operation] {
    use Operation::{Create, Describe, Read, Write};
    match kind {
        ResourceType::Topic => &[Write, Describe, Create],
        ResourceType::TransactionalId => &[Write, Describe],
        ResourceType::Subject => &[Read, Write],
        _ => &[],
    }
}

/// The operations of `--consumer` on a resource of this type.
pub(crate) fn consumer_operations(kind: ResourceType) -> &'static [Operation] {
    match kind {
        ResourceType::Topic => &[Operation::Read, Operation::Describe],
        ResourceType::Group | ResourceType::Subject => &[Operation::Read],
        _ => &[],
    }
}

impl Rules {
    fn operations_on(&self, kind: ResourceType) -> Result<Vec<Operation>, Failure> {
        let mut operations = self.operation.clone();
        if self.producer {
            operations.extend(producer_operations(kind));
        }
        if self.consumer {
            operations.extend(consumer_operations(kind));
        }
        if operations.is_empty() {
            let message = format!(
                "no operation is given for the {kind}; use --operation, --producer or --consumer"
            );
            return Err(Failure::usage(message));
        }
        operations.iter().try_for_each(|operation| check_applies(*operation, kind))?;
        Ok(operations)
    }

    /// One ACL for each combination of resource, operation, principal and host.
    fn acls(&self) -> Result<Vec<Acl>, Failure> {
        let permission = if self.deny { Permission::Deny } else { Permission::Allow };
        let mut acls = BTreeSet::new();
        for resource in self.resources.at_least_one()? {
            let is_prefix = self.prefixed && resource.kind != ResourceType::Cluster;
            let pattern = if is_prefix { PatternType::Prefixed } else { PatternType::Literal };
            for operation in self.operations_on(resource.kind)? {
                for (principal, host) in self
                    .principals
                    .iter()
                    .flat_map(|one| self.host.iter().map(move |host| (one, host)))
                {
                    let acl = Acl::try_from(WireAcl {
                        resource_type: resource.kind.code(),
                        pattern_type: pattern.code(),
                        resource_name: resource.name,
                        principal: principal.as_str(),
                        host,
                        operation: operation.code(),
                        permission: permission.code(),
                    });
                    acls.insert(acl.map_err(|error| Failure::usage(error.to_string()))?);
                }
            }
        }
        Ok(acls.into_iter().collect())
    }
}

pub(crate) async fn run(
    command: AclCommand,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    match command {
        AclCommand::Add(rules) => {
            let acls = rules.acls()?;
            if let Some(acl) = acls.iter().find(|acl| acl.hosts.is_name()) {
                let host = acl.hosts.as_str();
                return Err(Failure::usage(format!(
                    "--host {host} would match no client; give an IP address or a CIDR block"
                )));
            }
            acls.iter().try_for_each(Acl::check_names).map_err(|error| doubtful(&error))?;
            client.create_acls(&acls).await?;
            if acls.iter().any(Acl::is_shared) && !client.has_roles().await? {
                warn(ROLES_DISABLED);
            }
            print(&acls, out)
        }
        AclCommand::List(args) => {
            let principal = args.principal.as_ref().map(Principal::as_str);
            let mut acls =
                client.describe_acls(AclFilter { principal, ..AclFilter::default() }).await?;
            let resources = args.resources.all();
            acls.retain(|acl| resources.is_empty() || resources.iter().any(|one| acl.names(*one)));
            acls.sort();
            print(&acls, out)
        }
        AclCommand::Remove(args) => remove(&args, client, out).await,
        AclCommand::Check(args) => check(&args, client, out).await,
    }
}

/// The order in which to create ACLs, and its reverse in which to delete them. A membership can both
/// deny and allow.
pub(crate) fn strictness(acl: &Acl) -> (Permission, bool) {
    (acl.permission, acl.resource_type != ResourceType::Role)
}

async fn remove(args: &Remove, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let wanted = if args.all { None } else { Some(args.rules.acls()?) };
    let mut found = Vec::new();
    for principal in &args.rules.principals {
        let filter = AclFilter { principal: Some(principal.as_str()), ..AclFilter::default() };
        found.extend(client.describe_acls(filter).await?);
    }
    found.retain(|acl| wanted.as_ref().is_none_or(|wanted| wanted.contains(acl)));
    if found.is_empty() {
        return Err(Failure::NoSuchAcl);
    }
    // An interruption must not leave an ALLOW without the DENY that restricts it.
    let mut ordered = found.clone();
    ordered.sort_by_key(|acl| std::cmp::Reverse(strictness(acl)));
    for batch in ordered.chunks(DELETE_BATCH) {
        client.delete_acls(batch).await?;
    }
    out.note("Removed:")?;
    print(&found, out)
}

#[derive(Serialize)]
struct Checked<'a> {
    resource_type: &'static str,
    resource_name: &'a str,
    operation: &'static str,
    allowed: bool,
    reason: String,
    acl: Option<Row<'a>>,
    /// The group, the role or both through which the ACL applies.
    via: Vec<String>,
}

/// Repeats the broker's decision with its ACLs and settings.
async fn check(args: &Check, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let resources = args.resources.at_least_one()?;
    let groups = Groups::new(args.in_group.iter().map(|text| match text.split_once(':') {
        Some((kind, name)) if kind.eq_ignore_ascii_case(GROUP) => name,
        _ => text,
    }));
    let groups = groups.map_err(|error| Failure::usage(format!("--in-group: {error}")))?;
    // The ACLs of the cluster decide who may read a service's topic.
    let mut filters = vec![AclFilter::of_type(ResourceType::Cluster)];
    for resource in &resources {
        args.operation.iter().try_for_each(|operation| check_applies(*operation, resource.kind))?;
        let (resource_name, pattern) = (Some(resource.name), PatternFilter::Match);
        let kinds = if TOPICS.contains(&resource.kind) { &TOPICS[..] } else { &[resource.kind] };
        let filter = |kind| AclFilter { resource_name, pattern, ..AclFilter::of_type(kind) };
        filters.extend(kinds.iter().copied().map(filter));
    }
    let (acls, authorizer) = (client.acl_set(&filters).await?, authorizer(client).await?);
    let is_shared = |acl: &Acl| acl.is_shared() && resources.iter().any(|one| acl.names(*one));
    if !acls.has_roles() && (!groups.is_empty() || acls.iter().any(is_shared)) {
        warn(ROLES_DISABLED);
    }
    check_groups(&args.principal, &groups, &acls, &resources)?;
    let (caller, mut session) =
        (CallerIdentity::new(args.principal.clone(), groups), Session::default());
    let source = args.host.map_or(Source::Unknown, Source::Address);
    let mut access = session.access(&authorizer, &acls, &caller, source);
    let mut decisions = Vec::new();
    for resource in resources {
        let all = args.operation.contains(&Operation::All);
        let is_reserved = is_reserved(client, resource).await?;
        for operation in if all { resource.kind.operations() } else { &args.operation } {
            let decision = if is_reserved {
                access.decide_reserved(*operation, resource)
            } else if resource.kind == ResourceType::MaskedTopic {
                access.decide_masked(resource.name)
            } else {
                access.decide(*operation, resource)
            };
            let is_read = *operation == Operation::Read && !is_reserved;
            let masking = if is_read { masking(&mut access, resource) } else { String::new() };
            decisions.push(Checked {
                resource_type: resource.kind.name(),
                resource_name: resource.name,
                operation: operation.name(),
                allowed: decision.is_allowed(),
                reason: format!("{decision}{masking}"),
                via: decision.via().map(Principal::to_string).collect(),
                acl: if let Decision::Acl { acl, .. } = decision { Some(acl.into()) } else { None },
            });
        }
    }
    out.rows(&decisions, &["type", "name", "operation", "result", "reason"], |one| {
        let result = if one.allowed { "allowed" } else { "denied" };
        cells([one.resource_type, one.resource_name, one.operation, result, &one.reason])
    })?;
    if decisions.iter().all(|one| one.allowed) { Ok(()) } else { Err(Failure::Denied) }
}

/// Reports the groups that would change the result, but that `--in-group` does not name properly.
fn check_groups(
    principal: &Principal,
    given: &Groups,
    acls: &AclSet,
    resources: &[Resource<'_>],
) -> Result<(), Failure> {
    for error in given.iter().chain([principal]).filter_map(|one| one.check_name().err()) {
        warn(&error.to_string());
    }
    let has_cluster = resources.iter().any(|one| one.kind == ResourceType::Cluster);
    let decides = |acl: &Acl| has_cluster || acl.resource_type != ResourceType::Cluster;
    let matters = |acl: &&Acl| match acl.resource_type {
        ResourceType::Role => {
            acls.scan(Some(&format!("{ROLE}:{}", acl.resource_name))).any(decides)
        }
        _ => decides(acl),
    };
    let of_groups = acls.iter().filter(|acl| acl.principal.kind() == GROUP).filter(matters);
    let known = BTreeSet::from_iter(of_groups.map(|acl| acl.principal.name()));
    // A name can contain commas, as those of LDAP do.
    let is_list = |name: &&str| {
        let is_known = |part: &str| known.contains(part.trim().trim_start_matches("Group:"));
        !known.contains(name) && name.contains(',') && name.split(',').any(is_known)
    };
    if let Some(list) = given.iter().map(Principal::name).find(is_list) {
        return Err(Failure::usage(format!(
            "{list} is one name; repeat --in-group for each group"
        )));
    }
    if given.is_empty() && principal.kind() == USER && acls.has_roles() && !known.is_empty() {
        warn("groups also have ACLs here; give those of the user's OAuth token with --in-group");
    }
    Ok(())
}

/// The types whose rules decide together what the console shows of a topic.
const TOPICS: [ResourceType; 2] = [ResourceType::Topic, ResourceType::MaskedTopic];

/// What the other of those types adds to a decision about READ.
fn masking(access: &mut Access<'_, '_>, resource: Resource<'_>) -> String {
    let full = access.decide(Operation::Read, Resource::topic(resource.name));
    let masked = access.decide_masked(resource.name);
    match resource.kind {
        ResourceType::Topic if masked.is_allowed() && !full.is_allowed() => {
            format!("; the console shows a masked view, because of {masked}")
        }
        ResourceType::MaskedTopic if full.is_allowed() => {
            format!("; nothing is masked, because READ on the topic is allowed ({full})")
        }
        _ => String::new(),
    }
}

/// Whether the resource belongs to the Schema Registry. Fenced brokers cannot be checked.
async fn is_reserved(client: &Client, mut resource: Resource<'_>) -> Result<bool, Failure> {
    if resource.kind == ResourceType::MaskedTopic {
        resource.kind = ResourceType::Topic;
    }
    let is_used = ServiceName::user_of(resource).is_some();
    if !is_used || resource.kind != ResourceType::Topic {
        return Ok(is_used);
    }
    let keys = ["ottla.registry.enabled".to_owned()];
    for broker in client.describe_brokers().await?.iter().filter(|broker| !broker.fenced) {
        let broker = client::Resource::Broker(broker.node);
        let entries = client.describe_configs(&broker, Some(&keys), false).await?;
        let mut values = entries.iter().filter_map(|entry| entry.value.as_deref());
        if values.any(|value| value.trim().eq_ignore_ascii_case("true")) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The authorizer's settings on one broker.
async fn authorizer(client: &Client) -> Result<Authorizer, Failure> {
    client.refresh(&[], false).await?;
    let broker = client.view().brokers.keys().next().copied().unwrap_or(-1);
    let keys = ["super.users", "allow.everyone.if.no.acl.found"].map(str::to_owned);
    let entries =
        client.describe_configs(&client::Resource::Broker(broker), Some(&keys), false).await?;
    let value = |key: &String| {
        entries.iter().find(|entry| entry.name == *key).and_then(|entry| entry.value.as_deref())
    };
    let is_open = value(&keys[1]).is_some_and(|text| text.eq_ignore_ascii_case("true"));
    Authorizer::new(value(&keys[0]).unwrap_or_default(), is_open)
        .map_err(|error| Failure::usage(format!("super.users of broker {broker}: {error}")))
}

#[derive(Serialize)]
struct Row<'a> {
    principal: &'a str,
    permission: &'static str,
    operation: &'static str,
    resource_type: &'static str,
    pattern_type: &'static str,
    resource_name: &'a str,
    host: &'a str,
}

impl<'a> From<&'a Acl> for Row<'a> {
    fn from(acl: &'a Acl) -> Self {
        Self {
            principal: acl.principal.as_str(),
            permission: acl.permission.name(),
            operation: acl.operation.name(),
            resource_type: acl.resource_type.name(),
            pattern_type: acl.pattern_type.name(),
            resource_name: &acl.resource_name,
            host: acl.hosts.as_str(),
        }
    }
}

pub(crate) fn print(acls: &[Acl], out: &mut Out) -> Result<(), Failure> {
    let rows: Vec<Row<'_>> = acls.iter().map(Row::from).collect();
    let columns = ["principal", "permission", "operation", "type", "pattern", "name", "host"];
    out.rows(&rows, &columns, |row| {
        cells([
            row.principal,
            row.permission,
            row.operation,
            row.resource_type,
            row.pattern_type,
            row.resource_name,
            row.host,
        ])
    })
}
