//! `export`: writes the file that `apply` reads. Equal states give equal files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use clap::{Args, builder::NonEmptyStringValueParser};
use ottla_client::Client;
use ottla_core::security::{
    Operation,
    acl::{Acl, PatternType, Permission, ResourceType},
};

use super::{
    document::{Entries, Item, entry},
    model::{ACL_RESOURCES, Holder, Prefix, QUOTA_ENTITIES, Section, operation_name},
    owners::omits_config,
    state::State,
};
use crate::common::{
    failure::Failure,
    output::{Out, printable, warn},
};

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Write to this file instead of standard output
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// Export only these sections, separated by commas
    #[arg(long, value_enum, value_delimiter = ',', value_name = "SECTION")]
    only: Vec<Section>,
    /// Export only the topics, groups and ACL resources whose names start with this text
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    prefix: Option<String>,
}

pub(crate) async fn run(args: ExportArgs, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let prefix = Prefix(args.prefix.as_deref());
    if let Some(section) = args.only.iter().find(|section| !prefix.has_section(**section)) {
        return Err(Failure::usage(format!("--prefix does not apply to {}", section.key())));
    }
    let is_selected = |one: &Section| {
        prefix.has_section(*one) && (args.only.is_empty() || args.only.contains(one))
    };
    let sections: BTreeSet<_> = Section::ALL.into_iter().filter(is_selected).collect();
    let state = State::read(client, &sections, prefix).await?;
    if !state.has_roles && state.acls.iter().flatten().any(Acl::is_shared) {
        warn("the ACLs of groups and roles match nobody here, but would apply in a new cluster");
    }
    let export = Export::new(&state, &sections);
    let is_json = out.is_json()
        || args.file.as_ref().and_then(|path| path.extension()).is_some_and(|end| end == "json");
    let text = if is_json {
        serde_json::to_string_pretty(&export.document)? + "\n"
    } else {
        export.yaml()
    };
    // YAML has the deliberate omissions as comments.
    for note in export.omitted.iter().filter(|_| is_json).chain(&export.unreadable) {
        warn(&format!("not exported: {note}"));
    }
    match args.file.filter(|path| path.as_os_str() != "-") {
        Some(path) => {
            std::fs::write(&path, text).map_err(|source| Failure::File { path, source })?;
        }
        None => out.write(|writer| writer.write_all(text.as_bytes()))?,
    }
    if export.unreadable.is_empty() {
        return Ok(());
    }
    let missing = format!("cannot read the configs of {} resource(s)", export.unreadable.len());
    Err(Failure::Incomplete { missing, cause: None })
}

/// The whole cluster as YAML, whose comments name what is missing.
pub(crate) async fn everything(client: &Client) -> Result<String, Failure> {
    let sections = BTreeSet::from(Section::ALL);
    Ok(Export::new(&State::read(client, &sections, Prefix(None)).await?, &sections).yaml())
}

pub(super) struct Export {
    pub(super) document: Item,
    omitted: Vec<String>,
    unreadable: Vec<String>,
}

impl Export {
    pub(super) fn new(state: &State, sections: &BTreeSet<Section>) -> Self {
        let mut export =
            Self { document: Item::Map(Vec::new()), omitted: Vec::new(), unreadable: Vec::new() };
        let mut entries = Entries::new();
        for section in sections {
            let item = match section {
                Section::Topics => Item::Map(export.topics(state)),
                Section::Cluster => Item::Map(export.configs(state, &Holder::Cluster)),
                Section::Acls => Item::List(acls(state)),
                Section::Quotas => Item::List(quotas(state)),
                Section::Brokers | Section::Groups | Section::ClientMetrics => {
                    let holders = state.configs.keys().filter(|one| one.section() == *section);
                    let named = holders.filter_map(|holder| {
                        nested(holder.resource().name(), export.configs(state, holder))
                    });
                    Item::Map(named.collect())
                }
            };
            entries.push((section.key().to_owned(), item));
        }
        export.document = Item::Map(entries);
        export
    }

