//! A schema as a flat graph of subschemas, in one spelling for all drafts.
//!
//! Nodes refer to each other by index, so no operation on the graph needs to recurse. Every cycle
//! passes through a property or an item; see [`super::recursion`].

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::{BitAnd, BitOr, Index, Sub},
};

use serde_json::{Number, Value};

use super::pattern::Patterns;

pub(super) type NodeId = usize;
/// The schema `true`.
pub(super) const ANY: NodeId = 0;
/// The schema `false`.
pub(super) const NEVER: NodeId = 1;

pub(super) struct Graph {
    pub(super) nodes: Vec<Node>,
    pub(super) root: NodeId,
    pub(super) patterns: Patterns,
}

impl Index<NodeId> for Graph {
    type Output = Node;

    fn index(&self, id: NodeId) -> &Node {
        &self.nodes[id]
    }
}

/// The constraints of one subschema. The default accepts every value.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Node {
    pub(super) types: Types,
    /// `enum` and `const`, by [`super::value::identity`].
    pub(super) values: Option<BTreeMap<String, Value>>,
    pub(super) has_default: bool,

    pub(super) minimum: Option<Bound>,
    pub(super) maximum: Option<Bound>,
    pub(super) multiple_of: Option<Number>,

    pub(super) length: Count,
    pub(super) pattern: Option<String>,

    pub(super) prefix_items: Vec<NodeId>,
    /// The items after `prefix_items`.
    pub(super) items: Option<NodeId>,
    pub(super) item_count: Count,
    pub(super) unique_items: bool,
    pub(super) contains: Option<NodeId>,
    pub(super) contains_count: Count,
    pub(super) unevaluated_items: Option<NodeId>,

    pub(super) properties: BTreeMap<String, NodeId>,
    pub(super) pattern_properties: BTreeMap<String, NodeId>,
    pub(super) additional_properties: Option<NodeId>,
    pub(super) required: BTreeSet<String>,
    pub(super) property_count: Count,
    pub(super) property_names: Option<NodeId>,
    /// A list of dependent properties is a subschema with `required`.
    pub(super) dependencies: BTreeMap<String, NodeId>,
    pub(super) unevaluated_properties: Option<NodeId>,

    /// The targets of `$ref` and its dynamic forms.
    pub(super) references: Vec<NodeId>,
    pub(super) all_of: Vec<NodeId>,
    pub(super) any_of: Vec<NodeId>,
    pub(super) one_of: Vec<NodeId>,
    pub(super) not: Option<NodeId>,
    pub(super) conditional: Option<Conditional>,
}

impl Node {
    /// The subschemas that a value must match in addition to this node's own keywords.
    pub(super) fn conjuncts(&self) -> impl Iterator<Item = NodeId> {
        self.references.iter().chain(&self.all_of).copied()
    }

    /// The subschemas that apply to the same value as this one, depending on that value.
    pub(super) fn alternatives(&self) -> impl Iterator<Item = NodeId> {
        let conditional = self.conditional.iter().flat_map(|c| [c.test, c.then, c.otherwise]);
        let listed = self.any_of.iter().chain(&self.one_of).chain(self.dependencies.values());
        listed.copied().chain(conditional)
    }

    /// All subschemas that apply to the same value as this one.
    pub(super) fn in_place(&self) -> impl Iterator<Item = NodeId> {
        self.conjuncts().chain(self.alternatives()).chain(self.not)
    }

    pub(super) fn has_unevaluated(&self) -> bool {
        self.unevaluated_items.or(self.unevaluated_properties).is_some()
    }

    /// Every link to a subschema, in a fixed order.
    pub(super) fn links_mut(&mut self) -> impl Iterator<Item = &mut NodeId> {
        let lists = [
            &mut self.prefix_items,
            &mut self.references,
            &mut self.all_of,
            &mut self.any_of,
            &mut self.one_of,
        ];
        let maps = [&mut self.properties, &mut self.pattern_properties, &mut self.dependencies];
        let single = [
            &mut self.items,
            &mut self.contains,
            &mut self.unevaluated_items,
            &mut self.additional_properties,
            &mut self.property_names,
            &mut self.unevaluated_properties,
            &mut self.not,
        ];
        (lists.into_iter().flatten())
            .chain(maps.into_iter().flat_map(BTreeMap::values_mut))
            .chain(single.into_iter().flatten())
            .chain(self.conditional.iter_mut().flat_map(Conditional::links_mut))
    }

