//! Decides how a new query writes the keys and values that it passes on.
//!
//! Consumers of a sink rely on the schema that is derived from its columns. So a query keeps its
//! source's schema only if the derived one would change values, and only if the sink's subject is new
//! or already has that schema.

use ottla_core::security::Operation;
use ottla_data::{
    api::{Converter, Schema, Type},
    converter::{json, registry::classify},
};
use ottla_schema::{
    client::{Definition, RegistryError, VersionName},
    format::{self, Dependency, Format as SchemaType},
    wire::SchemaId,
};
use serde_json::Value as Json;

use super::{Connection, Registry, converted, found, schema, subject};
use crate::{
    format::Part,
    model::{Copying, Error, ErrorKind, Format, FormatKind, Result, Source, SqlType},
};

/// The earlier versions of a source's schema that a new subject starts with. Without them, an old
/// record would make its schema the subject's latest version.
const EARLIER_VERSIONS: i32 = 20;

/// For a query's key and for its value.
#[derive(Default)]
pub(crate) struct Copies {
    pub copying: [Copying; 2],
    /// What to register for the sink, in order, instead of the schema of its format.
    pub(super) schemas: [Option<Vec<Definition>>; 2],
}

impl Registry {
    /// The query passes on the key of `source`, and with `has_value` also its value. `before` is how
    /// the query that it replaces has copied them.
    pub(crate) async fn copies(
        &self,
        source: &Source,
        sink: &Source,
        has_value: bool,
        before: Option<[Copying; 2]>,
    ) -> Result<Copies> {
        let mut copies = Copies::default();
        for part in Part::BOTH {
            let (index, format) = (part as usize, part.of(sink).0);
            let before = before.map(|it| it[index]);
            if !(part == Part::Key || has_value)
                || before == Some(Copying::None)
                || !is_same_encoding(source, sink, part)
            {
                continue;
            }
            (copies.copying[index], copies.schemas[index]) = match before {
                _ if !format.uses_registry() => (Copying::Values, None),
                _ if schema::type_of(source, part) != schema::type_of(sink, part) => continue,
                _ if format.schema_id.is_some() => (Copying::Schemas, None),
                Some(Copying::Values) => (Copying::Values, None),
                // Keys must keep their encoding, whatever the source's schema has become.
                Some(_) if part == Part::Key => (Copying::Schemas, Some(Vec::new())),
                _ => {
                    let connection = self.connection(format.kind)?;
                    match tolerate(
                        own_schemas(connection, source, sink, part, before.is_some()).await,
                    )?
                    .flatten()
                    {
                        Some(versions) => (Copying::Schemas, Some(versions)),
                        // The source may have gained a field since, which only some records have.
                        None if before.is_some() => (Copying::Schemas, None),
                        None => (Copying::Values, None),
                    }
                }
            };
        }
        Ok(copies)
    }
}

fn is_same_encoding(source: &Source, sink: &Source, part: Part) -> bool {
    let ((from, read), (to, written)) = (part.of(source), part.of(sink));
    let options =
        |it: &Format| (it.kind, it.delimiter, it.is_unwrapped && it.kind != FormatKind::Json);
    !read.is_empty()
        && !sink.matches_ksqldb()
        && options(from) == options(to)
        && (to.schema_name.is_none() || to.schema_name == from.schema_name)
        && read.iter().map(|it| &it.sql_type).eq(written.iter().map(|it| &it.sql_type))
}

/// `None` for a schema that does not fit, or that the user may not use.
fn tolerate<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind, ErrorKind::Data | ErrorKind::Forbidden) => Ok(None),
        result => result.map(Some),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "an argument of map_err")]
fn failed(error: RegistryError) -> Error {
    converted(classify(&error))
}

/// The versions to register for the sink, or `None` if it does not get the source's schemas.
async fn own_schemas(
    connection: &Connection,
    source: &Source,
    sink: &Source,
    part: Part,
    has_copied: bool,
) -> Result<Option<Vec<Definition>>> {
    let (client, format, own) =
        (&connection.client, part.of(source).0, schema::type_of(source, part));
    let id = match format.schema_id {
        Some(id) => id,
        None => match connection.latest(&source.topic, part).await? {
            Some(latest) => latest.id,
            None => return Ok(None),
        },
    };
    // It reads the schema as the sink's writer does, which takes the records that cannot be copied.
    let mut converter = connection.converter_of(format, part, &[])?;
    connection.require_id(id).await?;
    let target = schema::registered(&mut *converter, id, part.of(sink).0).await?;
    let target = target.as_deref();
    if !schema::covers(&own, target)
        || target.is_some_and(|it| schema::aligned(&own, it, part).is_err())
    {
        return Ok(None);
    }
    let definition = client.schema("", id).await.map_err(failed)?;
    let dependencies = client.dependencies("", &definition).await.map_err(failed)?;
    let parsed = format::Schema::parse(definition.schema_type, &definition.schema, &dependencies)
        .map_err(Error::data)?;
    if !has_copied && target.is_some_and(is_plain) && has_plain_types(&parsed, &dependencies) {
        return Ok(None);
    }
    if connection.latest(&sink.topic, part).await?.is_none() {
        let earlier = earlier_versions(connection, &mut *converter, source, part, (id, &parsed));
        let mut versions = tolerate(earlier.await)?.unwrap_or_default();
        versions.push(without_contract(definition));
        return Ok(Some(versions));
    }
    if look_up(connection, &subject(&sink.topic, part), &definition).await?.is_some() {
        return Ok(Some(Vec::new()));
    }
    Ok(has_copied.then(|| vec![without_contract(definition)]))
}

