//! Creates the `.proto` text of a Connect schema.
//!
//! A struct becomes the only top-level message. The [`Layout`] places the other types inside it.

use std::collections::BTreeSet;

use super::{
    ENUM, Options, TAG, TYPE, UNION,
    layout::{Layout, WRAPPER_TYPES, camel_case},
    metadata::{FIELD_OPTION, ITEMS, MESSAGE_OPTION, Metadata, OWN},
};
use crate::{
    api::{Error, Field, PRESENCE, Result, Schema, Type, logical},
    converter::{
        limits::{SchemaBudget, deeper},
        values::{self, in_field},
    },
};

pub(super) fn derive(schema: &Schema, options: Options) -> Result<String> {
    let is_struct = matches!(schema.kind, Type::Struct(_));
    let name = match primitive(schema) {
        Some((_, wrapper)) => format!("google.protobuf.{wrapper}"),
        None if is_struct => schema.name.as_deref().unwrap_or("ConnectDefault1").to_owned(),
        None => return Err(Error::data("a Protobuf key or value cannot be an array or a map")),
    };
    let parts = name.split('.').map(|part| identifier(part, options));
    let mut parts = parts.collect::<Result<Vec<_>>>()?;
    let (name, package) = (parts.pop().unwrap_or_default(), parts.join("."));
    let path = if package.is_empty() { format!(".{name}") } else { format!(".{package}.{name}") };
    let mut file = File {
        options,
        scope: Scope::new(path, schema, options)?,
        imports: BTreeSet::new(),
        unnamed: usize::from(schema.name.is_none()),
        budget: SchemaBudget::new(),
    };
    let mut metadata = Metadata::default();
    file.describe(&mut metadata, OWN, schema, None)?;
    let mut body = match primitive(schema) {
        Some((keyword, _)) => format!("{keyword} value = 1;\n"),
        None => file.fields(schema.fields(), deeper(0)?)?,
    };
    if let Some(option) = file.option(&metadata, MESSAGE_OPTION) {
        body.insert_str(0, &format!("option {option};\n"));
    }
    let package = if package.is_empty() { package } else { format!("package {package};\n") };
    let imports: String = file.imports.iter().map(|path| format!("import \"{path}\";\n")).collect();
    let mut messages = format!("message {name} {{\n{body}{}}}\n", file.scope.declarations);
    if !is_struct && file.is_nested() {
        let all = WRAPPER_TYPES.map(|(wrapper, keyword)| match wrapper == name {
            true => messages.clone(),
            false => format!("message {wrapper} {{\n{keyword} value = 1;\n}}\n"),
        });
        messages = all.concat();
    }
    Ok(format!("syntax = \"proto3\";\n{package}{imports}{messages}"))
}

/// Checks or scrubs a name. Confluent's converter also scrubs one that starts with an underscore.
fn identifier(name: &str, options: Options) -> Result<String> {
    let name = values::identifier(name, options.scrubs)?;
    let has_prefix = options.scrubs && options.layout == Layout::Nested && name.starts_with('_');
    Ok(if has_prefix { format!("x{name}") } else { name.into_owned() })
}

/// The keyword and the wrapper message of a primitive type.
fn primitive(schema: &Schema) -> Option<(&'static str, &'static str)> {
    Some(match schema.kind {
        Type::Boolean => ("bool", "BoolValue"),
        Type::Int8 | Type::Int16 | Type::Int32 => ("int32", "Int32Value"),
        Type::Int64 => ("int64", "Int64Value"),
        Type::Float32 => ("float", "FloatValue"),
        Type::Float64 => ("double", "DoubleValue"),
        Type::String => ("string", "StringValue"),
        Type::Bytes => ("bytes", "BytesValue"),
        Type::Array(_) | Type::Map { .. } | Type::Struct(_) => return None,
    })
}

/// The name of the `oneof` that a field stands for.
fn oneof(field: &Field) -> Option<&str> {
    field.schema.name.as_ref()?.strip_prefix(UNION).filter(|_| !field.schema.fields().is_empty())
}

struct File<'a> {
    options: Options,
    /// Where new types are declared.
    scope: Scope<'a>,
    imports: BTreeSet<&'static str>,
    /// The types without a name so far, which the nested layout numbers through the whole file.
    unnamed: usize,
    budget: SchemaBudget,
}

/// A message that declares types.
struct Scope<'a> {
    /// Its absolute name.
    path: String,
    /// The names of its fields and types, which share one namespace.
    names: BTreeSet<String>,
    declared: Vec<Declared<'a>>,
    declarations: String,
}

