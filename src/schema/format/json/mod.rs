//! JSON Schema, drafts 4 to 2020-12.
//!
//! [`index`] checks each subschema against its meta-schema and resolves references among the given
//! documents only. [`lower`] turns them into a [`Graph`], which is the same for every draft. Both
//! the [`Validator`] and the [`compatibility`] check work on that graph.

mod compatibility;
mod graph;
mod index;
mod keywords;
mod link;
mod lower;
mod meter;
mod pattern;
mod recursion;
mod text;
mod validator;
mod value;

use std::{fmt, sync::OnceLock};

use serde_json::Value;

use super::{
    Dependency, Incompatibility, PayloadError, SchemaError, limits, syntax::is_deeper_than,
};
use graph::Graph;
use index::Document;
use validator::Validator;

/// The work that validating any payload may take, in the steps of [`meter`].
const BASE_STEPS: u64 = 50_000;
/// The further work for each byte of the payload.
const STEPS_PER_BYTE: u64 = 64;

/// See [`super::Schema`] for the methods.
pub(super) struct JsonSchema {
    canonical: String,
    title: Option<String>,
    graph: Graph,
    /// Compiled on first use, because most schemas never validate a payload in the node.
    validator: OnceLock<Result<Validator, PayloadError>>,
}

impl JsonSchema {
    pub(super) fn parse(text: &str, dependencies: &[Dependency]) -> Result<Self, SchemaError> {
        let mut documents = vec![Document::parse(None, text)?];
        for Dependency { name, text } in dependencies {
            documents.push(Document::parse(Some(name), super::without_bom(text))?);
        }
        let graph = lower::lower(&documents).map_err(|fault| fault.locate(&documents))?;
        let title = documents[0].root.get("title").and_then(Value::as_str).map(str::to_owned);
        Ok(Self { canonical: text::canonical(text), title, graph, validator: OnceLock::new() })
    }

    pub(super) fn measure_pattern_bytes(&self) -> usize {
        self.graph.patterns.measure_bytes()
    }

    pub(super) fn canonical(&self) -> &str {
        &self.canonical
    }

    pub(super) fn normalized(&self) -> String {
        text::normalized(&self.canonical)
    }

    pub(super) fn lookup_text(&self, _normalize: bool) -> Option<String> {
        None
    }

    pub(super) fn formatted(&self, _format: &str) -> Option<String> {
        None
    }

    pub(super) fn record_name(&self, _payload: &[u8]) -> Option<String> {
        self.title.clone()
    }

    pub(super) fn incompatibilities(&self, writer: &Self) -> Vec<Incompatibility> {
        compatibility::check(&self.graph, &writer.graph, false)
    }

    pub(super) fn lenient_incompatibilities(&self, writer: &Self) -> Vec<Incompatibility> {
        compatibility::check(&self.graph, &writer.graph, true)
    }

    pub(super) fn has_field(&self, name: &str) -> bool {
        let root = &self.graph[self.graph.root];
        let mut parts = root.conjuncts().map(|id| &self.graph[id]).chain([root]);
        parts.any(|part| part.properties.contains_key(name))
    }

    pub(super) fn validate(&self, payload: &[u8]) -> Result<(), PayloadError> {
        self.decode(payload).map(drop)
    }

    pub(super) fn decode(&self, payload: &[u8]) -> Result<Value, PayloadError> {
        if text::excess_nesting(payload).is_some() {
            return Err(too_deep());
        }
        let value = serde_json::from_slice(payload)
            .map_err(|error| PayloadError::new(format!("the payload is not JSON: {error}")))?;
        self.check(&value, payload.len())?;
        Ok(value)
    }

    pub(super) fn encode(
        &self,
        value: &Value,
        _message: Option<&str>,
    ) -> Result<Vec<u8>, PayloadError> {
        if is_deeper_than(value, limits::DEPTH) {
            return Err(too_deep());
        }
        let payload = value.to_string().into_bytes();
        self.check(value, payload.len())?;
        Ok(payload)
    }