/// The other versions of the source's subject that the columns cover and that `current` can read.
async fn earlier_versions(
    connection: &Connection,
    converter: &mut dyn Converter,
    source: &Source,
    part: Part,
    (current_id, current): (i32, &format::Schema),
) -> Result<Vec<Definition>> {
    let (client, name, own) =
        (&connection.client, subject(&source.topic, part), schema::type_of(source, part));
    let latest = connection.latest(&source.topic, part).await?.map_or(0, |it| it.version);
    let mut versions = Vec::new();
    for number in (latest - EARLIER_VERSIONS).max(1)..latest {
        let version = client.version(&name, VersionName::Number(number), false).await;
        let Some(version) = found(version)? else { continue };
        if version.id == current_id {
            break;
        }
        connection.require_id(version.id).await?;
        let Some(target) =
            tolerate(schema::registered(converter, version.id, part.of(source).0).await)?
        else {
            continue;
        };
        let parsed = client.parse("", &version.definition).await.map_err(failed)?;
        if schema::covers(&own, target.as_deref()) && current.incompatibilities(&parsed).is_empty()
        {
            versions.push(without_contract(version.definition));
        }
    }
    Ok(versions)
}

/// The ID with which `sink` takes the payloads of a schema. It registers the schema if it can.
pub(super) async fn id_in_sink(
    connection: &Connection,
    sink: &Source,
    part: Part,
    id: SchemaId,
) -> Result<Option<i32>> {
    let (id, definition) = connection.client.resolve("", id).await.map_err(failed)?;
    if let Some(stated) = part.of(sink).0.schema_id {
        return Ok((id == stated).then_some(id));
    }
    let name = subject(&sink.topic, part);
    connection.require(Operation::Read, &name).await?;
    if let Some(id) = look_up(connection, &name, &definition).await? {
        return Ok(Some(id));
    }
    let register = async {
        connection.require(Operation::Write, &name).await?;
        connection
            .client
            .register(&name, &without_contract(definition), false)
            .await
            .map_err(failed)
    };
    tolerate(register.await)
}

async fn look_up(
    connection: &Connection,
    subject: &str,
    definition: &Definition,
) -> Result<Option<i32>> {
    let mut version = found(connection.client.look_up(subject, definition, false).await)?;
    let bare = without_contract(definition.clone());
    if version.is_none() && bare != *definition {
        version = found(connection.client.look_up(subject, &bare, false).await)?;
    }
    Ok(version.map(|it| it.id))
}

/// A data contract belongs to its subject. It can state a version number, for example.
fn without_contract(definition: Definition) -> Definition {
    Definition { metadata: None, rule_set: None, ..definition }
}

/// Whether the schema that is derived from its columns has the same shape and holds the same values.
fn is_plain(schema: &Schema) -> bool {
    match &schema.kind {
        Type::Struct(fields) => {
            !schema::is_union(schema) && fields.iter().all(|it| is_plain(&it.schema))
        }
        Type::Array(item) => is_plain(item),
        Type::Map { key, value } => is_plain(key) && is_plain(value),
        Type::Bytes => schema::sql_type(schema, false) != SqlType::String,
        _ => !schema.is_named(json::UNTYPED) && !schema::is_unsigned(schema),
    }
}

/// Like [`is_plain`], for what a Connect schema does not show.
fn has_plain_types(parsed: &format::Schema, dependencies: &[Dependency]) -> bool {
    if parsed.format() == SchemaType::Avro {
        let mut texts = dependencies.iter().map(|it| &*it.text).chain([parsed.canonical()]);
        return texts
            .all(|text| serde_json::from_str(text).is_ok_and(|it| has_known_logical_types(&it)));
    }
    // The converter has accepted the message, so it is not recursive, and its size is limited.
    let mut messages = Vec::from_iter(parsed.message(&[0]));
    while let Some(message) = messages.pop() {
        for field in message.fields() {
            let kind = field.kind();
            let is_optional = field.containing_oneof().is_some()
                || (field.supports_presence() && kind.as_message().is_none());
            if is_optional || kind.as_enum().is_some() {
                return false;
            }
            match kind.as_message().map(|inner| (inner, inner.package_name(), inner.name())) {
                Some((_, "google.protobuf", "Timestamp") | (_, "google.type", "TimeOfDay")) => {
                    return false;
                }
                Some((_, "google.protobuf", name)) if name.ends_with("Value") => return false,
                Some((inner, ..)) => messages.push(inner.clone()),
                None => {}
            }
        }
    }
    true
}

/// Whether each logical type of an Avro schema has a SQL type.
fn has_known_logical_types(schema: &Json) -> bool {
    match schema {
        Json::Array(items) => items.iter().all(has_known_logical_types),
        Json::Object(members) => {
            let name = members.get("logicalType").and_then(Json::as_str);
            matches!(name, None | Some("date" | "time-millis" | "timestamp-millis" | "decimal"))
                && members.values().all(has_known_logical_types)
        }
        _ => true,
    }
}
