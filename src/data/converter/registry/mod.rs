//! What the Avro, Protobuf and JSON Schema converters share: Confluent's wire format, subjects,
//! and the caches that limit requests to the Schema Registry to a few for each schema and topic.

pub mod connection;
mod derived;
mod projection;
mod settings;
mod times;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_schema::{
    client::{Definition, RegistryClient, RegistryError, VersionName},
    format::{self, Dependency, Format},
    wire::{self, Frame, FrameError, SchemaId},
};
use tokio::time::Instant;
use uuid::Uuid;

use self::settings::{Lookup, Settings, Strategy};
pub(super) use self::settings::{METADATA, SCRUB, definition, flag, naming_keys};
pub(super) use self::{derived::Outline, projection::HAS_NO_NULL};
use super::{Tracker, cache::Cache, limits};
use crate::api::{
    Config, Converter, Data, Environment, Error, LossRule, Losses, Part, Result, Schema,
    SchemaCache, SchemaRef, Value,
};

/// The estimated memory of a parsed schema for each byte of its text.
const PARSED_BYTES_PER_BYTE: usize = 16;

/// A schema in one of the registry's formats.
pub(super) struct Parsed {
    pub(super) schema: format::Schema,
    pub(super) dependencies: Vec<Dependency>,
}

/// Selects one of a schema's types. Only Protobuf has more than one.
pub(super) type Indexes = Vec<usize>;

/// The mapping between Connect schemas and one format.
pub(super) trait Mapping: Sized + Send + Sync + 'static {
    const FORMAT: Format;

    /// The text of the schema that stands for `schema`. Its values have the first type.
    fn derive(&self, schema: Option<&Schema>) -> Result<String>;

    fn codec(&self, parsed: &Arc<Parsed>, indexes: &[usize]) -> Result<Arc<dyn Codec>>;

    /// The mapping that names and places types as Confluent's converter does, if this one does not.
    fn with_confluent_layout(&self) -> Option<Self> {
        None
    }

    /// Only a format with two layouts needs it.
    fn outline(_parsed: &Parsed) -> Outline {
        Outline::default()
    }

    /// See [`Converter::mark_presence`].
    fn mark_presence(&mut self) {}

    /// See [`Converter::mark_logical_types`].
    fn mark_logical_types(&mut self) {}

    /// See [`Converter::check_losses`]. A mapping may then read into types that hold more.
    fn read_exactly(&mut self, _keeps_details: bool) {}

    /// Removes the indexes from the start of a payload.
    fn read_indexes(_payload: &mut &[u8]) -> Result<Indexes> {
        Ok(Indexes::new())
    }

    /// The type that a struct with this name is written as, in a schema that was not derived from it.
    fn select(_parsed: &Parsed, _name: Option<&str>) -> Indexes {
        Indexes::new()
    }
}

/// Reads and writes the payloads of one type.
pub(super) trait Codec: Send + Sync {
    /// The schema of the values that [`read`](Self::read) returns.
    fn schema(&self) -> Option<&SchemaRef>;

    /// Appends a payload with its indexes. `schema` has the same shape as [`Self::schema`].
    fn write(
        &self,
        out: &mut Vec<u8>,
        schema: Option<&Schema>,
        value: &Value,
        tracker: &Tracker,
    ) -> Result<()>;

    /// The schema to which values of other schemas are fitted before they are written.
    fn target(&self) -> Option<&SchemaRef> {
        self.schema()
    }

    /// Reads a payload without its indexes.
    fn read(&self, payload: &[u8], tracker: &Tracker) -> Result<Value>;
}

pub(super) fn create<M: Mapping>(
    mapping: M,
    config: &Config,
    part: Part,
    environment: &Environment,
) -> Result<Box<dyn Converter>> {
    let registry = Registry {
        mapping,
        settings: Settings::new(config, part)?,
        client: connection::client(config, &environment.sandbox)?,
        parsed: Cache::default(),
        codecs: Cache::default(),
    };
    Ok(Box::new(RegistryConverter {
        registry,
        writers: SchemaCache::default(),
        schemaless: None,
        tracker: Tracker::new(config),
    }))
}

struct RegistryConverter<M> {
    registry: Registry<M>,
    writers: SchemaCache<Writer>,
    schemaless: Option<Writer>,
    tracker: Tracker,
}

/// How the values of one Connect schema are written.
struct Writer {
    /// An error matters only if the derived schema is used.
    derived: Result<Derived>,
    /// By topic.
    targets: Cache<String, Arc<Target>>,
}