    /// The work of copying or comparing this node: one for each entry and each 32 bytes of text.
    pub(super) fn weight(&self) -> usize {
        let maps = [&self.properties, &self.pattern_properties, &self.dependencies];
        let texts = (maps.into_iter().flat_map(BTreeMap::keys))
            .chain(self.values.iter().flat_map(BTreeMap::keys))
            .chain(&self.required)
            .chain(&self.pattern);
        let text: usize = texts.map(|text| 1 + text.len() / 32).sum();
        1 + text + self.prefix_items.len() + self.in_place().count()
    }
}

/// `if`, `then` and `else`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Conditional {
    pub(super) test: NodeId,
    pub(super) then: NodeId,
    pub(super) otherwise: NodeId,
}

impl Conditional {
    const fn links_mut(&mut self) -> [&mut NodeId; 3] {
        [&mut self.test, &mut self.then, &mut self.otherwise]
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Bound {
    pub(super) limit: Number,
    pub(super) exclusive: bool,
}

/// Inclusive bounds on a length or a number of items or properties.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Count {
    pub(super) min: u64,
    pub(super) max: u64,
}

impl Default for Count {
    fn default() -> Self {
        Self { min: 0, max: u64::MAX }
    }
}

impl Count {
    pub(super) fn intersect(self, other: Self) -> Self {
        Self { min: self.min.max(other.min), max: self.max.min(other.max) }
    }
}

/// A set of JSON types. A number is either an integer or a fraction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Types(u8);

impl Types {
    pub(super) const NONE: Self = Self(0);
    pub(super) const NULL: Self = Self(1);
    pub(super) const BOOLEAN: Self = Self(2);
    pub(super) const OBJECT: Self = Self(4);
    pub(super) const ARRAY: Self = Self(8);
    pub(super) const STRING: Self = Self(16);
    pub(super) const INTEGER: Self = Self(32);
    pub(super) const FRACTION: Self = Self(64);
    pub(super) const NUMBER: Self = Self(32 | 64);
    pub(super) const ALL: Self = Self(127);

    const NAMED: [(&str, Self); 7] = [
        ("null", Self::NULL),
        ("boolean", Self::BOOLEAN),
        ("object", Self::OBJECT),
        ("array", Self::ARRAY),
        ("string", Self::STRING),
        ("integer", Self::INTEGER),
        ("number", Self::NUMBER),
    ];

    pub(super) fn named(name: &str) -> Self {
        Self::NAMED.iter().find(|named| named.0 == name).map_or(Self::NONE, |named| named.1)
    }

    pub(super) fn of(value: &Value) -> Self {
        match value {
            Value::Null => Self::NULL,
            Value::Bool(_) => Self::BOOLEAN,
            Value::Object(_) => Self::OBJECT,
            Value::Array(_) => Self::ARRAY,
            Value::String(_) => Self::STRING,
            Value::Number(number) if super::value::float(number).fract() == 0.0 => Self::INTEGER,
            Value::Number(_) => Self::FRACTION,
        }
    }

    pub(super) fn names(self) -> Vec<&'static str> {
        let listed = if self.overlaps(Self::FRACTION) { self - Self::INTEGER } else { self };
        let is_listed = |types: Self| match types {
            Self::NUMBER => listed.overlaps(Self::FRACTION),
            _ => listed.overlaps(types),
        };
        Self::NAMED.iter().filter(|named| is_listed(named.1)).map(|named| named.0).collect()
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self & other != Self::NONE
    }

    /// Each type as a set of its own.
    pub(super) fn each(self) -> impl Iterator<Item = Self> {
        (0..7).map(|bit| Self(1 << bit)).filter(move |single| self.overlaps(*single))
    }
}

impl Default for Types {
    fn default() -> Self {
        Self::ALL
    }
}

impl BitAnd for Types {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl BitOr for Types {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl Sub for Types {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

impl fmt::Display for Types {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::NONE => f.write_str("no value"),
            Self::ALL => f.write_str("any type"),
            _ => f.write_str(&self.names().join(" or ")),
        }
    }
}
