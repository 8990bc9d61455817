//! Generates random schemas, evolves them, and generates their values.

use std::collections::BTreeSet;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Map, Value, json};

const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

#[derive(Clone)]
enum Shape {
    Primitive(&'static str),
    Array(Box<Self>),
    Map(Box<Self>),
    Union(Vec<Self>),
    /// An index into [`Model::definitions`].
    Named(usize),
}

#[derive(Clone)]
struct Field {
    name: String,
    aliases: Vec<String>,
    shape: Shape,
    has_default: bool,
}

#[derive(Clone)]
enum Body {
    Record(Vec<Field>),
    Enum { symbols: Vec<String>, has_default: bool },
    Fixed(usize),
}

#[derive(Clone)]
struct Definition {
    name: String,
    aliases: Vec<String>,
    body: Body,
}

/// A schema and the named types that it may use.
#[derive(Clone)]
pub(super) struct Model {
    definitions: Vec<Definition>,
    /// This many of the first definitions are schemas of their own. Each uses only itself and the
    /// ones before it. The other definitions use each other freely.
    references: usize,
    root: Shape,
}

pub(super) struct Generator {
    rng: StdRng,
    names: usize,
    /// Whether the latest model's types have namespaces. All or none do, because Avro has no
    /// unambiguous way to refer to the null namespace from another one.
    uses_namespaces: bool,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: StdRng::seed_from_u64(seed), names: 0, uses_namespaces: false }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.rng.random_range(0..bound)
    }

    fn one_in(&mut self, chances: usize) -> bool {
        self.below(chances) == 0
    }

    fn name(&mut self, prefix: &str) -> String {
        self.names += 1;
        format!("{prefix}{}", self.names)
    }

    fn type_name(&mut self) -> String {
        let prefix = if self.uses_namespaces { ["a.T", "b.c.T"][self.below(2)] } else { "T" };
        self.name(prefix)
    }

    pub(super) fn model(&mut self) -> Model {
        self.uses_namespaces = !self.one_in(4);
        let count = 1 + self.below(5);
        let references = if self.one_in(2) { self.below(count + 1) } else { 0 };
        let mut model =
            Model { definitions: Vec::new(), references, root: Shape::Named(count - 1) };
        for index in 0..count {
            let usable = if index < references { index + 1 } else { count };
            let body = self.body(usable, index == count - 1);
            model.definitions.push(Definition {
                name: self.type_name(),
                aliases: Vec::new(),
                body,
            });
        }
        if self.one_in(4) {
            model.root = self.shape(count, 0);
        }
        model
    }

    fn body(&mut self, usable: usize, is_root: bool) -> Body {
        match if is_root { 3 } else { self.below(6) } {
            0 => Body::Fixed(self.below(4)),
            1 | 2 => Body::Enum {
                symbols: (0..=self.below(3)).map(|_| self.name("S")).collect(),
                has_default: self.one_in(3),
            },
            _ => Body::Record((0..=self.below(4)).map(|_| self.field(usable)).collect()),
        }
    }

    fn field(&mut self, usable: usize) -> Field {
        let shape = self.shape(usable, 0);
        Field { name: self.name("f"), aliases: Vec::new(), shape, has_default: self.one_in(2) }
    }

    /// A type that may use the first `usable` definitions.
    fn shape(&mut self, usable: usize, depth: usize) -> Shape {
        match self.below(if depth < 2 { 10 } else { 6 }) {
            0..3 => Shape::Primitive(PRIMITIVES[self.below(8)]),
            3..6 => Shape::Named(self.below(usable)),
            6 => Shape::Array(Box::new(self.shape(usable, depth + 1))),
            7 => Shape::Map(Box::new(self.shape(usable, depth + 1))),
            _ => union((0..=self.below(4)).map(|_| self.shape(usable, depth + 1)).collect()),
        }
    }

    /// A copy of the latest model with up to four changes.
    pub(super) fn evolve(&mut self, model: &Model) -> Model {
        let mut model = model.clone();
        let count = model.definitions.len();
        for _ in 0..=self.below(4) {
            let index = self.below(count);
            let usable = if index < model.references { index + 1 } else { count };
            match self.below(20) {
                0 | 1 => self.change_shape(&mut model.root, count),
                2..6 => self.rename(&mut model, index),
                6 => model.definitions[index].body = self.body(usable, false),
                _ => self.change_body(&mut model.definitions[index].body, usable),
            }
        }
        if self.one_in(4) {
            model.references = self.below(model.references + 1);
        }
        model
    }

    fn rename(&mut self, model: &mut Model, index: usize) {
        let short = |name: &str| name.rsplit('.').next().unwrap().to_owned();
        let other = self.below(model.definitions.len());
        let other = model.definitions[other].name.clone();
        let definition = &mut model.definitions[index];
        let new = match self.below(4) {
            0 if self.uses_namespaces => format!("{}.{}", self.name("n"), short(&definition.name)),
            1 if self.uses_namespaces => format!("{}.{}", self.name("n"), short(&other)),
            _ => self.type_name(),
        };
        let old = std::mem::replace(&mut definition.name, new);
        match self.below(5) {
            0 | 1 => definition.aliases.push(old),
            2 => definition.aliases.push(short(&old)),
            3 => definition.aliases.push(other),
            _ => {}
        }
    }

    fn change_body(&mut self, body: &mut Body, usable: usize) {
        match body {
            Body::Fixed(size) => *size = self.below(4),
            Body::Enum { symbols, has_default } => match self.below(4) {
                0 => *has_default = !*has_default,
                1 => symbols.reverse(),
                2 if symbols.len() > 1 => drop(symbols.pop()),
                _ => symbols.push(self.name("S")),
            },
            Body::Record(fields) => {
                let index = self.below(fields.len());
                match self.below(10) {
                    0 => fields.swap(0, index),
                    1 if fields.len() > 1 => drop(fields.remove(index)),
                    1..4 => fields.insert(index, self.field(usable)),
                    4 => fields[index].has_default ^= true,
                    5 | 6 => {
                        let old = std::mem::replace(&mut fields[index].name, self.name("f"));
                        fields[index].aliases.extend((!self.one_in(3)).then_some(old));
                    }
                    _ => self.change_shape(&mut fields[index].shape, usable),
                }
            }
        }
    }

    fn change_shape(&mut self, shape: &mut Shape, usable: usize) {
        let choice = self.below(6);
        match (choice, &mut *shape) {
            (0, _) => *shape = self.shape(usable, 1),
            (1, _) => *shape = union(vec![self.shape(usable, 2), shape.clone()]),
            (_, Shape::Primitive(kind)) => {
                let family = if matches!(*kind, "bytes" | "string") { 6..8 } else { 2..6 };
                *kind = PRIMITIVES[self.rng.random_range(family)];
            }
            (_, Shape::Array(inner) | Shape::Map(inner)) => self.change_shape(inner, usable),
            (_, Shape::Named(index)) => *index = self.below(usable),
            (_, Shape::Union(branches)) => {
                let index = self.below(branches.len());
                match choice {
                    2 if branches.len() > 1 => drop(branches.remove(index)),
                    3 => branches.reverse(),
                    _ => self.change_shape(&mut branches[index], usable),
                }
                *shape = union(std::mem::take(branches));
            }
        }
    }

    /// A value in Avro's JSON encoding, or `None` if this attempt fails.
    pub(super) fn value(&mut self, model: &Model) -> Option<Value> {
        self.value_of(model, &model.root, 0).filter(|_| model.suits_java_encoder())
    }

    fn value_of(&mut self, model: &Model, shape: &Shape, depth: usize) -> Option<Value> {
        let mut bytes =
            |size| Value::String((0..size).map(|_| char::from(self.rng.random::<u8>())).collect());
        Some(match shape {
            _ if depth > 5 => return None,
            Shape::Primitive("bytes") => bytes(depth),
            Shape::Primitive(kind) => self.primitive(kind),
            Shape::Array(item) => {
                (0..self.below(3)).filter_map(|_| self.value_of(model, item, depth + 1)).collect()
            }
            Shape::Map(item) => (0..self.below(3))
                .filter_map(|_| Some((self.name("k"), self.value_of(model, item, depth + 1)?)))
                .collect(),
            Shape::Union(branches) => {
                let branch = &branches[self.below(branches.len())];
                let value = self.value_of(model, branch, depth)?;
                if value.is_null() { value } else { json!({ model.name_of(branch): value }) }
            }
            Shape::Named(index) => match &model.definitions[*index].body {
                Body::Fixed(size) => bytes(*size),
                Body::Enum { symbols, .. } => json!(symbols[self.below(symbols.len())]),
                Body::Record(fields) => fields
                    .iter()
                    .map(|f| Some((f.name.clone(), self.value_of(model, &f.shape, depth + 1)?)))
                    .collect::<Option<_>>()?,
            },
        })
    }

    fn primitive(&mut self, kind: &str) -> Value {
        match kind {
            "null" => Value::Null,
            "boolean" => json!(self.one_in(2)),
            "int" => json!(self.rng.random::<i32>() >> self.below(32)),
            "long" => json!(self.rng.random::<i64>() >> self.below(64)),
            "string" => json!(self.name("é😀\"")),
            _ if self.one_in(10) => json!(["NaN", "Infinity", "-Infinity"][self.below(3)]),
            _ => json!(f64::from(self.rng.random_range(-9_999..9_999)) / 8.0),
        }
    }
}

