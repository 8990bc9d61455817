//! Derives a table's schema from a record, and extends it for later ones. It does no I/O.
//!
//! It makes only the changes that keep a column's ID and every existing file valid: it adds optional
//! columns, widens types and makes columns optional. A new field has the ID 0. What it cannot
//! reconcile stays unchanged, and the record then does not fit, unless a mirror replaces the column.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexMap;
use ottla_connect_api::{self as api, Error, Lossy, LossyModes, Result, Value, logical};
use serde_json::Value as Json;

use super::{
    envelope::{Input, Typed},
    keys,
    units::{self, Unit},
    values,
};
use crate::spec::{Field, PartitionSpec, Schema, Type};

const MAX_PRECISION: u8 = 38;
pub(super) const RESERVED_COLUMNS: [&str; 5] =
    ["_deleted", "_file", "_partition", "_pos", "_spec_id"];

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Rules {
    pub(super) forces_optional: bool,
    pub(super) ignores_case: bool,
    pub(super) drops_unknown: bool,
    /// Whether [`debezium_type`] applies, and a decimal of variable scale is a number.
    pub(super) reads_debezium_types: bool,
    /// Whether an infinite date or timestamp becomes the largest number or its negative.
    pub(super) stores_infinite_times: bool,
    pub(super) lossy: LossyModes,
    /// Whether the table's format has default values, which version 3 adds.
    pub(super) has_defaults: bool,
}

impl Rules {
    pub(super) fn write_default(self, field: &Field) -> Option<&Json> {
        field.write_default().filter(|_| self.has_defaults)
    }
}

/// Which names select a column.
#[derive(Debug, Clone, Default)]
pub(super) struct Names {
    pub(super) rules: Rules,
    /// By field ID, from the table's name mapping.
    aliases: IndexMap<i32, Vec<String>>,
}

impl Names {
    /// `mapping` is the table property `schema.name-mapping.default`.
    pub(super) fn new(rules: Rules, mapping: Option<&String>) -> Self {
        let mapping: Json =
            mapping.and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default();
        let (mut aliases, mut lists) = (IndexMap::new(), vec![&mapping]);
        while let Some(list) = lists.pop() {
            for field in list.as_array().into_iter().flatten() {
                let names = field["names"].as_array().into_iter().flatten();
                let names = names.filter_map(|it| it.as_str().map(Into::into)).collect();
                let id = field["field-id"].as_i64().and_then(|it| it.try_into().ok());
                aliases.extend(id.map(|id: i32| (id, names)));
                lists.push(&field["fields"]);
            }
        }
        Self { rules, aliases }
    }

    /// The position of each name among `fields`. A column's own name precedes any alias.
    pub(super) fn index(&self, fields: &[Field]) -> Index {
        let mut index = Index { positions: IndexMap::new(), ignores_case: self.rules.ignores_case };
        for (position, field) in fields.iter().enumerate() {
            let aliases = self.aliases.get(&field.id).into_iter().flatten();
            aliases.for_each(|alias| index.insert(alias, position));
        }
        fields.iter().enumerate().for_each(|(position, field)| index.insert(&field.name, position));
        index
    }
}

pub(super) struct Index {
    positions: IndexMap<String, usize>,
    ignores_case: bool,
}

impl Index {
    fn insert(&mut self, name: &str, position: usize) {
        if self.ignores_case {
            self.positions.entry(name.to_lowercase()).or_insert(position);
        }
        self.positions.insert(name.into(), position);
    }

    pub(super) fn find(&self, name: &str) -> Option<usize> {
        let lower = || self.positions.get(&name.to_lowercase()).filter(|_| self.ignores_case);
        self.positions.get(name).or_else(lower).copied()
    }
}

/// The schema of a new table.
pub(super) fn create(input: &Input<'_>, names: &Names) -> Schema {
    let mut fields = Evolver { names, identifiers: &[] }.fields(input.fields());
    let is_added = |field: &&mut Field| input.added.iter().any(|(name, _)| **name == *field.name);
    fields.iter_mut().filter(is_added).for_each(|field| field.required = false);
    Schema::new(fields)
}

/// `schema` with the changes that `input` needs.
pub(super) fn extend(schema: &Schema, input: &Input<'_>, names: &Names) -> Schema {
    let mut extended = schema.clone();
    let evolver = Evolver { names, identifiers: &schema.identifier_field_ids };
    evolver.merge_fields(&mut extended.fields, input.fields());
    extended
}

