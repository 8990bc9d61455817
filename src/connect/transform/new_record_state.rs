//! Debezium's `ExtractNewRecordState`, which replaces a change event with its row.

use std::{mem, sync::Arc};

use ottla_connect_api::{
    Config, ConfigDef, Data, Error, Field, Header, Importance, Key, KeyType, Plugin, RawConfig,
    Record, Report, Result, Route, Schema, SchemaCache, SchemaRef, Transform, Type, Value,
};

use super::{
    Nulls, is_envelope, keys, replace_null_key, report_bare_event,
    row::{self, Row},
    text_or_empty,
};

const MODE: &str = "delete.tombstone.handling.mode";
const FORMER_DELETES: &str = "delete.handling.mode";
const FORMER_TOMBSTONES: &str = "drop.tombstones";

pub(super) const PLUGIN: Plugin<dyn Transform> = Plugin {
    classes: &[
        "io.debezium.transforms.ExtractNewRecordState",
        "io.debezium.transforms.UnwrapFromEnvelope",
    ],
    definition,
    create: |config, _, _| Ok(Box::new(NewRecordState::new(config)?)),
};

fn definition() -> ConfigDef {
    let modes = &["drop", "tombstone", "rewrite", "rewrite-with-tombstone", "delete-to-tombstone"];
    let text = |name, doc| Key::new(name, KeyType::String, doc);
    let fields = "Fields of the event to add to the row, such as op,source.ts_ms:time.";
    let use_mode = "it has its meaning of Debezium 2, where deletes and tombstones are dropped \
                    unless these keys keep them; use delete.tombstone.handling.mode";
    let use_replace = "remove fields with ReplaceField";
    keys([
        text(MODE, "What becomes of delete events and their tombstones.")
            .default("tombstone")
            .choices(modes)
            .importance(Importance::High),
        Key::new("add.fields", KeyType::List, fields),
        text("add.fields.prefix", "The prefix of the added fields.").default("__"),
        Key::new("add.headers", KeyType::List, "Fields of the event to add as headers."),
        text("add.headers.prefix", "The prefix of the added headers.").default("__"),
        text("route.by.field", "The string column whose value replaces the topic."),
        replace_null_key(),
        text(FORMER_DELETES, "Deprecated. What becomes of delete events.")
            .choices(&["drop", "none", "rewrite"]),
        Key::new(FORMER_TOMBSTONES, KeyType::Boolean, "Deprecated. Whether to drop tombstones."),
    ])
    .deprecated(FORMER_TOMBSTONES, use_mode)
    .deprecated(FORMER_DELETES, use_mode)
    .unsupported("drop.fields.header.name", &[], use_replace)
    .unsupported("drop.fields.from.key", &["false"], use_replace)
    .unsupported("drop.fields.keep.schema.compatible", &["true"], use_replace)
}

/// Whether `replace.null.with.default` has an effect with these keys.
pub(super) fn applies_defaults(section: &RawConfig) -> bool {
    let modes = [MODE, FORMER_DELETES].into_iter().filter_map(|key| section.get(key));
    modes.map(|mode| mode.trim().to_ascii_lowercase()).any(|mode| mode.starts_with("rewrite"))
}

/// What a delete event becomes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Deletes {
    Dropped,
    /// A null with the row's schema.
    Null,
    /// A null without a schema.
    Tombstone,
    Rewritten,
}

#[derive(Clone, Copy)]
struct Mode {
    deletes: Deletes,
    keeps_tombstones: bool,
}

impl Mode {
    fn new(config: &Config) -> Result<Self> {
        let deletes = config.get(FORMER_DELETES).map(|_| match config.choice(FORMER_DELETES) {
            "none" => Deletes::Null,
            "rewrite" => Deletes::Rewritten,
            _ => Deletes::Dropped,
        });
        let keeps = config.get(FORMER_TOMBSTONES).map(|_| !config.flag(FORMER_TOMBSTONES));
        let is_set = config.raw().get(MODE).is_some_and(|mode| !mode.trim().is_empty());
        if !is_set && (deletes.is_some() || keeps.is_some()) {
            let deletes = deletes.unwrap_or(Deletes::Dropped);
            return Ok(Self { deletes, keeps_tombstones: keeps == Some(true) });
        }
        let mode = match config.choice(MODE) {
            "drop" => Self { deletes: Deletes::Dropped, keeps_tombstones: false },
            "rewrite" => Self { deletes: Deletes::Rewritten, keeps_tombstones: false },
            "rewrite-with-tombstone" => {
                Self { deletes: Deletes::Rewritten, keeps_tombstones: true }
            }
            "delete-to-tombstone" => Self { deletes: Deletes::Tombstone, keeps_tombstones: false },
            _ => Self { deletes: Deletes::Null, keeps_tombstones: false },
        };
        // The former keys agree with the mode if a delete has the same visible result.
        let is_implied = keeps.is_some() && !mode.rewrites();
        let deletes = deletes.unwrap_or(if is_implied { Deletes::Dropped } else { mode.deletes });
        let former = Self { deletes, keeps_tombstones: keeps.unwrap_or(mode.keeps_tombstones) };
        if (former.rewrites(), former.emits_null()) != (mode.rewrites(), mode.emits_null()) {
            return Err(Error::fatal(format!(
                "{MODE} contradicts the former keys {FORMER_DELETES} and {FORMER_TOMBSTONES}; \
                 remove those"
            )));
        }
        Ok(mode)
    }

