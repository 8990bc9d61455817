//! Turns an Avro schema with `arg.properties` into a Connect schema and its generator.
//!
//! It bounds the size of a value, and rejects a schema whose values could be too large.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use ottla_connect_api::{Field, Schema, SchemaRef, Type, Value, logical};
use serde_json::{Map, Value as Json};

use super::{
    generator::{Generator, Number},
    ignored::Ignored,
    pattern::Pattern,
};

pub(super) const ARGUMENTS: &str = "arg.properties";
const UUID: &str = "[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}";
const MAX_DEPTH: usize = 32;
const MAX_VALUE_BYTES: usize = 4 << 20;
/// What every value counts for, besides its contents.
const VALUE_BYTES: usize = size_of::<Value>();
const DAY_MS: i64 = 86_400_000;
/// The days from 2020 to 2029.
const DEFAULT_DAYS: Range<i64> = 18_262..21_915;

type Result<T> = std::result::Result<T, String>;

#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) schema: SchemaRef,
    pub(super) generator: Generator,
    /// A bound on the memory of one value. It is not zero.
    pub(super) max_bytes: usize,
    depth: usize,
}

impl Node {
    fn new(schema: Schema, generator: Generator, content_bytes: usize) -> Self {
        let max_bytes = content_bytes.saturating_add(VALUE_BYTES);
        Self { schema: schema.into(), generator, max_bytes, depth: 0 }
    }
}

/// Also returns the annotations that have no effect.
pub(super) fn parse(schema: &Json) -> Result<(Node, Ignored)> {
    let mut parser = Parser { reads_field_arguments: true, ..Parser::default() };
    match parser.node(schema, "") {
        Ok(node) => Ok((node, parser.ignored)),
        Err(reason) => {
            let mut parser = Parser::default();
            let advice = format!("Until that is fixed, {ARGUMENTS} on fields are ignored");
            parser.ignored.add(format!("{reason}. {advice}"));
            Ok((parser.node(schema, "")?, parser.ignored))
        }
    }
}

#[derive(Default)]
struct Parser {
    /// Complete definitions by full name, so a recursive reference finds nothing.
    named: BTreeMap<String, Node>,
    reads_field_arguments: bool,
    ignored: Ignored,
}

impl Parser {
    /// The JSON parser's own limit on nesting bounds the recursion.
    fn node(&mut self, json: &Json, namespace: &str) -> Result<Node> {
        let node = match json {
            Json::Array(branches) => self.union(branches, namespace)?,
            Json::String(kind) => self.typed(kind, &Json::Null, namespace)?,
            _ => {
                let kind = json["type"].as_str().ok_or("a schema needs the name of a type")?;
                self.typed(kind, json, namespace)?
            }
        };
        if node.max_bytes > MAX_VALUE_BYTES {
            return Err(format!("a value could be larger than {MAX_VALUE_BYTES} bytes"));
        }
        if node.depth > MAX_DEPTH {
            return Err(format!("types are nested more than {MAX_DEPTH} deep"));
        }
        Ok(node)
    }

    fn union(&mut self, branches: &[Json], namespace: &str) -> Result<Node> {
        let is_null = |branch: &Json| branch == "null" || branch["type"] == "null";
        let others: Vec<_> = branches.iter().filter(|branch| !is_null(branch)).collect();
        let [other] = others[..] else {
            return Err("a union must have exactly one type besides null".into());
        };
        let mut node = self.node(other, namespace)?;
        if branches.len() > 1 {
            Arc::make_mut(&mut node.schema).optional = true;
            let null = Generator::Options([Value::Null].into());
            node.generator = Generator::Union([null, node.generator].into());
        }
        Ok(node)
    }

