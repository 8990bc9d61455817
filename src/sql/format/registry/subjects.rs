//! Registers the schemas of a source's records, and chooses the one that a writer uses.
//!
//! A writer uses the first of these: the format's schema ID; the derived schema, if the subject has
//! it; the subject's latest version, if that can hold the columns; the derived schema, which it then
//! registers. So a key has the same schema ID, and partition, as that of another producer.
//!
//! A [refined](super::refine) schema replaces the derived one in a value's subject. In a key's, it is
//! the next version, and only the keys that need it use it. With wrappers, it replaces a key's too,
//! because `UInt64Value` is not compatible with `Int64Value`.

use ottla_core::security::Operation;
use ottla_data::{
    api::{Converter, Schema, SchemaRef, Type},
    converter::registry::classify,
};
use ottla_schema::client::{Definition, VersionName};

use super::{
    Connection, converted, found,
    refine::{is_refinable, refine},
    schema, schema_type, subject, tolerate, wrappers,
};
use crate::{
    format::{Part, bare_column},
    model::{Error, ErrorKind, NullableRepresentation, Result, Source, SqlType},
};

/// The versions before the latest in which a writer looks for its refined schema.
const EARLIER_VERSIONS: usize = 100;

pub(super) struct Target {
    pub(super) converter: Box<dyn Converter>,
    pub(super) schema: SchemaRef,
    pub(super) is_derived: bool,
    /// Whether `schema` is derived and not refined, and all records use it.
    pub(super) is_plain: bool,
    /// For the keys that `schema` cannot hold.
    pub(super) refined_key: Option<SchemaRef>,
}

/// See [`Registry::register`](super::Registry::register). `origin` refines the derived schema.
pub(super) async fn register(
    connection: &Connection,
    source: &Source,
    part: Part,
    origin: Option<&Schema>,
    replaces: bool,
    is_dry_run: bool,
) -> Result<()> {
    let mut subject = Subject { is_dry_run, ..Subject::new(connection, source, part)? };
    let latest = connection.latest(&source.topic, part).await?.map(|it| it.id);
    if latest.is_some() && !replaces {
        return Ok(());
    }
    if let Some(id) = part.of(source).0.schema_id {
        subject.aligned(id).await?;
        let definition = connection.client.schema("", id).await;
        return subject.register(&definition.map_err(|error| converted(classify(&error)))?).await;
    }
    let plain = schema::derive(source, part);
    let definition = subject.definition(&plain)?;
    if part == Part::Value
        || part.of(source).0.codec.nullable() == Some(NullableRepresentation::Wrapper)
    {
        let kept = match latest {
            Some(id) => subject.refined_like(id).await?.map(|(schema, _)| schema),
            None => None,
        };
        let wanted = origin.map(|it| subject.refine(kept.as_ref().unwrap_or(&plain), it));
        let refined =
            Vec::from_iter([wanted, kept].into_iter().flatten().filter(|it| *it != plain));
        if !refined.is_empty() && subject.look_up(&definition).await?.is_none() {
            for schema in refined {
                if subject.try_register(&schema).await? {
                    return Ok(());
                }
            }
        }
    }
    match (subject.register(&definition).await, latest) {
        (Err(error), Some(latest)) if error.kind == ErrorKind::Data => {
            subject.aligned(latest).await.map(drop).map_err(|_| error)
        }
        // A subject that exists keeps the encoding of its keys.
        (Ok(()), None) if part == Part::Key && !is_dry_run => {
            match origin.map(|it| subject.refine(&plain, it)).filter(|it| *it != plain) {
                Some(refined) => subject.try_register(&refined).await.map(drop),
                None => Ok(()),
            }
        }
        (result, _) => result,
    }
}

/// The subject of a source's key or value.
pub(super) struct Subject<'a> {
    connection: &'a Connection,
    source: &'a Source,
    part: Part,
    name: String,
    converter: Box<dyn Converter>,
    /// Whether `register` only checks a schema.
    is_dry_run: bool,
}

impl<'a> Subject<'a> {
    pub(super) fn new(connection: &'a Connection, source: &'a Source, part: Part) -> Result<Self> {
        let mut converter = connection.converter_of(part.of(source).0, part, &[])?;
        converter.mark_presence();
        let name = subject(&source.topic, part);
        Ok(Self { connection, source, part, name, converter, is_dry_run: false })
    }

    fn definition(&self, derived: &Schema) -> Result<Definition> {
        let schema = self.converter.derive_schema(derived);
        let schema_type = schema_type(self.part.of(self.source).0.kind());
        Ok(Definition { schema_type, schema: schema.map_err(converted)?, ..Definition::default() })
    }

    fn refine(&self, derived: &Schema, other: &Schema) -> Schema {
        let own = schema::type_of(self.source, self.part);
        refine(self.part.of(self.source).0, &own, derived, other)
    }