/// `schema` with a new column for each field whose declared type its column cannot take. The old
/// column keeps its values under another name. Key columns and partition sources stay.
pub(super) fn replace_columns(
    schema: &Schema,
    spec: &PartitionSpec,
    input: &Input<'_>,
    names: &Names,
) -> Schema {
    let (mut replaced, index) = (schema.clone(), names.index(&schema.fields));
    let evolver = Evolver { names, identifiers: &[] };
    for (name, source) in input.fields().filter(|(_, it)| it.schema.is_some()) {
        let (Some(position), Some(new)) = (index.find(name), evolver.column(name, source)) else {
            continue;
        };
        let old = &mut replaced.fields[position];
        let is_fixed = schema.identifier_field_ids.contains(&old.id)
            || spec.fields.iter().any(|it| it.source_id == old.id);
        let has_other_unit = Unit::of(old).conflict(source.schema).is_some();
        if !is_fixed && (has_other_unit || !is_compatible(&old.kind, &new.kind)) {
            let mut kept = format!("{}_old_{}", old.name, old.id);
            while index.find(&kept).is_some()
                || input.fields().any(|(name, _)| name.eq_ignore_ascii_case(&kept))
            {
                kept.insert(old.name.len(), '_');
            }
            (old.name, old.required) = (kept, false);
            replaced.fields.push(Field { required: false, ..new });
        }
    }
    replaced
}

/// Whether [`replace_columns`] has renamed the column.
pub(super) fn is_replaced(field: &Field) -> bool {
    field.name.ends_with(&format!("_old_{}", field.id))
}

fn is_compatible(column: &Type, declared: &Type) -> bool {
    match (column, declared) {
        (Type::Struct(_), Type::Struct(_)) => true,
        (Type::List(old), Type::List(new)) | (Type::Map(_, old), Type::Map(_, new)) => {
            is_compatible(&old.kind, &new.kind)
        }
        _ => column == declared || column.promotes_to(declared) || declared.promotes_to(column),
    }
}

/// Rejects a schema that catalogs and readers would reject. They name a column by its path.
pub(super) fn check_names(schema: &Schema, specs: &[PartitionSpec]) -> Result<()> {
    let mut pending = Vec::from_iter(schema.fields.iter().map(|it| (it.name.clone(), it)));
    let (mut paths, mut folded) = (BTreeSet::new(), BTreeMap::new());
    while let Some((path, field)) = pending.pop() {
        let mut partitions = specs.iter().flat_map(|spec| &spec.fields);
        if paths.contains(&path) || field.id == 0 && partitions.any(|it| it.name == path) {
            return Err(Error::data(format!(
                "the field '{path:.200}' cannot get a column, because another column or a partition \
                 field has that name; rename it with a transform"
            )));
        }
        if let Some((other, id)) = folded.insert(path.to_lowercase(), (path.clone(), field.id))
            && (id == 0 || field.id == 0)
        {
            return Err(Error::data(format!(
                "the columns '{path:.200}' and '{other:.200}' would differ only in case, which \
                 some engines cannot read; rename one with a transform, or set {}=true if they \
                 are the same field",
                keys::IGNORE_CASE
            )));
        }
        let children = field.kind.children().into_iter();
        pending.extend(children.map(|child| (format!("{path}.{}", child.name), child)));
        paths.insert(path);
    }
    Ok(())
}

/// Describes each column with which Spark cannot read a table.
pub(super) fn spark_warnings(schema: &Schema) -> BTreeSet<String> {
    let times = schema.all_fields().filter(|it| it.kind == Type::Time).map(|it| {
        format!(
            "Spark cannot read a table with the type time, which '{:.200}' has; for Spark, create \
             the table with a string or a long instead",
            it.name
        )
    });
    let reserved =
        schema.fields.iter().filter(|it| RESERVED_COLUMNS.contains(&&*it.name)).map(|it| {
            format!("Iceberg reserves '{}', so Spark cannot read that column; rename it", it.name)
        });
    times.chain(reserved).collect()
}

/// Whether a field with this value would get a column.
pub(super) fn gets_column(source: Typed<'_>, names: &Names) -> bool {
    Evolver { names, identifiers: &[] }.field("", source).is_some()
}

/// Whether a field with this schema would get a `string` column.
pub(super) fn is_text(schema: &api::Schema, rules: Rules) -> bool {
    let evolver = Evolver { names: &Names::new(rules, None), identifiers: &[] };
    evolver.derive(Typed { schema: Some(schema), value: &Value::Null }) == Some(Type::String)
}

struct Evolver<'a> {
    names: &'a Names,
    identifiers: &'a [i32],
}