    fn check(&self, value: &Value, bytes: usize) -> Result<(), PayloadError> {
        let validator = self.validator.get_or_init(|| Validator::new(&self.graph, self.graph.root));
        let validator = validator.as_ref().map_err(Clone::clone)?;
        let mut steps = BASE_STEPS + STEPS_PER_BYTE * bytes as u64;
        validator.validate(value, &mut steps)
    }
}

impl fmt::Debug for JsonSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("JsonSchema").field(&self.canonical).finish()
    }
}

fn too_deep() -> PayloadError {
    let limit = limits::DEPTH;
    PayloadError::new(format!("the value is nested more than {limit} levels deep; flatten it"))
}

#[cfg(test)]
mod tests {
    use std::{io::ErrorKind, net::TcpListener, thread};

    use serde_json::{Map, Value, json};

    use crate::format::{Dependency, Format, Position, Schema, SchemaError, limits};

    pub(super) const DRAFT_4: &str = "http://json-schema.org/draft-04/schema#";
    const DRAFT_6: &str = "http://json-schema.org/draft-06/schema#";
    pub(super) const DRAFT_2019: &str = "https://json-schema.org/draft/2019-09/schema";
    pub(super) const DRAFT_2020: &str = "https://json-schema.org/draft/2020-12/schema";

    pub(super) fn parse_with(
        schema: &Value,
        references: &[(&str, Value)],
    ) -> Result<Schema, SchemaError> {
        let dependency = |(name, schema): &(&str, Value)| Dependency {
            name: (*name).into(),
            text: schema.to_string().into(),
        };
        Schema::parse(
            Format::Json,
            &schema.to_string(),
            &references.iter().map(dependency).collect::<Vec<_>>(),
        )
    }

    pub(super) fn parse(schema: &Value) -> Schema {
        parse_with(schema, &[]).unwrap_or_else(|error| panic!("{schema}: {error}"))
    }

    fn parse_text(text: &str) -> Result<Schema, SchemaError> {
        Schema::parse(Format::Json, text, &[])
    }

    fn accepts(schema: &Schema, value: &Value) -> bool {
        schema.encode(value, None).is_ok()
    }

    #[track_caller]
    fn assert_rejected(schema: &Value, cause: &str) {
        let error = parse_with(schema, &[]).map(drop).unwrap_err();
        assert!(error.message.contains(cause) && error.position.is_some(), "{error}");
    }

    #[track_caller]
    fn assert_exceeds_limit(schema: &Value, value: &Value) {
        let error = parse(schema).encode(value, None).map(drop).unwrap_err();
        assert!(error.message.contains("exceeds the limit"), "{error}");
    }

    /// Definitions 0 to `length`, each but the last built from a reference to the next.
    pub(super) fn chain(length: usize, link: impl Fn(Value) -> Value, last: Value) -> Value {
        let to = |index: usize| json!({ "$ref": format!("#/$defs/{index}") });
        let mut definitions: Map<_, _> =
            (0..length).map(|index| (index.to_string(), link(to(index + 1)))).collect();
        definitions.insert(length.to_string(), last);
        json!({ "$schema": DRAFT_2020, "$ref": "#/$defs/0", "$defs": definitions })
    }

    fn nested(levels: usize) -> Value {
        (0..levels).fold(json!(1), |inner, _| Value::Array(vec![inner]))
    }

    #[test]
    fn canonical_text_ignores_layout_and_keeps_order_and_digits() {
        let text = "\u{feff}{\r\n \"title\" : \"\\u0041 \\/\\\"\",\t\"x\": [ 1.50, 123456789012345678901234567890, {} ],\r\n\"default\":null }\n";
        let expected =
            r#"{"title":"A /\"","x":[1.50,123456789012345678901234567890,{}],"default":null}"#;
        let schema = parse_text(text).unwrap();
        assert_eq!(schema.canonical(), expected);
        assert_eq!(parse_text(expected).unwrap().canonical(), expected);
        assert_eq!(schema.record_name(b"").as_deref(), Some("A /\""));
        assert_eq!(parse_text(" true ").unwrap().record_name(b""), None);
    }