    pub(super) fn yaml(&self) -> String {
        let mut lines = self.document.yaml_lines();
        let notes = self.unreadable.iter().chain(&self.omitted);
        lines.extend(notes.map(|note| format!("# Not exported: {}", printable(note))));
        lines.join("\n") + "\n"
    }

    fn topics(&mut self, state: &State) -> Entries {
        let mut topics = Entries::new();
        for (name, layout) in &state.topics {
            if let Some(reason) = state.owners.manages_topic(name) {
                self.omitted.push(format!("topic {name}: {reason}"));
                continue;
            }
            let mut fields = vec![entry("partitions", layout.partitions)];
            match layout.factor {
                // Otherwise the file would remove the replicas that the topic gets later.
                Some(factor) if state.interim_factor == Some(factor) => {}
                Some(factor) => fields.push(entry("replication_factor", factor)),
                None => self
                    .omitted
                    .push(format!("replication_factor of topic {name}: its partitions differ")),
            }
            fields.extend(nested(
                "configs".to_owned(),
                self.configs(state, &Holder::Topic(name.clone())),
            ));
            topics.push((name.clone(), Item::Map(fields)));
        }
        topics
    }

    fn configs(&mut self, state: &State, holder: &Holder) -> Entries {
        let mut entries = Entries::new();
        match state.configs.get(holder) {
            Some(Ok(values)) => {
                for (key, value) in values {
                    match omits_config(key, value.as_deref()) {
                        Some(reason) => self.omitted.push(format!("{key} of {holder}: {reason}")),
                        None => entries.push(entry(key, value.as_deref())),
                    }
                }
            }
            Some(Err(reason)) => self.unreadable.push(format!("the configs of {holder}: {reason}")),
            None => {}
        }
        entries
    }
}

/// An entry for a map, unless that is empty.
fn nested(key: String, entries: Entries) -> Option<(String, Item)> {
    if entries.is_empty() { None } else { Some((key, Item::Map(entries))) }
}

/// ACLs that differ only in their operation share an entry.
fn acls(state: &State) -> Vec<Item> {
    let mut grouped = BTreeMap::<_, Vec<String>>::new();
    for acl in state.acls.iter().flatten() {
        let key = (&acl.principal, Acl { operation: Operation::All, ..acl.clone() });
        grouped.entry(key).or_default().push(operation_name(acl.operation));
    }
    let items = grouped.into_iter().map(|((principal, acl), operations)| {
        let mut fields = vec![entry("principal", principal.as_str())];
        let is_membership = acl.resource_type == ResourceType::Role;
        fields.extend((!is_membership).then(|| entry("operations", operations)));
        let resource = ACL_RESOURCES.into_iter().find(|(_, kind)| *kind == acl.resource_type);
        fields.extend(resource.map(|(key, kind)| match kind {
            ResourceType::Cluster => entry(key, true),
            _ => entry(key, &*acl.resource_name),
        }));
        fields.extend((acl.pattern_type == PatternType::Prefixed).then(|| entry("prefixed", true)));
        fields.extend((acl.permission == Permission::Deny).then(|| entry("deny", true)));
        fields.extend((acl.hosts.as_str() != "*").then(|| entry("host", acl.hosts.as_str())));
        Item::Map(fields)
    });
    items.collect()
}

fn quotas(state: &State) -> Vec<Item> {
    let items = state.quotas.iter().map(|(entity, limits)| {
        let mut fields = Entries::new();
        for (kind, name) in entity.parts() {
            let keys = QUOTA_ENTITIES.into_iter().find(|(known, ..)| *known == kind);
            fields.extend(keys.map(|(_, named, default)| match name {
                Some(name) => entry(named, name),
                None => entry(default, true),
            }));
        }
        for (key, value) in limits {
            let whole = *value as u64;
            fields.push(if whole as f64 == *value {
                entry(key, whole)
            } else {
                entry(key, *value)
            });
        }
        Item::Map(fields)
    });
    items.collect()
}