/// Flattens nested unions and drops repeated branches.
fn union(shapes: Vec<Shape>) -> Shape {
    let flat = shapes.into_iter().flat_map(|shape| match shape {
        Shape::Union(branches) => branches,
        other => vec![other],
    });
    let mut seen = BTreeSet::new();
    let is_new = |shape: &Shape| {
        seen.insert(match shape {
            Shape::Primitive(kind) => (*kind, 0),
            Shape::Named(index) => ("named", *index),
            Shape::Array(_) => ("array", 0),
            Shape::Map(_) | Shape::Union(_) => ("map", 0),
        })
    };
    Shape::Union(flat.filter(is_new).collect())
}

/// The definitions that have been rendered.
#[derive(Default)]
struct Progress {
    started: BTreeSet<usize>,
    finished: BTreeSet<usize>,
}

impl Model {
    /// The texts of the references, and then that of the schema.
    pub(super) fn texts(&self) -> Vec<String> {
        let mut progress = Progress::default();
        let shapes = (0..self.references).map(Shape::Named).chain([self.root.clone()]);
        shapes.map(|shape| self.render(&shape, &mut progress).to_string()).collect()
    }

    /// The named types that `start` reaches, once for each use.
    fn uses(&self, start: &Shape) -> Vec<usize> {
        let (mut uses, mut stack) = (Vec::new(), vec![start]);
        while let Some(shape) = stack.pop() {
            match shape {
                Shape::Primitive(_) => {}
                Shape::Array(inner) | Shape::Map(inner) => stack.push(inner),
                Shape::Union(branches) => stack.extend(branches),
                Shape::Named(index) => {
                    if !uses.contains(index) {
                        stack.extend(self.field_shapes(*index));
                    }
                    uses.push(*index);
                }
            }
        }
        uses
    }