    #[test]
    fn normalized_text_sorts_members_and_name_lists_but_not_data() {
        let text = r#"{"required":["b","a"],"properties":{"b":{"type":["string","null"]},"a":{"enum":[2,1]}},"default":{"required":["b","a"]}}"#;
        let expected = r#"{"default":{"required":["b","a"]},"properties":{"a":{"enum":[2,1]},"b":{"type":["null","string"]}},"required":["a","b"]}"#;
        assert_eq!(parse_text(text).unwrap().normalized().unwrap(), expected);
    }

    #[test]
    fn malformed_schemas_have_a_position() {
        let cases = [
            ("", 1, 1, "not JSON"),
            ("{\n \"é\": nope}", 2, 8, "not JSON"),
            ("{} {}", 1, 4, "trailing"),
            ("{\"maximum\":\n1e999}", 2, 5, "out of range"),
            ("7", 1, 1, "object or a boolean"),
            (
                "{\"items\": {\r\n  \"type\": \"text\"}}",
                2,
                11,
                "#/items/type: not valid in JSON Schema draft 7",
            ),
            ("{\"properties\": {\"a/b\": {\"minLength\":\n-1}}}", 2, 1, "minimum"),
            ("{\"properties\": {\"a\":\n3}}", 2, 1, "object or a boolean"),
            ("{\"required\": [\"a\",\n1]}", 2, 1, "must list strings"),
            ("{\"exclusiveMinimum\":\ntrue}", 2, 1, "draft 7"),
            ("{\"multipleOf\":\n0}", 2, 1, "draft 7"),
            ("{\"pattern\":\n\"(\"}", 2, 1, "reg"),
            ("{\"$ref\":\n\"#/missing\"}", 2, 1, "no such location"),
            ("{\"$ref\": \"#/x\", \"x\": {\"type\":\n1}}", 2, 1, "draft 7"),
        ];
        for (text, line, column, cause) in cases {
            let error = parse_text(text).unwrap_err();
            assert_eq!(error.position, Some(Position { line, column }), "{text}: {error}");
            assert!(error.message.contains(cause), "{text}: {error}");
        }
        let error = parse_with(&json!({}), &[("a.json", json!({ "type": 1 }))]).unwrap_err();
        assert!(
            error.to_string().starts_with("in reference \"a.json\": line 1, column 9"),
            "{error}"
        );
    }

    #[test]
    fn each_draft_has_its_own_keywords() {
        let beside_ref = |draft| json!({ "$schema": draft, "$ref": "#/definitions/a", "minimum": 5, "definitions": { "a": { "type": "integer" } } });
        // The schema, a valid value and an invalid one.
        let cases = [
            (
                json!({ "$schema": DRAFT_4, "minimum": 1, "exclusiveMinimum": true, "const": 9 }),
                json!(2),
                json!(1),
            ),
            (
                json!({ "$schema": DRAFT_6, "exclusiveMinimum": 1, "if": true, "then": false }),
                json!(2),
                json!(1),
            ),
            (
                json!({ "items": [{ "type": "null" }], "prefixItems": [false] }),
                json!([null, 1]),
                json!([1]),
            ),
            (json!({ "type": "string", "format": "email" }), json!("none"), json!(1)),
            (beside_ref(DRAFT_6), json!(1), json!("a")),
            (beside_ref(DRAFT_2019), json!(5), json!(1)),
            (
                json!({ "$schema": DRAFT_2019, "dependentRequired": { "a": ["b"] } }),
                json!({}),
                json!({ "a": 1 }),
            ),
            (
                json!({ "$schema": DRAFT_2020, "prefixItems": [true], "items": false }),
                json!([1]),
                json!([1, 2]),
            ),
            (json!({ "enum": [1, [2]], "uniqueItems": true }), json!([2.0]), json!("1")),
            (
                json!({ "uniqueItems": true }),
                json!([[1, []], [[1]]]),
                json!([{ "a": 1 }, { "a": 1.0 }]),
            ),
            (json!({ "pattern": "^(?!x)(.)\\1$" }), json!("aa"), json!("xx")),
            (json!({ "pattern": "^\\p{L}{1,40}$" }), json!("é"), json!("1")),
            (json!({ "multipleOf": 1e-300, "maximum": 1e300 }), json!(0), json!(1e308)),
            (json!({ "maximum": u64::MAX - 1 }), json!(u64::MAX - 1), json!(u64::MAX)),
        ];
        for (schema, valid, invalid) in cases {
            let parsed = parse(&schema);
            assert!(accepts(&parsed, &valid) && !accepts(&parsed, &invalid), "{schema}");
        }
    }

