//! The records of the `_schemas` topic, in Confluent's JSON format.
//!
//! Compaction compares keys as bytes, so the order and spelling of a key's members must never
//! change. Readers ignore unknown members.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use ottla_schema::format::Format;
use serde::{Deserialize, Deserializer, Serialize};
use uuid::Uuid;

use super::{
    Contract, Metadata, Reference, RuleSet, StoredSchema, Version,
    guid::confluent_guid,
    names::bare,
    qualify,
    schema::{Digest, Form},
};
use crate::store::Entry;

/// The only tenant of a self-managed Confluent registry.
const TENANT: &str = "default";

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the registry's types have only strings as map keys")
}

/// Reads `null` as the default value.
pub(super) fn or_default<'de, D, T>(input: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Option::deserialize(input).map(Option::unwrap_or_default)
}

/// What a record is about. A `subject` of `None` is the global scope.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "keytype", rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum Key {
    Schema {
        subject: String,
        version: i32,
    },
    Config {
        subject: Option<String>,
    },
    Mode {
        subject: Option<String>,
    },
    /// Soft-deletes the versions that precede it in the log, up to a version number.
    DeleteSubject {
        subject: String,
    },
    /// Removes the soft-deleted versions that precede it in the log. Ottla never writes it.
    ClearSubject {
        subject: Option<String>,
    },
    Context {
        tenant: Option<String>,
        context: String,
    },
    /// Other registries ignore it. Ottla stores [`RetiredId`] and the skips of IDs in it.
    Noop {
        subject: Option<String>,
    },
}

fn named(scope: &str) -> Option<String> {
    (!scope.is_empty()).then(|| scope.to_owned())
}

impl Key {
    pub(super) fn schema(subject: &str, version: i32) -> Self {
        Self::Schema { subject: subject.to_owned(), version }
    }

    pub(super) fn config(scope: &str) -> Self {
        Self::Config { subject: named(scope) }
    }

    pub(super) fn mode(scope: &str) -> Self {
        Self::Mode { subject: named(scope) }
    }

    pub(super) fn delete_subject(subject: &str) -> Self {
        Self::DeleteSubject { subject: subject.to_owned() }
    }

    pub(super) fn context(context: &str) -> Self {
        Self::Context { tenant: Some(TENANT.to_owned()), context: format!(".{}", bare(context)) }
    }

    /// Reads a key, and gives its names their one spelling.
    pub(super) fn decode(bytes: &[u8]) -> serde_json::Result<Self> {
        let scope = |subject: Option<String>| qualify("", &subject.unwrap_or_default());
        Ok(match serde_json::from_slice(bytes)? {
            Self::Schema { subject, version } => {
                Self::Schema { subject: qualify("", &subject), version }
            }
            Self::Config { subject } => Self::config(&scope(subject)),
            Self::Mode { subject } => Self::mode(&scope(subject)),
            Self::DeleteSubject { subject } => Self::delete_subject(&qualify("", &subject)),
            Self::ClearSubject { subject } => {
                Self::ClearSubject { subject: named(&scope(subject)) }
            }
            Self::Context { context, .. } => Self::context(&context),
            noop @ Self::Noop { .. } => noop,
        })
    }

    pub(super) fn encode(&self) -> Bytes {
        #[derive(Serialize)]
        struct Versioned<'a> {
            #[serde(flatten)]
            key: &'a Key,
            magic: u8,
        }
        let magic = u8::from(matches!(self, Self::Schema { .. }));
        to_json(&Versioned { key: self, magic }).into()
    }

    pub(super) fn entry(&self, value: &impl Serialize) -> Entry {
        Entry { key: self.encode(), value: Some(to_json(value).into()) }
    }

    pub(super) fn tombstone(&self) -> Entry {
        Entry { key: self.encode(), value: None }
    }
}

/// The value of a CONFIG, MODE or DELETE_SUBJECT record, which repeats the key's subject.
#[derive(Debug, Serialize)]
pub(super) struct Scoped<T> {
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<String>,
    #[serde(flatten)]
    value: T,
}