    /// The derived schema with the refinements of schema `id`, if that is a refined schema of the
    /// first columns. The flag is true if it is one of all columns.
    async fn refined_like(&mut self, id: i32) -> Result<Option<(Schema, bool)>> {
        let (connection, (format, columns)) = (self.connection, self.part.of(self.source));
        if !is_refinable(format) || tolerate(connection.require_id(id).await)?.is_none() {
            return Ok(None);
        }
        let registered = schema::registered(&mut *self.converter, id, format).await;
        let Some(other) = tolerate(registered)? else { return Ok(None) };
        let other = other.unwrap_or_else(|| schema::untyped().into());
        let plain = schema::derive(self.source, self.part);
        let refined = self.refine(&plain, &other);
        if refined == plain {
            return Ok(None);
        }
        let mut first = refined.clone();
        if let (Type::Struct(fields), None) = (&mut first.kind, bare_column(format, columns)) {
            fields.truncate(other.fields().len());
        }
        let (definition, is_whole) = (self.definition(&first)?, first == refined);
        Ok((self.look_up(&definition).await? == Some(id)).then_some((refined, is_whole)))
    }

    async fn look_up(&mut self, definition: &Definition) -> Result<Option<i32>> {
        let version = self.connection.client.look_up(&self.name, definition, false).await;
        Ok(found(version)?.map(|it| it.id))
    }

    /// Returns false if the subject does not accept it.
    async fn try_register(&mut self, derived: &Schema) -> Result<bool> {
        let definition = self.definition(derived)?;
        match self.register(&definition).await {
            Err(error) if error.kind == ErrorKind::Data => Ok(false),
            result => result.map(|()| true),
        }
    }

    async fn register(&mut self, definition: &Definition) -> Result<()> {
        let (client, name) = (&self.connection.client, &self.name);
        self.connection.require(Operation::Write, name).await?;
        if !self.is_dry_run {
            let id = client.register(name, definition, false).await;
            return id.map(drop).map_err(|error| converted(classify(&error)));
        }
        // An earlier version can be registered again, even if it is incompatible with the latest.
        if found(client.look_up(name, definition, false).await)?.is_none()
            && let Some(verdict) = found(client.check(name, None, definition, false).await)?
            && !verdict.is_compatible
        {
            return Err(Error::data(format!(
                "it is incompatible with an earlier version: {}; change the columns, or use \
                 another topic",
                verdict.messages.join("; ")
            )));
        }
        Ok(())
    }

    async fn aligned(&mut self, id: i32) -> Result<Schema> {
        let format = self.part.of(self.source).0;
        self.connection.require_id(id).await?;
        let settings = [wrappers(self.source.matches_ksqldb())];
        let mut converter = self.connection.converter_of(format, self.part, &settings)?;
        let own = schema::type_of(self.source, self.part);
        let aligned = match schema::registered(&mut *converter, id, format).await {
            Ok(Some(target)) => schema::aligned(&own, &target),
            Ok(None) if own == SqlType::String => Ok(schema::untyped()),
            Ok(None) => Ok(schema::derive(self.source, self.part)),
            Err(error) => Err(error),
        };
        aligned.map_err(|error| error.context(format_args!("cannot write with schema {id}")))
    }

    pub(super) async fn target(mut self, registers: bool) -> Result<Target> {
        let (connection, source, part) = (self.connection, self.source, self.part);
        let format = part.of(source).0;
        let with_id = |id: i32, schema: Schema| {
            let settings = [
                ("use.schema.id", &*id.to_string()),
                ("id.compatibility.strict", "false"),
                wrappers(source.matches_ksqldb()),
            ];
            let (converter, schema) =
                (connection.converter_of(format, part, &settings)?, schema.into());
            Ok(Target { converter, schema, is_derived: false, is_plain: false, refined_key: None })
        };
        if let Some(id) = format.schema_id {
            return with_id(id, self.aligned(id).await?);
        }
        let plain = schema::derive(source, part);
        let definition = self.definition(&plain)?;
        connection.require(Operation::Read, &self.name).await?;
        if let Some(id) = self.look_up(&definition).await? {
            let mut refined_key = None;
            if part == Part::Key
                && is_refinable(format)
                && let Some(latest) = connection.latest(&source.topic, part).await?
                && latest.id != id
                && let Some((refined, true)) = self.refined_like(latest.id).await?
            {
                refined_key = Some(refined.into());
            }
            let is_plain = refined_key.is_none();
            return Ok(Target { refined_key, ..self.derived(plain, is_plain) });
        }
        let mut new = None;
        if let Some(latest) = connection.latest(&source.topic, part).await? {
            match self.refined_like(latest.id).await? {
                Some((refined, true)) => return Ok(self.derived(refined, false)),
                Some((refined, false)) => new = Some(refined),
                None => match self.aligned(latest.id).await {
                    Ok(schema) => return with_id(latest.id, schema),
                    Err(error) if error.kind == ErrorKind::Data => {}
                    Err(error) => return Err(error),
                },
            }
            let earlier = if is_refinable(format) { EARLIER_VERSIONS } else { 0 };
            for number in (1..latest.version).rev().take(earlier) {
                let version =
                    connection.client.version(&self.name, VersionName::Number(number), false);
                if let Some(version) = found(version.await)?
                    && let Some((refined, true)) = self.refined_like(version.id).await?
                {
                    return Ok(self.derived(refined, false));
                }
            }
        }
        if !registers {
            return Err(Error::data(format!("subject {} has no schema for it", self.name)));
        }
        if let Some(refined) = new
            && self.try_register(&refined).await?
        {
            return Ok(self.derived(refined, false));
        }
        self.register(&definition).await?;
        Ok(self.derived(plain, true))
    }

    fn derived(self, schema: Schema, is_plain: bool) -> Target {
        let (converter, schema) = (self.converter, schema.into());
        Target { converter, schema, is_derived: true, is_plain, refined_key: None }
    }
}