struct Derived {
    text: String,
    parsed: Arc<Parsed>,
    codec: Arc<dyn Codec>,
}

/// The registered schema that records are written with.
struct Target {
    id: i32,
    /// Present if a header names the schema.
    guid: Option<Uuid>,
    codec: Arc<dyn Codec>,
    /// Whether the schema is not the derived one, so that fields must be matched by name.
    is_foreign: bool,
    expires: Option<Instant>,
}

impl Target {
    fn write(
        &self,
        data: &Data,
        format: Format,
        header: &mut Option<Bytes>,
        tracker: &Tracker,
    ) -> Result<Bytes> {
        let mut out = Vec::with_capacity(256);
        if self.guid.is_none() {
            out.push(0);
            out.extend(self.id.to_be_bytes());
        }
        let source = data.schema.as_deref();
        match self.codec.target().filter(|_| self.is_foreign) {
            Some(schema) => {
                let value = projection::project(source, &data.value, schema, format, tracker)?;
                self.codec.write(&mut out, Some(schema), &value, tracker)?;
            }
            None => self.codec.write(&mut out, source, &data.value, tracker)?,
        }
        let out = Bytes::from(out);
        let Some(guid) = self.guid else { return Ok(out) };
        let (id, data) = wire::join_in_header(guid, format, &out);
        *header = Some(id.into());
        Ok(out.slice_ref(data))
    }
}

impl<M: Mapping> RegistryConverter<M> {
    async fn write(
        &mut self,
        topic: &str,
        data: &Data,
        header: &mut Option<Bytes>,
    ) -> Result<Option<Bytes>> {
        if data.value.is_null() {
            return Ok(None);
        }
        let schema = data.schema.as_deref();
        let create = || Writer { derived: self.registry.derive(schema), targets: Cache::default() };
        let writer = match &data.schema {
            Some(schema) => self.writers.get_or_try_insert(schema, || Ok(create()))?,
            None => self.schemaless.get_or_insert_with(create),
        };
        let is_fresh = |target: &&Arc<Target>| target.expires.is_none_or(|at| Instant::now() < at);
        let target = match writer.targets.get(topic).filter(is_fresh) {
            Some(target) => target.clone(),
            None => {
                // Boxed, so that a record with a cached target allocates only a small future.
                let target = Box::pin(self.registry.target(topic, schema, &writer.derived));
                let target = Arc::new(target.await?);
                writer.targets.insert(topic.to_owned(), target.clone(), topic.len());
                target
            }
        };
        let context = |error: Error| {
            error.context(format_args!("cannot write with {} schema {}", M::FORMAT, target.id))
        };
        target.write(data, M::FORMAT, header, &self.tracker).map(Some).map_err(context)
    }
}

impl<M: Mapping> Converter for RegistryConverter<M> {
    fn serialize<'a>(
        &'a mut self,
        topic: &'a str,
        data: &'a Data,
    ) -> BoxFuture<'a, Result<Option<Bytes>>> {
        Box::pin(async move {
            if self.registry.settings.writes_header {
                return Err(Error::fatal(
                    "this output has no record headers; use PrefixSchemaIdSerializer",
                ));
            }
            self.write(topic, data, &mut None).await
        })
    }

    fn serialize_with_header<'a>(
        &'a mut self,
        topic: &'a str,
        data: &'a Data,
        header: &'a mut Option<Bytes>,
    ) -> BoxFuture<'a, Result<Option<Bytes>>> {
        Box::pin(self.write(topic, data, header))
    }

    fn deserialize<'a>(
        &'a mut self,
        topic: &'a str,
        bytes: Option<Bytes>,
    ) -> BoxFuture<'a, Result<Data>> {
        self.deserialize_with_header(topic, bytes, None)
    }

    fn deserialize_with_header<'a>(
        &'a mut self,
        _topic: &'a str,
        bytes: Option<Bytes>,
        header: Option<Bytes>,
    ) -> BoxFuture<'a, Result<Data>> {
        Box::pin(async move {
            self.tracker.losses.take();
            let Some(bytes) = bytes else { return Ok(Data::default()) };
            let header = header.as_deref().filter(|_| self.registry.settings.reads_header);
            let frame = Frame::read(header, &bytes).map_err(|error| match error {
                FrameError::Header => Error::data(error),
                FrameError::Prefix(_) => Error::data(
                    "Unknown magic byte: the data does not start with a zero byte and a schema \
                     ID; check that the converter matches the topic's serializer",
                ),
            })?;
            let id = frame.id;
            let context = |error: Error| {
                error.context(format_args!("cannot read with {} schema {id}", M::FORMAT))
            };
            let payload = frame.payload(M::FORMAT).map_err(|error| context(Error::data(error)))?;
            let mut payload = &*payload;
            let indexes = M::read_indexes(&mut payload).map_err(context)?;
            let codec = self.registry.codec(id, indexes).await.map_err(context)?;
            Ok(Data {
                schema: codec.schema().cloned(),
                value: codec.read(payload, &self.tracker).map_err(context)?,
            })
        })
    }

    fn check_losses(&mut self, rule: LossRule) {
        self.tracker.rule = Some(rule);
        self.registry.mapping.read_exactly(self.tracker.keeps_details);
    }

    fn losses(&self) -> Losses {
        self.tracker.losses.get()
    }

    fn keep_details(&mut self) {
        self.tracker.keeps_details = true;
    }

    fn mark_presence(&mut self) {
        self.registry.mapping.mark_presence();
    }

    fn mark_logical_types(&mut self) {
        self.registry.mapping.mark_logical_types();
    }

    fn derive_schema(&self, schema: &Schema) -> Result<String> {
        self.registry.derive(Some(schema)).map(|derived| derived.text)
    }

    fn registered_schema<'a>(
        &'a mut self,
        id: i32,
        like: Option<&'a Schema>,
    ) -> BoxFuture<'a, Result<Option<SchemaRef>>> {
        Box::pin(async move {
            let id = SchemaId::Id(id);
            // The caller writes under the result's simple name, which selects no nested message.
            let name = like.and_then(|like| like.name.as_deref()).map(super::values::simple_name);
            let indexes = M::select(&*self.registry.parsed(id).await?, name);
            Ok(self.registry.codec(id, indexes).await?.schema().cloned())
        })
    }
}