    fn typed(&mut self, kind: &str, json: &Json, namespace: &str) -> Result<Node> {
        let arguments = &json["arg.properties"];
        let name = json["name"].as_str().unwrap_or_default();
        let full_name = qualify(name, json["namespace"].as_str().unwrap_or(namespace));
        let logical_type = json["logicalType"].as_str();
        if let Some(other) = logical_type.filter(|it| !is_generated(kind, it))
            && arguments.is_null()
        {
            self.ignored.add(format!(
                "a {kind} with the logicalType '{other}' is random. Give it {ARGUMENTS}"
            ));
        }
        let (mut node, accepted): (_, &[&str]) = match kind {
            "string" if logical_type == Some("uuid") && arguments.is_null() => {
                (string(&serde_json::json!({"regex": UUID}))?, &[])
            }
            "boolean" => (boolean(arguments)?, &["odds"]),
            "int" | "long" => (integer(kind, json, arguments)?, &["range", "iteration"]),
            "float" | "double" => (real(kind, arguments)?, &["range", "iteration"]),
            "string" => (string(arguments)?, &["length", "regex", "iteration", "prefix", "suffix"]),
            "bytes" | "fixed" if json["logicalType"] == "decimal" => (decimal(json)?, &["range"]),
            "bytes" => (bytes(length(&arguments["length"], 8..16)?), &["length"]),
            "fixed" if json["size"].is_u64() => (bytes(length(&json["size"], 0..1)?), &[]),
            "enum" => (options(Schema::new(Type::String).into(), &json["symbols"])?, &[]),
            "array" => (self.array(json, namespace)?, &["length"]),
            "map" => (self.map(json, namespace)?, &["length", "keys"]),
            "record" if !name.is_empty() => (self.record(json, &full_name)?, &[]),
            _ => {
                let known = self.named.get(&qualify(kind, namespace)).or(self.named.get(kind));
                let unknown = || format!("the type '{kind}' is unknown, incomplete or recursive");
                (known.ok_or_else(unknown)?.clone(), &[])
            }
        };
        let mut keys = arguments.as_object().into_iter().flat_map(Map::keys);
        if let Some(key) = keys.find(|key| *key != "options" && !accepted.contains(&key.as_str())) {
            return Err(format!("the type {kind} does not support '{key}' in arg.properties"));
        }
        self.ignored.check_attributes(json);
        self.ignored.check_arguments(kind, json);
        if let Some(all) = arguments.get("options") {
            // The generated size still counts, because it bounds the size of the schema.
            let chosen = options(node.schema.clone(), all)?;
            node.generator = chosen.generator;
            node.max_bytes = node.max_bytes.max(chosen.max_bytes);
        }
        if kind == "string" {
            node = affix(node, arguments);
        }
        if ["record", "enum", "fixed"].contains(&kind) {
            self.named.insert(full_name, node.clone());
        }
        Ok(node)
    }

    fn record(&mut self, json: &Json, full_name: &str) -> Result<Node> {
        let namespace = full_name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        let (mut fields, mut generators) = (Vec::<Field>::new(), Vec::new());
        let (mut max_bytes, mut depth) = (0_usize, 0);
        for field in json["fields"].as_array().ok_or("a record needs 'fields'")? {
            let name = field["name"].as_str().ok_or("a field needs a name")?;
            if fields.iter().any(|other| &*other.name == name) {
                return Err(format!("the field '{name}' is defined twice"));
            }
            if field.get("logicalType").is_some() {
                self.ignored.add(format!(
                    "a field such as '{name}' has no logicalType. Move it into its type"
                ));
            }
            self.ignored.check_attributes(field);
            let node = match field.get(ARGUMENTS).filter(|_| self.reads_field_arguments) {
                Some(arguments) => {
                    annotate(&field["type"], arguments).and_then(|it| self.node(&it, namespace))
                }
                None => self.node(&field["type"], namespace),
            };
            let node = node.map_err(|reason| format!("field '{name}': {reason}"))?;
            max_bytes = max_bytes.saturating_add(node.max_bytes);
            depth = depth.max(node.depth + 1);
            fields.push(Field::new(name, node.schema));
            generators.push(node.generator);
        }
        let schema = Schema::new(Type::Struct(fields)).with_name(full_name);
        Ok(Node { depth, ..Node::new(schema, Generator::Struct(generators.into()), max_bytes) })
    }

    fn array(&mut self, json: &Json, namespace: &str) -> Result<Node> {
        let item = self.node(&json["items"], namespace)?;
        let length = length(&json["arg.properties"]["length"], 1..5)?;
        let max_bytes = item.max_bytes.saturating_mul(length.end);
        let generator = Generator::Array(length, item.generator.into());
        let node = Node::new(Schema::new(Type::Array(item.schema)), generator, max_bytes);
        Ok(Node { depth: item.depth + 1, ..node })
    }