    fn field_shapes(&self, index: usize) -> impl Iterator<Item = &Shape> {
        let fields = match &self.definitions[index].body {
            Body::Record(fields) => fields.as_slice(),
            _ => &[],
        };
        fields.iter().map(|field| &field.shape)
    }

    /// Whether the schema uses each named type at most once.
    pub(super) fn is_tree(&self) -> bool {
        let uses = self.uses(&self.root);
        BTreeSet::from_iter(&uses).len() == uses.len()
    }

    /// Java Avro's JSON encoder fails on a record that always contains itself, and on some records
    /// that contain each other.
    fn suits_java_encoder(&self) -> bool {
        let reaches = |from, to| self.uses(&Shape::Named(from)).contains(&to);
        let used = BTreeSet::from_iter(self.uses(&self.root));
        used.iter().all(|&a| {
            !self.field_shapes(a).any(|shape| matches!(shape, Shape::Named(b) if *b == a))
                && used.range(..a).all(|&b| !(reaches(a, b) && reaches(b, a)))
        })
    }

    fn name_of(&self, shape: &Shape) -> &str {
        match shape {
            Shape::Primitive(kind) => kind,
            Shape::Array(_) => "array",
            Shape::Map(_) => "map",
            Shape::Union(_) => "union",
            Shape::Named(index) => &self.definitions[*index].name,
        }
    }