    #[test]
    fn harmless_breaches_of_the_meta_schema_are_accepted() {
        let cases = [
            (json!({ "$schema": DRAFT_4, "type": "object", "required": [] }), json!({}), json!(1)),
            (
                json!({ "$schema": DRAFT_4, "type": "object", "dependencies": { "a": [] } }),
                json!({ "a": 1 }),
                json!(1),
            ),
            (json!({ "required": ["a", "a"] }), json!({ "a": 1 }), json!({})),
            (json!({ "type": ["null", "null"] }), json!(null), json!(1)),
            (json!({ "type": "string", "examples": "a", "title": 1 }), json!("a"), json!(1)),
        ];
        for (schema, valid, invalid) in cases {
            let parsed = parse(&schema);
            assert!(accepts(&parsed, &valid) && !accepts(&parsed, &invalid), "{schema}");
        }
    }

    #[test]
    fn a_hyphen_beside_a_class_is_a_character() {
        for pattern in [r"^[\w-.]+$", r"^[.-\w]+$", r"^(?!x)[\d-\p{L}.]+$", r"^[a-c\s-.1]+$"] {
            let schema = parse(&json!({ "pattern": pattern }));
            assert!(
                accepts(&schema, &json!("b-1.")) && !accepts(&schema, &json!("a/")),
                "{pattern}"
            );
        }
        let names = json!({ r"^[\w-.]$": { "minimum": 1 }, r"^[\w\x2D.]$": { "maximum": 1 } });
        let schema = parse(&json!({ "patternProperties": names }));
        assert_eq!([0, 1, 2].map(|n| accepts(&schema, &json!({ "-": n }))), [false, true, false]);
        assert_rejected(&json!({ "pattern": r"[\w-.z-a]" }), "not a regular expression");
    }

    #[test]
    fn a_pattern_is_charged_for_the_backtracking_that_it_needs() {
        for pattern in ["^(?!tmp)", "^((?!tmp).)*$", r"^(?=.*\d)(?!.*tmp).{2,}$", r"\bname"] {
            let list = parse(
                &json!({ "type": "array", "items": { "type": "string", "pattern": pattern } }),
            );
            let map = parse(
                &json!({ "patternProperties": { pattern: {} }, "additionalProperties": false }),
            );
            for count in [25, 5_000] {
                let mut names: Vec<_> = (0..count).map(|n| format!("name{n}")).collect();
                let members =
                    |names: &[String]| names.iter().map(|name| (name.as_str(), 1)).collect();
                assert!(
                    accepts(&list, &json!(names)) && accepts(&map, &members(&names)),
                    "{pattern}"
                );
                names.push("tmp".into());
                let error = list.encode(&json!(names), None).unwrap_err();
                assert!(error.message.starts_with(&format!("#/{count}: ")), "{error}");
                assert!(!accepts(&map, &members(&names)), "{pattern}");
            }
        }
    }