    fn rewrites(self) -> bool {
        self.deletes == Deletes::Rewritten
    }

    /// Whether a delete results in a record without a value.
    const fn emits_null(self) -> bool {
        self.keeps_tombstones || matches!(self.deletes, Deletes::Null | Deletes::Tombstone)
    }
}

/// An item of `add.fields` or `add.headers`.
struct Reference {
    /// The struct in the event that holds the field, unless the event itself does.
    parent: Option<String>,
    field: String,
    name: Arc<str>,
}

impl Reference {
    fn parse_all(config: &Config, key: &str) -> Result<Vec<Self>> {
        let prefix = text_or_empty(config, &format!("{key}.prefix")).unwrap_or_default();
        let parse = |item: &str| {
            let (path, alias) = item.split_once(':').map_or((item, None), |(a, b)| (a, Some(b)));
            let (parent, field) = match path.split('.').collect::<Vec<_>>()[..] {
                [field @ ("op" | "ts_ms" | "ts_us" | "ts_ns")] => (None, field),
                [field @ ("id" | "total_order" | "data_collection_order")] => {
                    (Some("transaction"), field)
                }
                [field] => (Some("source"), field),
                [parent, field] => (Some(parent), field),
                _ => return Err(Error::fatal(format!("{key}: {item} has more than one dot"))),
            };
            let name = alias.map_or_else(|| path.replace('.', "_"), str::to_owned);
            let name = format!("{prefix}{name}").into();
            Ok(Self { parent: parent.map(str::to_owned), field: field.to_owned(), name })
        };
        config.list(key).into_iter().map(parse).collect()
    }

    /// Returns `None` if events of this schema have no such field.
    fn resolve(&self, event: &Schema) -> Option<Addition> {
        let nested = self.parent.as_ref().and_then(|parent| {
            let (outer, parent) = event.field(parent)?;
            let (inner, schema) = parent.field(&self.field)?;
            Some((outer, Some(inner), schema))
        });
        let (outer, inner, schema) =
            nested.or_else(|| event.field(&self.field).map(|(at, schema)| (at, None, schema)))?;
        let schema = Schema { optional: true, default: None, ..Schema::clone(schema) };
        Some(Addition { field: Field::new(self.name.clone(), schema), outer, inner })
    }
}

/// A [`Reference`] with its position in the events of one schema.
struct Addition {
    field: Field,
    outer: usize,
    inner: Option<usize>,
}

impl Addition {
    fn read(&self, event: &[Value]) -> Value {
        match (&event[self.outer], self.inner) {
            (value, None) => value.clone(),
            (Value::Struct(values), Some(index)) => values.get(index).cloned().unwrap_or_default(),
            _ => Value::Null,
        }
    }
}

/// `before` or `after`.
struct Image {
    index: usize,
    input: SchemaRef,
    output: SchemaRef,
}

/// What is derived from the schema of an event.
struct Plan {
    op: usize,
    before: Image,
    after: Image,
    fields: Vec<Addition>,
    headers: Vec<Addition>,
}

struct Settings {
    mode: Mode,
    fields: Vec<Reference>,
    headers: Vec<Reference>,
    route_field: Option<String>,
    nulls: Nulls,
    report: Report,
}

impl Settings {
    fn plan(&self, event: &Schema) -> Result<Plan> {
        let resolve_one = |reference: &Reference| {
            let addition = reference.resolve(event);
            if addition.is_none() {
                let Reference { name, field, .. } = reference;
                let message = format!(
                    "{name} is not added, because the change events have no field '{field}'; \
                     correct add.fields or add.headers"
                );
                self.report.set_problem("unknown_field", message);
            }
            addition
        };
        let resolve = |all: &[Reference]| all.iter().filter_map(resolve_one).collect();
        let (fields, headers): (Vec<_>, Vec<_>) = (resolve(&self.fields), resolve(&self.headers));
        let image = |name| {
            let (index, input) = row::require_field(event, name)?;
            let mut all = input.fields().to_vec();
            if self.mode.rewrites() {
                all.push(Field::new("__deleted", Schema::new(Type::String).with_optional(true)));
            }
            all.extend(fields.iter().map(|addition| addition.field.clone()));
            let output = row::derive_struct(input, all)?.into();
            Result::<_>::Ok(Image { index, input: input.clone(), output })
        };
        let (op, _) = row::require_field(event, "op")?;
        Ok(Plan { op, before: image("before")?, after: image("after")?, fields, headers })
    }

