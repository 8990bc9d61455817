//! What a file declares. Checks what can be checked without the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    str::FromStr,
};

use ottla_core::{
    config::{Scope, canonical_name, convert_units, definition},
    security::{
        CLUSTER_NAME, Operation,
        acl::{Acl, PatternType, Permission, ResourceType, WireAcl},
        quota::{Entity, QuotaKind},
        tenant::{self, STORAGE_LIMIT},
    },
};

use super::{
    error::Problem,
    model::{ACL_RESOURCES, Holder, QUOTA_ENTITIES, Section, operation_name},
    yaml::{self, Map, Node},
};
use crate::security::{acl::principal, quota::size};

/// An entry stands for every combination of its lists, so a small file could exhaust the memory.
const ACLS_MAX: usize = 500_000;

/// A value and its line.
#[derive(Debug, Clone, Copy)]
pub(super) struct At<T> {
    pub(super) line: usize,
    pub(super) value: T,
}

pub(super) type Configs = BTreeMap<String, At<String>>;
pub(super) type Limits = BTreeMap<&'static str, At<f64>>;

#[derive(Debug)]
pub(super) struct Topic {
    pub(super) line: usize,
    pub(super) partitions: Option<At<i32>>,
    pub(super) factor: Option<At<i16>>,
    pub(super) configs: Configs,
}

#[derive(Debug, Default)]
pub(super) struct Declared {
    /// A section without a value counts as absent, because a truncated file can end in one.
    pub(super) sections: BTreeSet<Section>,
    /// The line of each section without a value.
    pub(super) blank_sections: BTreeMap<Section, usize>,
    pub(super) topics: BTreeMap<String, Topic>,
    pub(super) configs: BTreeMap<Holder, At<Configs>>,
    /// Each ACL with its line.
    pub(super) acls: BTreeMap<Acl, usize>,
    pub(super) quotas: BTreeMap<Entity, At<Limits>>,
}

/// Fails with the first problem of each entry.
pub(super) fn parse(text: &str) -> Result<Declared, Vec<Problem>> {
    let root = yaml::parse(text).map_err(|problem| vec![problem])?;
    let sections = root.fields("the file", &Section::ALL.map(Section::key));
    let sections = sections.map_err(|problem| vec![problem])?;
    let (mut declared, mut problems) = (Declared::default(), Vec::new());
    for section in Section::ALL {
        let Some(node) = sections.get(section.key()) else { continue };
        if node.is_null() {
            declared.blank_sections.insert(section, node.line);
        } else {
            declared.sections.insert(section);
            problems.extend(declared.add_section(section, node).unwrap_or_else(|one| vec![one]));
        }
    }
    if problems.is_empty() { Ok(declared) } else { Err(problems) }
}

impl Declared {
    /// Returns the problems of the entries.
    fn add_section(&mut self, section: Section, node: &Node) -> Result<Vec<Problem>, Problem> {
        let key = section.key();
        let results: Vec<_> = match section {
            Section::Cluster => vec![self.add_configs(Holder::Cluster, node)],
            Section::Acls => node.list(key)?.iter().map(|one| self.add_acls(one)).collect(),
            Section::Quotas => node.list(key)?.iter().map(|one| self.add_quotas(one)).collect(),
            _ => node
                .map(key)?
                .iter()
                .map(|(name, one)| self.add_named(section, name, one))
                .collect(),
        };
        Ok(results.into_iter().filter_map(Result::err).collect())
    }

    fn add_named(&mut self, section: Section, name: &str, node: &Node) -> Result<(), Problem> {
        let holder = match section {
            _ if name.is_empty() => return Err(node.problem("the name is empty")),
            Section::Groups => Holder::Group(name.to_owned()),
            Section::ClientMetrics => Holder::ClientMetrics(name.to_owned()),
            Section::Brokers => Holder::Broker(name.parse().map_err(|_| {
                node.problem(format!(
                    "'{name}' is not a node id; configs for all brokers go under 'cluster'"
                ))
            })?),
            _ => return self.add_topic(name, node),
        };
        self.add_configs(holder, node)
    }