impl Evolver<'_> {
    fn fields<'a>(&self, sources: impl Iterator<Item = (&'a str, Typed<'a>)>) -> Vec<Field> {
        let (mut fields, mut index) = (Vec::new(), self.names.index(&[]));
        for (name, source) in sources {
            if index.find(name).is_none()
                && let Some(field) = self.column(name, source)
            {
                index.insert(name, fields.len());
                fields.push(field);
            }
        }
        fields
    }

    /// A member of a struct. Unlike an element of a list, it can have a comment.
    fn column(&self, name: &str, source: Typed<'_>) -> Option<Field> {
        let mut column = self.field(name, source)?;
        units::record(&mut column, source.schema);
        Some(column)
    }

    fn field(&self, name: &str, source: Typed<'_>) -> Option<Field> {
        let is_required = source.schema.is_some_and(|it| !it.optional);
        let is_required = is_required && !self.names.rules.forces_optional;
        let kind = self.derive(source).or_else(|| self.fallback(source))?;
        let mut field = Field::new(0, name, is_required, kind);
        field.doc = source.schema.and_then(|it| it.doc.clone());
        Some(field)
    }

    /// The type for a value that shows none, such as `[]` or `{}`. Text holds it, and also what later
    /// records have in its place. A config that may drop the field waits for a better type instead.
    fn fallback(&self, source: Typed<'_>) -> Option<Type> {
        match (source.schema, source.value) {
            _ if self.names.rules.lossy.allows(Lossy::DropFields) => None,
            (None, Value::Null) => None,
            (None, Value::Array(_)) => {
                Some(Type::List(Field::new(0, "element", false, Type::String).into()))
            }
            _ => Some(Type::String),
        }
    }

    fn derive(&self, source: Typed<'_>) -> Option<Type> {
        let structure = || {
            let fields = self.fields(source.fields());
            (!fields.is_empty()).then_some(Type::Struct(fields))
        };
        let list = |item| Some(Type::List(self.field("element", source.item(item))?.into()));
        let Some(schema) = source.schema else {
            return match source.value {
                Value::Null => None,
                Value::Boolean(_) => Some(Type::Boolean),
                Value::Float32(_) | Value::Float64(_) => Some(Type::Double),
                Value::String(_) => Some(Type::String),
                Value::Bytes(_) => Some(Type::Binary),
                Value::Map(_) | Value::Struct(_) => structure(),
                number if number.detail().is_some() => Some(Type::Double),
                Value::Array(items) => {
                    let mut kind = items.iter().find_map(list)?;
                    self.merge_type(&mut kind, true, source);
                    Some(kind)
                }
                _ => Some(Type::Long),
            };
        };
        if let Some(kind) = debezium_type(schema).filter(|_| self.names.rules.reads_debezium_types)
        {
            return Some(kind);
        }
        match &schema.kind {
            api::Type::Struct(_) => structure(),
            api::Type::Array(_) => list(&Value::Null),
            api::Type::Map { .. } => {
                let key = Field { required: true, ..self.field("key", source.key(&Value::Null))? };
                Some(Type::Map(key.into(), self.field("value", source.item(&Value::Null))?.into()))
            }
            _ => Some(primitive(schema)),
        }
    }

    fn merge_fields<'a>(
        &self,
        fields: &mut Vec<Field>,
        sources: impl Iterator<Item = (&'a str, Typed<'a>)>,
    ) {
        let (mut index, mut is_seen) = (self.names.index(fields), vec![false; fields.len()]);
        for (name, source) in sources {
            if let Some(position) = index.find(name) {
                is_seen[position] = true;
                let column = &mut fields[position];
                if Unit::of(column).conflict(source.schema).is_none() {
                    self.merge(column, source);
                    units::record(column, source.schema);
                }
            } else if let Some(field) = self.column(name, source) {
                index.insert(name, fields.len());
                fields.push(Field { required: false, ..field });
                is_seen.push(true);
            }
        }
        fields
            .iter_mut()
            .zip(is_seen)
            .filter(|it| !it.1 && self.names.rules.write_default(it.0).is_none())
            .for_each(|it| self.relax(it.0));
    }

    fn relax(&self, field: &mut Field) {
        field.required &= self.identifiers.contains(&field.id);
    }

    fn merge(&self, field: &mut Field, source: Typed<'_>) {
        if source.schema.map_or(source.value.is_null(), |it| it.optional) {
            self.relax(field);
        }
        self.merge_type(&mut field.kind, field.id == 0, source);
    }

    /// `is_new` if no file has the column yet.
    fn merge_type(&self, kind: &mut Type, is_new: bool, source: Typed<'_>) {
        // A schema describes the items of an empty collection too.
        let declared = source.item(&Value::Null).schema.map(|_| &Value::Null);
        match (kind, source.value) {
            (Type::Struct(fields), _) => {
                if source.has_fields() || source.schema.is_some_and(|it| !it.fields().is_empty()) {
                    self.merge_fields(fields, source.fields());
                }
            }
            (Type::List(element), value) => {
                let items = if let Value::Array(items) = value { &items[..] } else { &[] };
                items.iter().chain(declared).for_each(|it| self.merge(element, source.item(it)));
            }
            (Type::Map(keys, values), value) => {
                let entries = if let Value::Map(entries) = value { &entries[..] } else { &[] };
                let items = entries.iter().map(|it| &it.1).chain(declared);
                items.for_each(|it| self.merge(values, source.item(it)));
                if keys.kind.is_primitive() {
                    widen(&mut keys.kind, is_new, source.key(&Value::Null));
                }
            }
            (kind, _) => widen(kind, is_new, source.member()),
        }
    }
}