    fn map(&mut self, json: &Json, namespace: &str) -> Result<Node> {
        let arguments = &json["arg.properties"];
        let key = serde_json::json!({"type": "string", "arg.properties": arguments["keys"]});
        let (key, value) = (self.node(&key, namespace)?, self.node(&json["values"], namespace)?);
        let length = length(&arguments["length"], 1..5)?;
        let max_bytes = (key.max_bytes + value.max_bytes).saturating_mul(length.end);
        let generator = Generator::Map(length, [key.generator, value.generator].into());
        let schema = Schema::new(Type::Map { key: key.schema, value: value.schema });
        Ok(Node { depth: value.depth + 1, ..Node::new(schema, generator, max_bytes) })
    }
}

/// Moves a field's arguments into its type.
fn annotate(kind: &Json, arguments: &Json) -> Result<Json> {
    let mut kind = match kind {
        Json::Array(branches) => {
            return branches.iter().map(|it| annotate(it, arguments)).collect();
        }
        Json::Object(kind) => kind.clone(),
        name => Map::from_iter([("type".to_owned(), name.clone())]),
    };
    match kind.insert(ARGUMENTS.to_owned(), arguments.clone()) {
        Some(_) => Err(format!("both the field and its type have {ARGUMENTS}")),
        None => Ok(kind.into()),
    }
}

/// Whether the default values of `kind` are valid for this logical type.
fn is_generated(kind: &str, logical_type: &str) -> bool {
    match (kind, logical_type) {
        ("long", _) => times(logical_type).is_some(),
        ("int", "date" | "time-millis")
        | ("string" | "fixed", "uuid")
        | ("bytes" | "fixed", "decimal")
        | ("fixed", "duration") => true,
        _ => false,
    }
}

/// The default range of a `long` with this logical type.
fn times(logical_type: &str) -> Option<Range<i64>> {
    let (days, per_ms) = match logical_type {
        "time-micros" => (0..1, 1000),
        "timestamp-millis" | "local-timestamp-millis" => (DEFAULT_DAYS, 1),
        "timestamp-micros" | "local-timestamp-micros" => (DEFAULT_DAYS, 1000),
        "timestamp-nanos" | "local-timestamp-nanos" => (DEFAULT_DAYS, 1_000_000),
        _ => return None,
    };
    Some(days.start * DAY_MS * per_ms..days.end * DAY_MS * per_ms)
}

fn qualify(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        return name.into();
    }
    format!("{namespace}.{name}")
}

/// Reads an optional entry of an argument.
fn entry<T>(json: &Json, key: &str, read: fn(&Json) -> Option<T>) -> Result<Option<T>> {
    let invalid = || format!("'{key}' is not a valid number");
    json.get(key).map(|value| read(value).ok_or_else(invalid)).transpose()
}

fn range<T: PartialOrd>(
    json: &Json,
    read: fn(&Json) -> Option<T>,
    default: Range<T>,
) -> Result<Range<T>> {
    let start = entry(json, "min", read)?.unwrap_or(default.start);
    let end = entry(json, "max", read)?.unwrap_or(default.end);
    if start < end && (json.is_object() || json.is_null()) {
        return Ok(start..end);
    }
    Err("a range needs a 'min' below its 'max', which is exclusive".into())
}

fn length(json: &Json, default: Range<usize>) -> Result<Range<usize>> {
    let read = |json: &Json| Some(u32::try_from(json.as_u64()?).ok()? as usize);
    match read(json) {
        Some(exact) => Ok(exact..exact + 1),
        None if json.is_null() => Ok(default),
        None => range(json, read, 0..entry(json, "min", read)?.unwrap_or(0) + default.end),
    }
}

fn boolean(arguments: &Json) -> Result<Node> {
    let odds = entry(arguments, "odds", |odds| odds.as_f64().filter(|o| (0.0..=1.0).contains(o)))?;
    Ok(Node::new(Schema::new(Type::Boolean), Generator::Boolean(odds.unwrap_or(0.5)), 0))
}