    fn add_topic(&mut self, name: &str, node: &Node) -> Result<(), Problem> {
        let known = ["partitions", "replication_factor", "configs"];
        let fields = node.fields(&format!("topic {name}"), &known)?;
        let own = fields.get("configs").map(|node| configs(Scope::Topic, node)).transpose()?;
        let topic = Topic {
            line: node.line,
            partitions: count(fields, "partitions")?,
            factor: count(fields, "replication_factor")?,
            configs: own.unwrap_or_default(),
        };
        self.topics.insert(name.to_owned(), topic);
        Ok(())
    }

    fn add_configs(&mut self, holder: Holder, node: &Node) -> Result<(), Problem> {
        let value = configs(holder.scope(), node)?;
        let first = self.configs.insert(holder.clone(), At { line: node.line, value });
        once(first.map(|first| first.line), node, &holder)
    }

    fn add_acls(&mut self, node: &Node) -> Result<(), Problem> {
        let mut known = vec!["principal", "operations", "prefixed", "deny", "host"];
        known.extend(ACL_RESOURCES.map(|(key, _)| key));
        let fields = node.fields("an ACL", &known)?;
        let (kind, names) = acl_resources(node, fields)?;
        let operations = if kind == ResourceType::Role && !fields.contains_key("operations") {
            vec![Operation::All]
        } else {
            operations(node, fields)?
        };
        let hosts =
            if fields.contains_key("host") { required(node, fields, "host")? } else { vec!["*"] };
        let pattern =
            if flag(fields, "prefixed")? { PatternType::Prefixed } else { PatternType::Literal };
        let permission = if flag(fields, "deny")? { Permission::Deny } else { Permission::Allow };
        for text in required(node, fields, "principal")? {
            let who = principal(text).map_err(|error| fields["principal"].problem(error))?;
            for (name, host) in
                names.iter().flat_map(|name| hosts.iter().map(move |host| (*name, *host)))
            {
                for operation in &operations {
                    if self.acls.len() >= ACLS_MAX {
                        return Err(node.problem(format!("the file has more than {ACLS_MAX} ACLs")));
                    }
                    let acl = Acl::try_from(WireAcl {
                        resource_type: kind.code(),
                        pattern_type: pattern.code(),
                        resource_name: name,
                        principal: who.as_str(),
                        host,
                        operation: operation.code(),
                        permission: permission.code(),
                    });
                    let acl = acl.map_err(|error| node.problem(error))?;
                    acl.check().map_err(|reason| node.problem(reason))?;
                    once(self.acls.insert(acl.clone(), node.line), node, &acl)?;
                }
            }
        }
        Ok(())
    }

    fn add_quotas(&mut self, node: &Node) -> Result<(), Problem> {
        let mut keys = QuotaKind::VARIANTS.map(QuotaKind::key).to_vec();
        keys.push(STORAGE_LIMIT);
        let selectors = QUOTA_ENTITIES.into_iter().flat_map(|(_, named, default)| [named, default]);
        let known: Vec<_> = selectors.chain(keys.iter().copied()).collect();
        let fields = node.fields("a quota", &known)?;
        let mut parts = Vec::new();
        for (kind, named, default) in QUOTA_ENTITIES {
            if let Some(name) = fields.get(named) {
                parts.push((kind, Some(name.text(named)?)));
            }
            if flag(fields, default)? {
                parts.push((kind, None));
            }
        }
        let entity = Entity::from_parts(parts).map_err(|error| node.problem(error))?;
        let mut value = Limits::new();
        for key in keys {
            if let Some(field) = fields.get(key) {
                value.insert(key, At { line: field.line, value: limit(&entity, key, field)? });
            }
        }
        if value.is_empty() {
            return Err(
                node.problem(format!("{entity} has no quota; add one, or remove the entry"))
            );
        }
        let first = self.quotas.insert(entity.clone(), At { line: node.line, value });
        once(first.map(|first| first.line), node, &entity)
    }
}

/// Fails if `what` has an earlier line.
fn once(first: Option<usize>, node: &Node, what: &impl std::fmt::Display) -> Result<(), Problem> {
    first.map_or(Ok(()), |line| {
        Err(node.problem(format!("{what} is already on line {line}; keep one")))
    })
}