/// Widens a primitive type if the schema declares a wider one, or if only a wider one holds the value.
fn widen(kind: &mut Type, is_new: bool, source: Typed<'_>) {
    let declared = source.schema.map(|schema| match (primitive(schema), precision(schema)) {
        (Type::Decimal { scale, .. }, digits) => {
            Type::Decimal { precision: digits.unwrap_or(0).min(MAX_PRECISION), scale }
        }
        (other, _) => other,
    });
    if let Some(declared) = declared.filter(|it| kind.promotes_to(it)) {
        *kind = declared;
    }
    let wider = match *kind {
        Type::Int => Type::Long,
        Type::Float => Type::Double,
        Type::Long if is_new => Type::Double,
        Type::Decimal { scale, .. } => Type::Decimal { precision: MAX_PRECISION, scale },
        _ => return,
    };
    let fits = |kind: &Type| {
        let mut losses = Vec::new();
        values::convert(kind, source, Rules::default(), &mut losses).is_ok() && losses.is_empty()
    };
    if !source.value.is_null() && !fits(kind) && fits(&wider) {
        *kind = wider;
    }
}

fn precision(schema: &api::Schema) -> Option<u8> {
    schema.parameters.get(logical::PRECISION)?.parse().ok()
}

/// The type in which engines can use one of Debezium's, and which holds each of its values. A time
/// of day keeps its number, because Spark cannot read the type `time`, and MySQL's can exceed a day.
fn debezium_type(schema: &api::Schema) -> Option<Type> {
    Some(match schema.name.as_deref()?.strip_prefix("io.debezium.")? {
        "time.Date" => Type::Date,
        "time.Timestamp" | "time.MicroTimestamp" => Type::Timestamp,
        "time.ZonedTimestamp" => Type::Timestamptz,
        "data.VariableScaleDecimal" => Type::String,
        _ => return None,
    })
}

/// The column type of a schema that is not a struct, an array or a map.
fn primitive(schema: &api::Schema) -> Type {
    use api::Type as Connect;
    match (&schema.kind, values::avro_type(schema).or(schema.name.as_deref()).unwrap_or_default()) {
        (Connect::Boolean, _) => Type::Boolean,
        (Connect::Int32, logical::DATE) => Type::Date,
        (Connect::Int32, logical::TIME) | (Connect::Int64, "time-micros") => Type::Time,
        (Connect::Int8 | Connect::Int16 | Connect::Int32, _) => Type::Int,
        (Connect::Int64, logical::TIMESTAMP | "timestamp-micros") => Type::Timestamptz,
        (Connect::Int64, "local-timestamp-millis" | "local-timestamp-micros") => Type::Timestamp,
        (Connect::Int64, _) if values::is_unsigned(schema) => {
            Type::Decimal { precision: 20, scale: 0 }
        }
        (Connect::Int64, _) => Type::Long,
        (Connect::Float32, _) => Type::Float,
        (Connect::Float64, _) => Type::Double,
        (Connect::Bytes, logical::DECIMAL) => decimal_type(schema).unwrap_or(Type::String),
        (Connect::String | Connect::Bytes, "uuid") => Type::Uuid,
        (Connect::Bytes, _) => Type::Binary,
        _ => Type::String,
    }
}

/// `None` if the schema declares more digits than Iceberg's decimals have.
fn decimal_type(schema: &api::Schema) -> Option<Type> {
    let scale = logical::scale(schema).ok()?;
    let declared = schema.parameters.get(logical::PRECISION).and_then(|it| it.parse::<u32>().ok());
    // A negative scale adds zeros before the point.
    let digits = declared.map_or(0, |digits| digits.saturating_add(scale.min(0).unsigned_abs()));
    let scale = u8::try_from(scale.max(0)).ok()?;
    let fits = digits.max(scale.into()) <= MAX_PRECISION.into();
    fits.then_some(Type::Decimal { precision: MAX_PRECISION, scale })
}