struct Registry<M> {
    mapping: M,
    settings: Settings,
    client: RegistryClient,
    /// By ID. These caches keep the errors that a retry cannot change.
    parsed: Cache<SchemaId, Result<Arc<Parsed>>>,
    codecs: Cache<(SchemaId, Indexes), Result<Arc<dyn Codec>>>,
}

impl<M: Mapping> Registry<M> {
    fn derive(&self, schema: Option<&Schema>) -> Result<Derived> {
        let derive = || {
            let text = self.mapping.derive(schema)?;
            let parsed = parse(M::FORMAT, &text, Vec::new())?;
            Ok(Derived { codec: self.mapping.codec(&parsed, &[0])?, text, parsed })
        };
        derive().map_err(|e: Error| e.context(format_args!("cannot derive a {} schema", M::FORMAT)))
    }

    async fn target(
        &mut self,
        topic: &str,
        schema: Option<&Schema>,
        derived: &Result<Derived>,
    ) -> Result<Target> {
        let derived = || derived.as_ref().map_err(Clone::clone);
        let subject = self.subject(topic, derived)?;
        let (id, is_strict, expires) = match self.settings.lookup {
            Lookup::Derived { registers } => {
                let own = derived()?;
                let (id, codec) = self.derived_version(&subject, schema, own, registers).await?;
                let guid = self.guid(id).await?;
                return Ok(Target { id, guid, codec, is_foreign: false, expires: None });
            }
            Lookup::Id { id, is_strict } => (id, is_strict, None),
            Lookup::Latest { is_strict, lifetime } => {
                let latest = self.client.version(&subject, VersionName::Latest, false).await;
                let latest = latest.map_err(|error| {
                    derived::failed("fetch the latest version of", &subject, &error)
                })?;
                (latest.id, is_strict, lifetime.map(|lifetime| Instant::now() + lifetime))
            }
        };
        let context = |error: Error| error.context(format_args!("cannot write with schema {id}"));
        let parsed = self.parsed(SchemaId::Id(id)).await.map_err(context)?;
        if is_strict
            && schema.is_some()
            && let Some(found) = parsed.schema.incompatibilities(&derived()?.parsed.schema).first()
        {
            return Err(context(Error::data(format!(
                "it is not backward compatible with the record's schema: at {}, {}; register a \
                 compatible version, or set latest.compatibility.strict or \
                 id.compatibility.strict to false",
                found.path, found.description
            ))));
        }
        let name = schema.and_then(|schema| schema.name.as_deref());
        let codec =
            self.codec(SchemaId::Id(id), M::select(&parsed, name)).await.map_err(context)?;
        Ok(Target { id, guid: self.guid(id).await?, codec, is_foreign: true, expires })
    }