    #[test]
    fn references_resolve_by_name_uri_and_fragment() {
        let target = json!({
            "$id": "https://example.com/ids/target.json",
            "type": "integer",
            "definitions": { "a b/c": { "$ref": "#" }, "d": { "$id": "#anchor", "type": "integer" } },
        });
        // The schema's ID, the reference's name, and `$ref`.
        let cases = [
            ("", "t.json", "t.json"),
            ("", "t.json", "./t.json#"),
            ("", "my type", "my type#/definitions/a%20b~1c"),
            ("", "t.json", "t.json#anchor"),
            ("", "t.json", "https://example.com/ids/target.json"),
            ("urn:example:root", "t.json", "t.json"),
            ("https://example.com/a/root.json", "t.json", "https://example.com/a/t.json"),
            (
                "https://example.com/a/root.json",
                "https://example.com/b/t.json",
                "../b/t.json#anchor",
            ),
        ];
        for (id, name, reference) in cases {
            let schema = json!({ "$id": id, "items": { "$ref": reference } });
            let parsed = parse_with(&schema, &[(name, target.clone())]).unwrap();
            assert!(accepts(&parsed, &json!([1])) && !accepts(&parsed, &json!(["a"])), "{schema}");
        }
        let old = json!({ "$schema": DRAFT_4, "minimum": 1, "exclusiveMinimum": true });
        let references =
            [("dir/inner", old), ("dir/outer", json!({ "items": [{ "$ref": "inner" }] }))];
        let mixed = parse_with(&json!({ "$schema": DRAFT_2020, "$ref": "dir/outer" }), &references)
            .unwrap();
        assert!(accepts(&mixed, &json!([2])) && !accepts(&mixed, &json!([1])));
    }

    #[test]
    fn dynamic_references_extend_a_recursive_schema() {
        let spellings = [
            (DRAFT_2019, "$recursiveAnchor", json!(true), json!({ "$recursiveRef": "#" })),
            (DRAFT_2020, "$dynamicAnchor", json!("node"), json!({ "$dynamicRef": "#node" })),
        ];
        for (draft, keyword, anchor, reference) in spellings {
            let tree =
                json!({ "$schema": draft, keyword: anchor, "properties": { "child": reference } });
            let strict = json!({ "$schema": draft, keyword: anchor, "$ref": "tree", "unevaluatedProperties": false });
            let extra = json!({ "child": { "extra": 1 } });
            assert!(accepts(&parse(&tree), &extra));
            let strict = parse_with(&strict, &[("tree", tree)]).unwrap();
            assert!(
                accepts(&strict, &json!({ "child": {} })) && !accepts(&strict, &extra),
                "{draft}"
            );
        }
    }