struct Declared<'a> {
    schema: &'a Schema,
    /// Its name without a suffix, and without a number that avoids a conflict.
    base: String,
    path: String,
}

impl Scope<'_> {
    fn new(path: String, schema: &Schema, options: Options) -> Result<Self> {
        let mut names = BTreeSet::new();
        if matches!(schema.kind, Type::Map { .. }) {
            names.extend(["key", "value"].map(str::to_owned));
        }
        let members = schema.fields().iter().filter(|field| oneof(field).is_some());
        for field in members.flat_map(|field| field.schema.fields()).chain(schema.fields()) {
            names.insert(identifier(&values::identifier(&field.name, true)?, options)?);
        }
        Ok(Self { path, names, declared: Vec::new(), declarations: String::new() })
    }
}

/// Numbers the fields of one message.
struct Numbers {
    /// Those that `Tag` parameters claim, and those that were assigned.
    taken: BTreeSet<u32>,
    assigned: BTreeSet<u32>,
    last: u32,
}

impl Numbers {
    fn new(fields: &[Field]) -> Self {
        let members = fields.iter().filter(|field| oneof(field).is_some());
        let all = members.flat_map(|field| field.schema.fields()).chain(fields);
        let taken = all.filter_map(|field| Self::claimed(&field.schema)).collect();
        Self { taken, assigned: BTreeSet::new(), last: 0 }
    }

    fn claimed(schema: &Schema) -> Option<u32> {
        schema.parameters.get(TAG)?.parse().ok()
    }

    fn assign(&mut self, schema: &Schema) -> u32 {
        if let Some(number) = Self::claimed(schema).filter(|number| self.assigned.insert(*number)) {
            return number;
        }
        self.last += 1;
        while !self.taken.insert(self.last) {
            self.last += 1;
        }
        self.last
    }
}

impl<'a> File<'a> {
    fn is_nested(&self) -> bool {
        self.options.layout == Layout::Nested
    }

    fn fields(&mut self, fields: &'a [Field], depth: usize) -> Result<String> {
        let (mut text, mut numbers) = (String::new(), Numbers::new(fields));
        for field in fields {
            let members = match oneof(field) {
                Some(name) => {
                    if self.is_nested() {
                        // Confluent's converter skips a number for the `oneof` itself.
                        numbers.assign(&field.schema);
                    }
                    text += &format!("oneof {} {{\n", identifier(name, self.options)?);
                    field.schema.fields()
                }
                None => std::slice::from_ref(field),
            };
            for Field { name, schema } in members {
                let number = numbers.assign(schema);
                let line = self.field(name, schema, number, oneof(field).is_some(), depth);
                text += &line.map_err(in_field(name))?;
            }
            text += if oneof(field).is_some() { "}\n" } else { "" };
        }
        Ok(text)
    }

    fn field(
        &mut self,
        name: &str,
        schema: &'a Schema,
        number: u32,
        is_in_oneof: bool,
        depth: usize,
    ) -> Result<String> {
        self.budget.charge(schema)?;
        let name = identifier(name, self.options)?;
        let mut metadata = Metadata::default();
        let (label, kind, has_presence) = match &schema.kind {
            Type::Array(item) => {
                if matches!(item.kind, Type::Array(_) | Type::Map { .. }) {
                    return Err(Error::data("Protobuf has no arrays of arrays or of maps"));
                }
                self.describe(&mut metadata, ITEMS, item, Some(false))?;
                let kind = self.kind(&name, item, &mut metadata, deeper(depth)?)?;
                ("repeated ", self.wrapper(item, &kind, true).unwrap_or(kind), false)
            }
            Type::Map { key, value } => {
                let entry = self.declare(&name, schema, "Entry", |file| {
                    let key = file.field("key", key, 1, false, deeper(depth)?)?;
                    Ok(key + &file.field("value", value, 2, false, deeper(depth)?)?)
                })?;
                ("repeated ", entry, false)
            }
            _ => {
                let kind = self.kind(&name, schema, &mut metadata, depth)?;
                let is_message = kind.starts_with('.') && enum_values(schema).is_none();
                let needs_presence = schema.parameters.contains_key(PRESENCE);
                match self.wrapper(schema, &kind, is_in_oneof) {
                    Some(wrapper) => ("", wrapper, true),
                    _ if is_message || is_in_oneof => ("", kind, true),
                    _ if !schema.optional => ("", kind, false),
                    _ if self.options.optional_for_nullables || needs_presence => {
                        ("optional ", kind, true)
                    }
                    _ => ("", kind, false),
                }
            }
        };
        self.describe(&mut metadata, OWN, schema, Some(has_presence))?;
        let option = self.option(&metadata, FIELD_OPTION).map(|option| format!(" [{option}]"));
        Ok(format!("{label}{kind} {name} = {number}{};\n", option.unwrap_or_default()))
    }