fn integer(kind: &str, json: &Json, arguments: &Json) -> Result<Node> {
    let (number, limits) = match kind {
        "int" => (Number::Int, i32::MIN.into()..i32::MAX.into()),
        _ => (Number::Long, i64::MIN..i64::MAX),
    };
    let (schema, default) = match (kind, json["logicalType"].as_str()) {
        ("int", Some("date")) => (logical::date(), DEFAULT_DAYS),
        ("int", Some("time-millis")) => (logical::time(), 0..DAY_MS),
        ("int", _) => (Schema::new(Type::Int32), limits.clone()),
        (_, Some("timestamp-millis")) => {
            (logical::timestamp(), DEFAULT_DAYS.start * DAY_MS..DEFAULT_DAYS.end * DAY_MS)
        }
        (_, other) => {
            let default = other.and_then(times).filter(|_| arguments.get("range").is_none());
            (Schema::new(Type::Int64), default.unwrap_or_else(|| limits.clone()))
        }
    };
    let read = match number {
        Number::Int => |json: &Json| json.as_i64().filter(|number| i32::try_from(*number).is_ok()),
        _ => Json::as_i64,
    };
    let generator = match arguments.get("iteration") {
        Some(iteration) => integer_sequence(number, iteration, read, &limits)?,
        None => Generator::Integer(number, range(&arguments["range"], read, default)?),
    };
    Ok(Node::new(schema, generator, 0))
}

const INVALID_ITERATION: &str =
    "'iteration' needs a 'start', and its 'step' and 'initial' must lead towards its 'restart'";

fn integer_sequence(
    number: Number,
    json: &Json,
    read: fn(&Json) -> Option<i64>,
    limits: &Range<i64>,
) -> Result<Generator> {
    let start = entry(json, "start", read)?.ok_or(INVALID_ITERATION)?;
    let restart = entry(json, "restart", read)?;
    let is_falling = restart.is_some_and(|restart| restart < start);
    let step = entry(json, "step", read)?.unwrap_or(if is_falling { -1 } else { 1 });
    let restart = restart.unwrap_or(if step < 0 { limits.start } else { limits.end });
    let period = i128::from(restart) - i128::from(start);
    let skip = i128::from(entry(json, "initial", read)?.unwrap_or(start)) - i128::from(start);
    if period.signum() * i128::from(step) <= 0 || skip * period.signum() < 0 {
        return Err(INVALID_ITERATION.into());
    }
    Ok(Generator::IntegerSequence { number, start, skip, step, period })
}

fn real(kind: &str, arguments: &Json) -> Result<Node> {
    let (number, kind) = match kind {
        "float" => (Number::Float, Type::Float32),
        _ => (Number::Double, Type::Float64),
    };
    let Some(json) = arguments.get("iteration") else {
        let min = entry(&arguments["range"], "min", Json::as_f64)?.unwrap_or(0.0);
        let range = range(&arguments["range"], Json::as_f64, min..min + 1.0)?;
        return Ok(Node::new(Schema::new(kind), Generator::Real(number, range), 0));
    };
    let read = |key| entry(json, key, Json::as_f64);
    let (start, restart) = (read("start")?.ok_or(INVALID_ITERATION)?, read("restart")?);
    let step = read("step")?.unwrap_or(restart.map_or(1.0, |restart| (restart - start).signum()));
    let period = restart.map_or(f64::MAX.copysign(step), |restart| restart - start);
    let skip = read("initial")?.unwrap_or(start) - start;
    if period * step <= 0.0 || skip * period < 0.0 {
        return Err(INVALID_ITERATION.into());
    }
    let generator = Generator::RealSequence { number, start, skip, step, period };
    Ok(Node::new(Schema::new(kind), generator, 0))
}

fn decimal(json: &Json) -> Result<Node> {
    let read = |json: &Json| i32::try_from(json.as_u64()?).ok().filter(|digits| *digits <= 76);
    let scale = entry(json, "scale", read)?.unwrap_or(0);
    let precision = entry(json, "precision", read)?.filter(|digits| *digits >= scale.max(1));
    let precision = precision.ok_or("a decimal needs a 'precision' of at least its 'scale'")?;
    let (limit, unit) = (10_i64.pow(precision.min(18).unsigned_abs()), 10_f64.powi(scale));
    let range = range(&json["arg.properties"]["range"], Json::as_f64, 0.0..limit as f64 / unit)?;
    let unscaled = |number: f64| ((number * unit).round() as i64).clamp(1 - limit, limit);
    let range = unscaled(range.start)..unscaled(range.end);
    if range.is_empty() {
        return Err("the range contains no decimal of this precision and scale".into());
    }
    let schema = logical::decimal(scale).with_parameter(logical::PRECISION, precision.to_string());
    Ok(Node::new(schema, Generator::Integer(Number::Decimal, range), 8))
}