    /// The GUID of a schema, if a header is to name it.
    async fn guid(&mut self, id: i32) -> Result<Option<Uuid>> {
        if !self.settings.writes_header {
            return Ok(None);
        }
        self.client.guid("", id).await.map(Some).map_err(|error| {
            classify(&error).context(format_args!("cannot fetch the GUID of schema {id}"))
        })
    }

    fn subject<'a>(
        &self,
        topic: &str,
        derived: impl Fn() -> Result<&'a Derived>,
    ) -> Result<String> {
        let record = || {
            // An Avro type without a name reports its keyword.
            let name = derived()?.parsed.schema.record_name(&[]).filter(|name| !is_keyword(name));
            name.ok_or_else(|| {
                Error::data("the subject name strategy needs a required struct that has a name")
            })
        };
        Ok(match self.settings.strategy {
            Strategy::Topic { suffix } => format!("{topic}-{suffix}"),
            Strategy::Record => record()?,
            Strategy::TopicRecord => format!("{topic}-{}", record()?),
        })
    }

    async fn codec(&mut self, id: SchemaId, indexes: Indexes) -> Result<Arc<dyn Codec>> {
        let key = (id, indexes);
        if let Some(codec) = self.codecs.get(&key) {
            return codec.clone();
        }
        let parsed = Box::pin(self.parsed(id)).await?;
        let codec = self.mapping.codec(&parsed, &key.1);
        let schema = codec.as_ref().ok().and_then(|codec| codec.schema());
        let bytes = schema.map_or(0, |schema| limits::schema_bytes(schema));
        self.codecs.insert(key, codec.clone(), bytes + parsed.schema.resolved_bytes());
        codec
    }

    async fn parsed(&mut self, id: SchemaId) -> Result<Arc<Parsed>> {
        if let Some(parsed) = self.parsed.get(&id) {
            return parsed.clone();
        }
        let (_, definition) =
            self.client.resolve("", id).await.map_err(|error| classify(&error))?;
        let parsed = if definition.schema_type != M::FORMAT {
            let actual = definition.schema_type;
            Err(Error::data(format!("its type is {actual}; use the converter for that type")))
        } else if has_rules(&definition) {
            Err(Error::fatal("it has data contract rules, which converters cannot run"))
        } else {
            let dependencies = self.client.dependencies("", &definition).await;
            parse(M::FORMAT, &definition.schema, dependencies.map_err(|error| classify(&error))?)
        };
        let bytes = parsed.as_ref().map_or(0, |parsed| parsed.schema.resolved_bytes());
        self.parsed.insert(id, parsed.clone(), bytes * PARSED_BYTES_PER_BYTE);
        parsed
    }
}

fn parse(format: Format, text: &str, dependencies: Vec<Dependency>) -> Result<Arc<Parsed>> {
    let schema = format::Schema::parse(format, text, &dependencies).map_err(Error::data)?;
    Ok(Arc::new(Parsed { schema, dependencies }))
}

fn is_keyword(name: &str) -> bool {
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string", "array", "map"]
        .contains(&name)
}

/// Whether the schema has rules that change payloads, such as field-level encryption.
fn has_rules(definition: &Definition) -> bool {
    let kinds = ["domainRules", "encodingRules"].into_iter();
    let mut rules =
        kinds.filter_map(|kind| definition.rule_set.as_ref()?[kind].as_array()).flatten();
    rules.any(|rule| rule["kind"] != "CONDITION" && rule["disabled"] != true)
}

/// Only an error that concerns one schema is a data error, because a task may skip such records.
#[must_use]
pub fn classify(error: &RegistryError) -> Error {
    const SUBJECT_VERSION_OR_SCHEMA_NOT_FOUND: std::ops::RangeInclusive<u32> = 40401..=40403;
    const INCOMPATIBLE: [u32; 2] = [409, 40901];
    const INVALID_OR_TOO_LARGE: [u32; 2] = [42201, 42209];
    match error.code() {
        _ if error.is_temporary() => Error::retriable(error),
        Some(code)
            if SUBJECT_VERSION_OR_SCHEMA_NOT_FOUND.contains(&code)
                || INCOMPATIBLE.contains(&code)
                || INVALID_OR_TOO_LARGE.contains(&code) =>
        {
            Error::data(error)
        }
        Some(401 | 403 | 40100..=40199 | 40300..=40399) => Error::fatal(format!(
            "{error}; check the converter's basic.auth.* or bearer.auth.* keys, and that user's \
             permissions"
        )),
        _ => Error::fatal(error),
    }
}