    fn tombstone(&self, mut record: Record, follows_delete: bool) -> Option<Record> {
        // Differs from Debezium, which loses a delete whose event compaction has removed.
        let is_only_trace = !follows_delete && !record.key.value.is_null();
        if !(self.mode.keeps_tombstones || (is_only_trace && self.mode.emits_null())) {
            return None;
        }
        for reference in self.headers.iter().filter(|reference| reference.field == "op") {
            let data = Data::new(Schema::new(Type::String), "d".into());
            record.headers.push(Header { name: reference.name.clone(), data });
        }
        Some(record)
    }

    fn route(&self, schema: &Schema, row: &[Value]) -> Result<Option<Arc<str>>> {
        let Some(name) = &self.route_field else { return Ok(None) };
        let (index, field) = row::require_field(schema, name)?;
        match row.get(index).filter(|value| !value.is_null()).or(field.default.as_ref()) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(topic)) => Ok(Some(topic.clone())),
            Some(_) => Err(row::in_field(name)(Error::data("route.by.field requires a string"))),
        }
    }
}

struct NewRecordState {
    settings: Settings,
    plans: SchemaCache<Plan>,
    /// The topic and key of the previous record, if it was a delete event.
    deleted: Option<(Arc<str>, Value)>,
}

impl NewRecordState {
    fn new(config: &Config) -> Result<Self> {
        let settings = Settings {
            mode: Mode::new(config)?,
            fields: Reference::parse_all(config, "add.fields")?,
            headers: Reference::parse_all(config, "add.headers")?,
            route_field: config.get("route.by.field").map(str::to_owned),
            nulls: Nulls::new(config),
            report: Report::default(),
        };
        Ok(Self { settings, plans: SchemaCache::default(), deleted: None })
    }
}

impl Transform for NewRecordState {
    fn report(&self) -> Option<Report> {
        Some(self.settings.report.clone())
    }

    fn route(&mut self, _topic: &Arc<str>) -> Option<Route> {
        self.settings.route_field.is_some().then_some(Route::Mixed)
    }

    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        let settings = &self.settings;
        let deleted = self.deleted.take();
        if record.value.value.is_null() {
            let follows_delete = deleted
                .is_some_and(|(topic, key)| topic == record.topic && key == record.key.value);
            return Ok(settings.tombstone(record, follows_delete));
        }
        if !is_envelope(record.value.schema.as_ref()) {
            report_bare_event(&settings.report, &record.value);
            return Ok(Some(record));
        }
        let Row::Struct(schema, event) = Row::new(&mut record.value)? else {
            return Ok(Some(record));
        };
        let plan = self.plans.get_or_try_insert(schema, || settings.plan(schema))?;
        let is_delete = event[plan.after.index].is_null();
        let is_dropped = is_delete && settings.mode.deletes == Deletes::Dropped;
        if event[plan.op].as_str() == Some("t") {
            return Err(Error::data(
                "a truncate event has no row, and without it a copy keeps the table's old rows; let \
                 a JDBC or Iceberg sink read change events, or add t to the source's skipped.operations. \
                 For this event, empty the copy and set the connector's offset after it",
            ));
        }
        if is_dropped {
            return Ok(None);
        }
        self.deleted = is_delete.then(|| (record.topic.clone(), record.key.value.clone()));
        record.headers.extend(plan.headers.iter().map(|addition| Header {
            name: addition.field.name.clone(),
            data: Data::new(addition.field.schema.clone(), addition.read(event)),
        }));
        let added: Vec<_> = plan.fields.iter().map(|addition| addition.read(event)).collect();
        let image = if is_delete { &plan.before } else { &plan.after };
        let row = mem::take(&mut event[image.index]);
        if let Value::Struct(row) = &row
            && let Some(topic) = settings.route(&image.input, row)?
        {
            record.topic = topic;
        }
        record.value = match row {
            Value::Struct(mut row) if !is_delete || settings.mode.rewrites() => {
                if settings.mode.rewrites() {
                    // Debezium applies defaults only in these modes.
                    settings.nulls.fill(&image.input, &mut row);
                    row.push(if is_delete { "true" } else { "false" }.into());
                }
                row.extend(added);
                Data::new(image.output.clone(), Value::Struct(row))
            }
            _ if settings.mode.deletes == Deletes::Tombstone => Data::default(),
            _ => Data::new(image.input.clone(), Value::Null),
        };
        Ok(Some(record))
    }
}