/// The cluster checks the keys and values, because it may run another release.
fn configs(scope: Scope, node: &Node) -> Result<Configs, Problem> {
    let mut configs = Configs::new();
    for (key, node) in node.map("configs")? {
        if scope == Scope::Topic && definition(scope, key).is_some_and(|key| key.internal) {
            return Err(
                node.problem(format!("the cluster does not report {key}; use 'ottla config set'"))
            );
        }
        let value = convert_units(key, &node.texts(key)?.join(","));
        let value = value.map_err(|error| node.problem(format!("{key} {error}")))?;
        let first = configs.insert(canonical_name(key).to_owned(), At { line: node.line, value });
        once(first.map(|first| first.line), node, key)?;
    }
    Ok(configs)
}

fn count<T: FromStr + Default + PartialOrd>(
    fields: &Map,
    key: &str,
) -> Result<Option<At<T>>, Problem> {
    let Some(node) = fields.get(key) else { return Ok(None) };
    let text = node.text(key)?;
    match text.trim().parse::<T>() {
        Ok(value) if value > T::default() => Ok(Some(At { line: node.line, value })),
        _ => Err(node.problem(format!(
            "'{text:.100}' is not valid for {key}; give a positive whole number, or omit the key"
        ))),
    }
}

fn flag(fields: &Map, key: &str) -> Result<bool, Problem> {
    let Some(node) = fields.get(key) else { return Ok(false) };
    match node.text(key)?.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" => Ok(true),
        "false" | "no" | "off" => Ok(false),
        _ => Err(node.problem(format!("{key} must be true or false"))),
    }
}

fn required<'a>(acl: &Node, fields: &'a Map, key: &str) -> Result<Vec<&'a str>, Problem> {
    let values = fields.get(key).map(|node| node.texts(key)).transpose()?;
    values
        .filter(|values| !values.is_empty())
        .ok_or_else(|| acl.problem(format!("the ACL has no {key}")))
}

fn acl_resources<'a>(acl: &Node, fields: &'a Map) -> Result<(ResourceType, Vec<&'a str>), Problem> {
    let given: Vec<_> =
        ACL_RESOURCES.into_iter().filter(|(key, _)| fields.contains_key(*key)).collect();
    match given[..] {
        [(key, ResourceType::Cluster)] if flag(fields, key)? => {
            Ok((ResourceType::Cluster, vec![CLUSTER_NAME]))
        }
        [(key, kind)] if kind != ResourceType::Cluster => Ok((kind, required(acl, fields, key)?)),
        _ => Err(acl.problem(
            "an ACL needs exactly one type of resource, such as 'topic: NAME', 'group: NAME' or \
             'cluster: true'",
        )),
    }
}

/// Accepts `describe-configs`, `DESCRIBE_CONFIGS` and `DescribeConfigs`.
fn operations(acl: &Node, fields: &Map) -> Result<Vec<Operation>, Problem> {
    let letters = |name: &str| name.trim().replace(['-', '_'], "").to_ascii_lowercase();
    let all = || Operation::VARIANTS.iter().copied();
    let parse = |name: &str| {
        all().find(|one| letters(one.name()) == letters(name)).ok_or_else(|| {
            let known = all().map(operation_name).collect::<Vec<_>>().join(", ");
            fields["operations"].problem(format!("unknown operation '{name:.100}'; use {known}"))
        })
    };
    let names = required(acl, fields, "operations")?;
    names.into_iter().flat_map(|text| text.split(',')).map(parse).collect()
}

fn limit(entity: &Entity, key: &str, node: &Node) -> Result<f64, Problem> {
    let text = node.text(key)?.trim();
    let value = match text.parse::<f64>() {
        Ok(value) => Ok(value),
        Err(_) if key == STORAGE_LIMIT || key.ends_with("_byte_rate") => size(text),
        Err(_) => Err("expected a number"),
    };
    let value = value.map_err(|error| node.problem(format!("{key}: {error}")))?;
    if key != STORAGE_LIMIT || tenant::name_of(entity).is_none() {
        entity.kind(key).and_then(|kind| kind.check(value)).map_err(|error| node.problem(error))?;
    }
    Ok(value)
}
