//! Checks verdicts and validation against the `jsonschema` crate, run on the original schemas.

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use serde_json::{Map, Value, json};

use crate::format::{
    json::tests::{DRAFT_2020, parse_with},
    with_large_stack,
};

const NAMES: [&str; 3] = ["a", "ab", "b"];

/// Draws from small sets, so that schemas and values often meet at a boundary.
struct Generator {
    random: StdRng,
    /// Whether to use `oneOf`, for which the check is lenient. No schema has a `default`.
    one_of: bool,
}

impl Generator {
    fn pick<T: Clone>(&mut self, options: &[T]) -> T {
        options.choose(&mut self.random).unwrap().clone()
    }

    fn several<T, C: FromIterator<T>>(
        &mut self,
        min: usize,
        mut one: impl FnMut(&mut Self) -> T,
    ) -> C {
        (0..self.random.random_range(min..=min + 2)).map(|_| one(self)).collect()
    }

    fn value(&mut self, depth: u32) -> Value {
        match self.random.random_range(0..if depth == 0 { 4 } else { 8 }) {
            0 => self.pick(&[json!(null), json!(true), json!(false), json!("")]),
            1 => json!(self.pick(&NAMES)),
            2 => json!(self.random.random_range(-1..5)),
            3 => json!(self.pick(&[0.5, 1.0, 1.5, 2.25])),
            4 | 5 => self.several(0, |g| g.value(depth - 1)),
            _ => self.several(0, |g| (g.pick(&["a", "ab", "b", "c"]), g.value(depth - 1))),
        }
    }

    fn schema(&mut self, depth: u32) -> Value {
        match self.random.random_range(0..12) {
            0 => json!(self.random.random_bool(0.3)),
            _ => self.several(1, |g| g.keyword(depth)),
        }
    }

    /// The schema of a property or an item, which may be recursive.
    fn child(&mut self, depth: u32) -> Value {
        match self.random.random_range(0..8) {
            0 => json!({ "$ref": "#" }),
            1 => json!(false),
            _ => self.schema(depth - 1),
        }
    }

    fn keyword(&mut self, depth: u32) -> (&'static str, Value) {
        let types = ["null", "boolean", "integer", "number", "string", "array", "object"];
        let counts = [
            "minLength",
            "maxLength",
            "minItems",
            "maxItems",
            "minProperties",
            "maxProperties",
            "minContains",
            "maxContains",
        ];
        let bounds = ["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum"];
        let children = [
            "items",
            "contains",
            "additionalProperties",
            "propertyNames",
            "unevaluatedItems",
            "unevaluatedProperties",
        ];
        let patterns = ["^a", "^b", "b$"];
        let unions =
            if self.one_of { &["allOf", "anyOf", "oneOf"][..] } else { &["allOf", "anyOf"] };
        match self.random.random_range(0..if depth == 0 { 11 } else { 25 }) {
            0 | 1 => ("type", json!(self.pick(&types))),
            2 => ("type", json!([self.pick(&types[..3]), self.pick(&types[3..])])),
            3 => (self.pick(&counts), json!(self.pick(&[0, 1, 2]))),
            4 => (self.pick(&bounds), self.pick(&[json!(0), json!(1), json!(1.5), json!(2)])),
            5 => ("multipleOf", self.pick(&[json!(0.5), json!(1), json!(2)])),
            6 => ("pattern", json!(self.pick(&patterns))),
            7 => ("enum", self.several(1, |g| g.value(1))),
            8 => ("required", json!([self.pick(&NAMES)])),
            9 => ("uniqueItems", json!(true)),
            10 => ("dependentRequired", json!({ self.pick(&NAMES): [self.pick(&NAMES)] })),
            11..=14 => (self.pick(&children), self.child(depth)),
            15 | 16 => ("properties", self.several(1, |g| (g.pick(&NAMES), g.child(depth)))),
            17 => ("patternProperties", self.several(1, |g| (g.pick(&patterns), g.child(depth)))),
            18 => ("prefixItems", self.several(1, |g| g.child(depth))),
            19 => ("dependentSchemas", json!({ self.pick(&NAMES): self.schema(depth - 1) })),
            20 | 21 => (self.pick(unions), self.several(1, |g| g.schema(depth - 1))),
            _ => (self.pick(&["not", "if", "if", "then", "else"]), self.schema(depth - 1)),
        }
    }

    /// Adds, replaces or removes one keyword, possibly in a subschema.
    fn mutate(&mut self, schema: &mut Map<String, Value>) {
        let keywords: Vec<_> = schema.keys().cloned().collect();
        let chosen = keywords.choose(&mut self.random).cloned().unwrap_or_default();
        let child = match (&*chosen, schema.get_mut(&chosen)) {
            ("enum" | "dependentRequired", _) => None,
            ("properties" | "patternProperties" | "dependentSchemas", Some(Value::Object(map))) => {
                map.values_mut().next()
            }
            (_, Some(Value::Array(list))) => list.last_mut(),
            (_, other) => other,
        };
        match child.and_then(Value::as_object_mut) {
            Some(child) if self.random.random_bool(0.7) => self.mutate(child),
            _ if self.random.random_bool(0.4) => drop(schema.remove(&chosen)),
            _ => {
                let (keyword, value) = self.keyword(1);
                schema.insert(keyword.to_owned(), value);
            }
        }
    }
}

fn check_pairs(seeds: std::ops::Range<u64>) {
    let (mut compatible, mut refuted) = (0, 0);
    for seed in seeds.clone() {
        let mut generator =
            Generator { random: StdRng::seed_from_u64(seed), one_of: seed % 4 == 0 };
        let old: Map<_, _> = generator.several(2, |g| {
            let (keyword, value) = g.keyword(2);
            (keyword.to_owned(), value)
        });
        let mut new = old.clone();
        (0..=seed % 3).for_each(|_| generator.mutate(&mut new));
        let values: Vec<_> = (0..100).map(|_| generator.value(2)).collect();
        let sides = [old, new].map(|mut schema| {
            schema.insert("$schema".to_owned(), json!(DRAFT_2020));
            let schema = Value::Object(schema);
            let (parsed, oracle) =
                (parse_with(&schema, &[]).unwrap(), jsonschema::validator_for(&schema).unwrap());
            for value in &values {
                let result = parsed.encode(value, None);
                assert_eq!(
                    result.is_ok(),
                    oracle.is_valid(value),
                    "seed {seed}: {schema} on {value}: {result:?}"
                );
            }
            (parsed, oracle)
        });
        for (reader, writer) in [(&sides[0], &sides[1]), (&sides[1], &sides[0])] {
            let lost =
                values.iter().find(|value| writer.1.is_valid(value) && !reader.1.is_valid(value));
            let is_compatible = reader.0.incompatibilities(&writer.0).is_empty();
            let (reader, writer) = (reader.0.canonical(), writer.0.canonical());
            let is_lenient = reader.contains("oneOf");
            assert!(
                !is_compatible || lost.is_none() || is_lenient,
                "seed {seed}: {reader} cannot read {lost:?} of {writer}"
            );
            compatible += usize::from(is_compatible);
            refuted += usize::from(lost.is_some());
        }
    }
    let pairs = seeds.count();
    assert!(compatible > pairs / 2 && refuted > pairs / 4, "{compatible} and {refuted} of {pairs}");
}

#[test]
fn a_compatible_reader_accepts_every_value_of_the_writer() {
    with_large_stack(|| check_pairs(0..300));
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn a_compatible_reader_accepts_every_value_of_the_writer() {
        super::with_large_stack(|| super::check_pairs(300..8_000));
    }
}