impl<T> Scoped<T> {
    pub(super) fn new(scope: &str, value: T) -> Self {
        Self { subject: named(scope), value }
    }
}

/// The value of a DELETE_SUBJECT record.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DeletedThrough {
    /// Without a positive number, all versions are deleted.
    pub(super) version: Option<i32>,
}

/// The record that adds a context to the list.
pub(super) fn context_entry(context: &str) -> Entry {
    Key::context(context).entry(&serde_json::json!({ "tenant": TENANT, "context": context }))
}

/// Reserves an ID for its schema, after the SCHEMA records that had the ID are compacted away.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RetiredId {
    pub(super) context: String,
    #[serde(rename = "ottlaRetiredId")]
    pub(super) id: i32,
    /// See [`Digest::identity`].
    pub(super) identity: String,
}

impl RetiredId {
    pub(super) fn entry(&self) -> Entry {
        let subject = qualify(&self.context, &format!("__ottla_retired_id_{}", self.id));
        Key::Noop { subject: Some(subject) }.entry(self)
    }
}

/// The value of a SCHEMA record.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SchemaValue {
    #[serde(default)]
    subject: String,
    #[serde(default)]
    pub(crate) version: i32,
    id: i32,
    guid: Option<String>,
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "is_avro")]
    schema_type: Format,
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    references: Vec<Reference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<Box<Metadata>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule_set: Option<Box<RuleSet>>,
    schema: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ts: Option<i64>,
    #[serde(default, deserialize_with = "or_default")]
    deleted: bool,
    #[serde(default)]
    ottla_form: Form,
    /// See [`StoredSchema::former_guid`].
    #[serde(skip_serializing_if = "Option::is_none")]
    ottla_guid: Option<String>,
}

fn is_avro(format: &Format) -> bool {
    *format == Format::Avro
}

impl SchemaValue {
    pub(super) fn of(version: &Version) -> Self {
        let schema = &version.schema;
        Self {
            subject: version.subject.to_string(),
            version: version.version,
            id: version.id,
            guid: Some(version.guid.to_string()),
            schema_type: schema.format,
            references: schema.references.clone(),
            metadata: schema.contract.metadata.clone(),
            rule_set: schema.contract.rule_set.clone(),
            schema: schema.text.to_string(),
            ts: version.timestamp_ms,
            deleted: version.deleted,
            ottla_form: schema.form,
            ottla_guid: schema.former_guid.map(|guid| guid.to_string()),
        }
    }

    pub(super) fn entry(&self) -> Entry {
        Key::schema(&self.subject, self.version).entry(self)
    }

    /// `subject` and `version` come from the record's key.
    pub(crate) fn into_version(self, subject: Arc<str>, version: i32) -> Version {
        let content =
            Digest::of_content(&subject, self.schema_type, &self.schema, &self.references);
        let recorded = Contract { metadata: self.metadata, rule_set: self.rule_set };
        let contract = Contract::merge(&[&recorded]);
        let parse = |guid: Option<String>| Uuid::try_parse(&guid?).ok();
        let (mut guid, mut former_guid) = (parse(self.guid), parse(self.ottla_guid));
        if former_guid.is_none() && (guid.is_none() || self.ottla_form == Form::Foreign) {
            former_guid = Some(content.identity(&contract.as_released(), &[]));
            // 0.2.0 stored its own GUID whenever it copied a mirrored record.
            guid = guid.filter(|guid| Some(*guid) != former_guid);
        }
        let guid =
            guid.unwrap_or_else(|| confluent_guid(&self.schema, &self.references, &recorded));
        Version {
            subject,
            version,
            id: self.id,
            guid,
            deleted: self.deleted,
            timestamp_ms: self.ts,
            schema: Arc::new(StoredSchema {
                format: self.schema_type,
                text: self.schema.into(),
                references: self.references,
                contract,
                content,
                form: self.ottla_form,
                former_guid,
                respelled: OnceLock::new(),
                lookup: OnceLock::new(),
            }),
        }
    }
}