    fn render(&self, shape: &Shape, progress: &mut Progress) -> Value {
        match shape {
            Shape::Array(item) => json!({"type": "array", "items": self.render(item, progress)}),
            Shape::Map(item) => json!({"type": "map", "values": self.render(item, progress)}),
            Shape::Union(branches) => branches.iter().map(|b| self.render(b, progress)).collect(),
            Shape::Named(index) if progress.started.insert(*index) => {
                let json = self.render_definition(&self.definitions[*index], progress);
                progress.finished.insert(*index);
                json
            }
            _ => json!(self.name_of(shape)),
        }
    }

    fn render_definition(&self, definition: &Definition, progress: &mut Progress) -> Value {
        let mut json = match &definition.body {
            Body::Fixed(size) => json!({"type": "fixed", "size": size}),
            Body::Enum { symbols, has_default: false } => {
                json!({"type": "enum", "symbols": symbols})
            }
            Body::Enum { symbols, .. } => {
                json!({"type": "enum", "symbols": symbols, "default": symbols[0]})
            }
            Body::Record(fields) => {
                let fields: Value = fields.iter().map(|f| self.render_field(f, progress)).collect();
                json!({"type": "record", "fields": fields})
            }
        };
        let (namespace, name) = definition.name.rsplit_once('.').unwrap_or(("", &definition.name));
        json["name"] = json!(name);
        json["namespace"] = json!(namespace);
        json["aliases"] = json!(definition.aliases);
        json
    }

    fn render_field(&self, field: &Field, progress: &mut Progress) -> Value {
        let kind = self.render(&field.shape, progress);
        let mut json = json!({"name": field.name, "type": kind, "aliases": field.aliases});
        if let Some(default) =
            self.default_of(&field.shape, progress, 0).filter(|_| field.has_default)
        {
            json["default"] = default;
        }
        json
    }

    fn default_of(&self, shape: &Shape, progress: &Progress, depth: usize) -> Option<Value> {
        Some(match shape {
            Shape::Primitive("null") => Value::Null,
            Shape::Primitive("boolean") => json!(true),
            Shape::Primitive("bytes" | "string") => json!("x"),
            Shape::Primitive(_) => json!(1),
            Shape::Array(_) => json!([]),
            Shape::Map(_) => json!({}),
            Shape::Union(branches) => self.default_of(&branches[0], progress, depth)?,
            Shape::Named(index) => match &self.definitions[*index].body {
                Body::Fixed(size) => json!("x".repeat(*size)),
                Body::Enum { symbols, .. } => json!(symbols[0]),
                // Java Avro cannot check a default of a record that it is still parsing.
                Body::Record(_) if depth > 1 || !progress.finished.contains(index) => return None,
                Body::Record(fields) => {
                    let member = |f: &Field| {
                        Some((f.name.clone(), self.default_of(&f.shape, progress, depth + 1)?))
                    };
                    Value::Object(fields.iter().map(member).collect::<Option<Map<_, _>>>()?)
                }
            },
        })
    }
}