    /// The wrapper that replaces the type `kind`, if any. A member is in an array or a `oneof`.
    fn wrapper(&mut self, schema: &Schema, kind: &str, is_member: bool) -> Option<String> {
        let (keyword, wrapper) = primitive(schema)?;
        // The flat layout has other `uint64` fields without a wrapper.
        let is_unsigned = kind == "uint64" && schema.parameters.contains_key(PRESENCE);
        let has_wrapper = match self.options.layout {
            Layout::Flat => !is_member && (keyword == kind || is_unsigned),
            Layout::Nested => !kind.starts_with('.'),
        };
        if !(has_wrapper && schema.optional && self.options.wrapper_for_nullables) {
            return None;
        }
        let wrapper = match kind {
            "uint32" | "fixed32" => "UInt32Value",
            "uint64" | "fixed64" => "UInt64Value",
            _ => wrapper,
        };
        self.imports.insert("google/protobuf/wrappers.proto");
        Some(format!(".google.protobuf.{wrapper}"))
    }

    /// The keyword or the absolute name of the type of one value.
    fn kind(
        &mut self,
        field: &str,
        schema: &'a Schema,
        metadata: &mut Metadata,
        depth: usize,
    ) -> Result<String> {
        let known = match (&schema.kind, schema.name.as_deref()) {
            (Type::Bytes, Some(logical::DECIMAL)) => {
                metadata.0.insert("scale".to_owned(), logical::scale(schema)?.to_string());
                let precision = schema.parameters.get(logical::PRECISION);
                metadata.0.extend(precision.map(|digits| ("precision".to_owned(), digits.clone())));
                Some(("confluent/type/decimal.proto", ".confluent.type.Decimal"))
            }
            (Type::Int32, Some(logical::DATE)) => {
                Some(("google/type/date.proto", ".google.type.Date"))
            }
            (Type::Int32, Some(logical::TIME)) => {
                Some(("google/type/timeofday.proto", ".google.type.TimeOfDay"))
            }
            (Type::Int64, Some(logical::TIMESTAMP)) => {
                Some(("google/protobuf/timestamp.proto", ".google.protobuf.Timestamp"))
            }
            _ => None,
        };
        if let Some((import, name)) = known {
            self.imports.insert(import);
            return Ok(name.to_owned());
        }
        if let Some(values) = enum_values(schema) {
            if schema.kind == Type::Int32 {
                metadata.0.insert("connect.type".to_owned(), "int32".to_owned());
            }
            return self.enumeration(field, schema, &values);
        }
        let declared = schema.parameters.get(TYPE).map(String::as_str);
        Ok(match (&schema.kind, declared, primitive(schema)) {
            (Type::Int32, Some(keyword @ ("sint32" | "sfixed32")), _)
            | (
                Type::Int64,
                Some(
                    keyword @ ("uint32" | "fixed32" | "uint64" | "sint64" | "fixed64" | "sfixed64"),
                ),
                _,
            )
            | (_, _, Some((keyword, _))) => keyword.to_owned(),
            _ => self
                .declare(field, schema, "", |file| file.fields(schema.fields(), deeper(depth)?))?,
        })
    }

    fn enumeration(
        &mut self,
        field: &str,
        schema: &'a Schema,
        values: &[(&str, i32)],
    ) -> Result<String> {
        let line = |(symbol, number): &(&str, i32)| format!("{symbol} = {number};\n");
        let lines: String = values.iter().map(line).collect();
        if let Some(name) = self.given_name(schema)?.filter(|_| self.is_nested()) {
            let path = format!("{}.{name}", self.scope.path);
            if self.find(schema, &name)?.as_ref() == Some(&path) {
                return Ok(path);
            }
            let mut names = BTreeSet::from_iter(values.iter().map(|value| value.0.to_owned()));
            if names.insert(name.clone()) && names.is_disjoint(&self.scope.names) {
                self.scope.names.extend(names);
                self.scope.declarations += &format!("enum {name} {{\n{lines}}}\n");
                self.scope.declared.push(Declared { schema, base: name, path: path.clone() });
                return Ok(path);
            }
        }
        // Values share the scope of their enum, so a message of its own avoids all conflicts.
        let holder =
            self.declare(field, schema, "Enum", |_| Ok(format!("enum Values {{\n{lines}}}\n")))?;
        Ok(format!("{holder}.Values"))
    }