    #[test]
    fn references_never_reach_the_network_or_the_file_system() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "false").unwrap();
        let path = file.path().display().to_string();
        let url = format!("http://{}/schema.json", listener.local_addr().unwrap());
        for uri in [url, format!("file://{path}")] {
            assert_rejected(&json!({ "$ref": uri }), "never downloaded");
            assert_rejected(
                &json!({ "$schema": DRAFT_2020, "$dynamicRef": uri }),
                "never downloaded",
            );
            assert!(accepts(&parse(&json!({ "$schema": uri, "$id": uri })), &json!(1)));
            let registered = parse_with(&json!({ "$ref": uri }), &[(&uri, json!(true))]).unwrap();
            assert!(accepts(&registered, &json!(1)));
        }
        assert_rejected(&json!({ "$ref": path }), "never downloaded");
        assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }

    #[test]
    fn payloads_round_trip_and_errors_name_the_path_but_not_the_value() {
        let line = json!({ "properties": { "n": { "type": "integer" }, "e": { "enum": ["x"] } }, "required": ["n"] });
        let schema = parse(&json!({ "properties": { "lines": { "items": line } } }));
        let value = json!({ "lines": [{ "n": 1 }] });
        assert_eq!(schema.decode(&schema.encode(&value, None).unwrap()).unwrap(), value);
        let cases: [(&[u8], &str); 6] = [
            (
                br#"{"lines":[{"n":1},{"n":"secret"}]}"#,
                "#/lines/1/n: the value is not of type \"integer\"",
            ),
            (
                br#"{"lines":[{"n":1,"e":"secret"}]}"#,
                "#/lines/0/e: the value is not one of [\"x\"]",
            ),
            (br#"{"lines":[{}]}"#, "#/lines/0: \"n\" is a required property"),
            (b"{} 1", "the payload is not JSON: trailing characters at line 1 column 4"),
            (b"\"\xff\"", "the payload is not JSON"),
            (b"", "the payload is not JSON"),
        ];
        for (payload, expected) in cases {
            let message = schema.validate(payload).unwrap_err().message;
            assert!(message.starts_with(expected) && !message.contains("secret"), "{message}");
        }
    }

    #[test]
    fn nesting_is_limited() {
        let schema = parse(&json!({ "items": { "$ref": "#" } }));
        assert_eq!(
            schema.decode(nested(limits::DEPTH).to_string().as_bytes()).unwrap(),
            nested(limits::DEPTH)
        );
        assert!(
            accepts(&schema, &nested(limits::DEPTH))
                && !accepts(&schema, &nested(limits::DEPTH + 1))
        );
        let brackets = "[".repeat(1 << 20);
        assert!(schema.validate(brackets.as_bytes()).unwrap_err().message.contains("nested"));
        assert!(accepts(&schema, &json!(brackets)));
        assert_eq!(parse_text(&brackets).unwrap_err().position.unwrap().column, limits::DEPTH + 1);
    }

    #[test]
    fn cycles_that_consume_no_input_are_rejected() {
        let root = json!({ "$ref": "#" });
        let cycles = [
            json!({ "anyOf": [true, root] }),
            json!({ "not": root }),
            json!({ "if": root }),
            json!({ "dependencies": { "a": root } }),
            chain(5, |next| next, root.clone()),
            root,
        ];
        for schema in cycles {
            assert_rejected(&schema, "refers to itself");
        }
    }

    #[test]
    fn chains_of_references_use_bounded_stack() {
        let run = || {
            assert_rejected(&chain(1_000, |next| next, json!({})), "form a chain");
            let through_items = parse(&chain(2_000, |next| json!({ "items": next }), json!({})));
            assert!(accepts(&through_items, &nested(100)));
            // The longest chain at every level of the deepest value, with steps to spare.
            let recursive = parse(&chain(250, |next| next, json!({ "items": { "$ref": "#" } })));
            let padded = json!(["a".repeat(10_000), nested(limits::DEPTH - 1)]);
            if let Err(error) = recursive.encode(&padded, None) {
                assert!(error.message.contains("exceeds the limit"), "{error}");
            }
            assert!(accepts(&recursive, &nested(3)));
        };
        thread::Builder::new().stack_size(256 << 10).spawn(run).unwrap().join().unwrap();
    }

    #[test]
    fn exponential_combinations_finish() {
        // The validator may remember results or run out of steps, but it must not accept these.
        let doubled = |keyword: &str| {
            chain(60, |next| json!({ keyword: [next, next] }), json!({ "type": "string" }))
        };
        for keyword in ["allOf", "anyOf", "oneOf"] {
            assert!(!accepts(&parse(&doubled(keyword)), &json!(1)));
        }
        let branch = json!({ "type": "array", "items": { "$ref": "#" } });
        assert!(!accepts(&parse(&json!({ "anyOf": [branch, branch, branch] })), &nested(100)));
        let unevaluated = json!({ "$schema": DRAFT_2020, "type": "array", "anyOf": [branch, branch], "unevaluatedItems": { "$ref": "#" } });
        assert!(!accepts(&parse(&unevaluated), &nested(100)));
        let closed = |next| json!({ "anyOf": [next], "unevaluatedProperties": false });
        let deepest = parse(&chain(5, closed, json!({ "properties": { "a": true } })));
        assert!(accepts(&deepest, &json!({ "a": 1 })) && !accepts(&deepest, &json!({ "b": 1 })));
        let inline = (0..10).fold(json!({ "properties": { "a": true } }), |inner, _| closed(inner));
        let inline = parse(&chain(0, closed, inline));
        if let Err(error) = inline.encode(&json!({ "a": 1 }), None) {
            assert!(error.message.contains("exceeds the limit"), "{error}");
        }
        assert!(!accepts(&inline, &json!({ "a": 1, "b": 1 })));
        assert_rejected(&chain(6, closed, json!({})), "12 levels");
        let mut expanding = doubled("anyOf");
        expanding["unevaluatedProperties"] = json!(false);
        assert_rejected(&expanding, "depend on more than");
    }

    #[test]
    fn a_wide_schema_times_a_long_payload_exceeds_the_limit() {
        let checks: Vec<_> = (0..1_000).map(|limit| json!({ "minimum": -limit })).collect();
        let items = json!({ "items": { "allOf": checks } });
        assert_exceeds_limit(&items, &json!(vec![1; 1_000]));
        // Skipped subschemas must not turn into a match.
        assert_exceeds_limit(&json!({ "not": items }), &json!(vec![1; 1_000]));
    }

    #[test]
    fn patterns_have_bounded_size_and_work() {
        let text = json!("a".repeat(100_000) + "!");
        assert!(!accepts(&parse(&json!({ "pattern": "^(a+)+$" })), &text));
        assert!(accepts(&parse(&json!({ "pattern": "^[a!]{1,200000}$" })), &text));
        assert_exceeds_limit(&json!({ "pattern": "a[ab]{2000}c" }), &text);
        let backtracking = json!({ "pattern": "^(a|aa)+\\1(?<!a)$" });
        assert!(!accepts(&parse(&backtracking), &json!("a".repeat(60))));
        assert!(!accepts(&parse(&json!({ "not": backtracking })), &json!("a".repeat(60))));
        let each = json!({ "items": { "not": { "pattern": "^(a|aa)+\\1b" } } });
        assert!(accepts(&parse(&each), &json!(vec!["a".repeat(14); 3])));
        assert_exceeds_limit(&each, &json!(vec!["a".repeat(14); 1_000]));
        assert_rejected(&json!({ "pattern": "((a{1000}){1000}){1000}" }), "compiles to more than");
        assert_rejected(&json!({ "pattern": "a".repeat(9_000) }), "longer than");
        assert_rejected(&json!({ "pattern": "(a)\\g<1>" }), "pattern");
        assert_rejected(&json!({ "pattern": "(?ix)a" }), "ECMA-262");
        assert_rejected(
            &json!({ "patternProperties": { "\\cA".repeat(99_000): {} } }),
            "longer than",
        );
        assert_rejected(&json!({ "pattern": "\\cA".repeat(65) }), "more than 64");
        assert_rejected(&json!({ "pattern": "(?i)[^a]".repeat(500) }), "limit of 1000 patterns");
        assert!(accepts(&parse(&json!({ "pattern": "(?i)^[a-c]+$" })), &json!("aB")));
        let many: Vec<_> = (0..1_001).map(|n| json!({ "pattern": n.to_string() })).collect();
        assert_rejected(&json!({ "allOf": many }), "limit of 1000 patterns");
    }

    #[test]
    fn long_lists_of_similar_values_take_linear_work() {
        // All of these have the same leaves, so a hash of the leaves cannot tell them apart.
        let shape = |n: u32| {
            (0..13).map(|bit| if n >> bit & 1 == 0 { json!([]) } else { json!([[]]) }).collect()
        };
        let values = Value::Array((0..5_000).map(shape).collect());
        let schema =
            json!({ "$schema": DRAFT_4, "uniqueItems": true, "items": { "enum": values } });
        assert!(accepts(&parse(&schema), &values));
    }

    #[test]
    fn the_number_of_subschemas_is_limited() {
        assert_rejected(&json!({ "allOf": vec![json!({}); 50_000] }), "more than 50000 subschemas");
    }

    mod long {
        use super::*;

        #[test]
        #[ignore = "slow"]
        fn the_largest_schemas_compile_validate_and_drop() {
            let links: [fn(Value) -> Value; 2] = [
                |next| json!({ "items": next }),
                |next| json!({ "items": next, "contains": { "$ref": "#" }, "minContains": 0 }),
            ];
            for link in links {
                let mut schema = chain(16_000, link, json!({}));
                schema["$defs"]["3"]["maxItems"] = json!(1);
                let schema = parse(&schema);
                assert!(accepts(&schema, &nested(5)) && !accepts(&schema, &json!([[[[1, 2]]]])));
            }
        }
    }
}