fn bytes(length: Range<usize>) -> Node {
    let max_bytes = length.end;
    Node::new(Schema::new(Type::Bytes), Generator::Bytes(length), max_bytes)
}

fn string(arguments: &Json) -> Result<Node> {
    let schema = Schema::new(Type::String);
    if let Some(json) = arguments.get("iteration") {
        let generator = integer_sequence(Number::Text, json, Json::as_i64, &(i64::MIN..i64::MAX))?;
        return Ok(Node::new(schema, generator, 20));
    }
    let pattern = match arguments.get("regex") {
        Some(_) if arguments.get("length").is_some() => {
            return Err("'length' cannot be combined with 'regex'; use {min,max} in it".into());
        }
        Some(regex) => Pattern::parse(regex.as_str().ok_or("'regex' must be a string")?)?,
        None => Pattern::letters(length(&arguments["length"], 8..16)?),
    };
    let max_bytes = pattern.max_bytes();
    Ok(Node::new(schema, Generator::Text(pattern.into()), max_bytes))
}

fn affix(mut node: Node, arguments: &Json) -> Node {
    let [prefix, suffix] = ["prefix", "suffix"].map(|key| arguments[key].as_str().unwrap_or(""));
    if !prefix.is_empty() || !suffix.is_empty() {
        node.max_bytes = node.max_bytes.saturating_add(prefix.len() + suffix.len());
        let (prefix, suffix) = (prefix.into(), suffix.into());
        node.generator = Generator::Affixed { prefix, inner: node.generator.into(), suffix };
    }
    node
}

fn options(schema: SchemaRef, json: &Json) -> Result<Node> {
    let all = json.as_array().filter(|all| !all.is_empty());
    let all = all.ok_or("'options' and 'symbols' must be arrays that are not empty")?;
    let values: Option<_> = all.iter().map(|option| literal(&schema, option)).collect();
    let values =
        values.ok_or_else(|| format!("an option is not a valid {}", schema.kind.name()))?;
    let longest = all.iter().map(|option| option.to_string().len()).max().unwrap_or(0);
    let max_bytes = VALUE_BYTES + longest;
    Ok(Node { schema, generator: Generator::Options(values), max_bytes, depth: 0 })
}

fn literal(schema: &Schema, json: &Json) -> Option<Value> {
    Some(match &schema.kind {
        _ if json.is_null() => schema.optional.then_some(Value::Null)?,
        Type::Boolean => Value::Boolean(json.as_bool()?),
        Type::Int8 | Type::Int16 => return None,
        Type::Int32 => Value::Int32(json.as_i64()?.try_into().ok()?),
        Type::Int64 => Value::Int64(json.as_i64()?),
        Type::Float32 => Number::Float.real(json.as_f64()?),
        Type::Float64 => Number::Double.real(json.as_f64()?),
        Type::String => json.as_str()?.into(),
        Type::Bytes if schema.is_named(logical::DECIMAL) => {
            let number = json.as_number()?.to_string().parse().ok()?;
            logical::from_decimal(&number, logical::scale(schema).ok()?).ok()?
        }
        Type::Bytes => Value::Bytes(json.as_str()?.to_owned().into()),
        Type::Array(item) => {
            Value::Array(json.as_array()?.iter().map(|j| literal(item, j)).collect::<Option<_>>()?)
        }
        Type::Map { value, .. } => {
            let entry = |(key, json): (&String, _)| Some((key[..].into(), literal(value, json)?));
            Value::Map(json.as_object()?.iter().map(entry).collect::<Option<_>>()?)
        }
        Type::Struct(fields) => {
            json.as_object()?;
            let field = |field: &Field| literal(&field.schema, &json[&*field.name]);
            Value::Struct(fields.iter().map(field).collect::<Option<_>>()?)
        }
    })
}