    fn given_name(&self, schema: &Schema) -> Result<Option<String>> {
        let Some(name) = schema.name.as_deref() else { return Ok(None) };
        identifier(values::simple_name(name), self.options).map(Some)
    }

    /// The absolute name of an equal type in the current scope.
    fn find(&mut self, schema: &Schema, base: &str) -> Result<Option<String>> {
        self.budget.spend(self.scope.declared.len())?;
        let found = self.scope.declared.iter().find(|other| {
            other.base == base
                && (self.is_nested() || other.schema.name == schema.name)
                && other.schema.kind == schema.kind
                && enum_values(other.schema) == enum_values(schema)
        });
        Ok(found.map(|other| other.path.clone()))
    }

    /// Declares the message of `field` unless an equal one exists, and returns its absolute name.
    fn declare(
        &mut self,
        field: &str,
        schema: &'a Schema,
        suffix: &str,
        body: impl FnOnce(&mut Self) -> Result<String>,
    ) -> Result<String> {
        let (base, mut number) = match (self.options.layout, self.given_name(schema)?) {
            (Layout::Flat, None) => ("ConnectDefault".to_owned(), 2),
            (Layout::Nested, None) => {
                self.unnamed += 1;
                (format!("ConnectDefault{}", self.unnamed), 1)
            }
            (Layout::Nested, Some(name)) if suffix == "Entry" => (camel_case(&name), 1),
            (Layout::Nested, Some(name)) if name == field => (name + "Message", 1),
            (_, Some(name)) => (name, 1),
        };
        if let Some(path) = self.find(schema, &base)? {
            return Ok(path);
        }
        // Without metadata, readers take a repeated `…Entry` with a key and a value for a map.
        let is_pair = schema.fields().iter().map(|field| &*field.name).eq(["key", "value"]);
        let avoids_entry =
            suffix.is_empty() && (!self.is_nested() || (is_pair && !self.options.connect_metadata));
        let name = loop {
            let infix = if number == 1 { String::new() } else { number.to_string() };
            let name = format!("{base}{infix}{suffix}");
            let name = if avoids_entry && name.ends_with("Entry") { name + "_" } else { name };
            if self.scope.names.insert(name.clone()) {
                break name;
            }
            number += 1;
        };
        let path = format!("{}.{name}", self.scope.path);
        let body = if self.is_nested() {
            self.budget.spend(path.len() * (1 + schema.fields().len()))?;
            let outer =
                std::mem::replace(&mut self.scope, Scope::new(path.clone(), schema, self.options)?);
            let fields = body(self)?;
            fields + &std::mem::replace(&mut self.scope, outer).declarations
        } else {
            body(self)?
        };
        self.scope.declarations += &format!("message {name} {{\n{body}}}\n");
        self.scope.declared.push(Declared { schema, base, path: path.clone() });
        Ok(path)
    }

    fn describe(
        &self,
        metadata: &mut Metadata,
        prefix: &str,
        schema: &Schema,
        implied_optional: Option<bool>,
    ) -> Result<()> {
        if self.options.connect_metadata {
            metadata.describe(prefix, schema, implied_optional)?;
        }
        Ok(())
    }

    fn option(&mut self, metadata: &Metadata, name: &str) -> Option<String> {
        let option = metadata.to_option(name)?;
        self.imports.insert("confluent/meta.proto");
        Some(option)
    }
}

/// The values of an enum with zero first, if proto3 can declare them.
fn enum_values(schema: &Schema) -> Option<Vec<(&str, i32)>> {
    let mut values = Vec::new();
    for (symbol, number) in values::enum_symbols(schema, ENUM) {
        values::identifier(symbol, false).ok()?;
        values.push((symbol, number.parse().ok()?));
    }
    values.sort_by_key(|&(_, number): &(_, i32)| (number != 0, number));
    let is_distinct = values.windows(2).all(|pair| pair[0].1 != pair[1].1);
    let is_enum = matches!(schema.kind, Type::String | Type::Int32) && values.first()?.1 == 0;
    (is_enum && is_distinct).then_some(values)
}
