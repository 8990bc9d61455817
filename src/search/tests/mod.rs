use proptest::prelude::*;
use serde_json::{Value, json};

use super::{Content::*, *};

#[derive(Debug, Default, Clone, Copy)]
struct Record<'a> {
    key: Option<Content<'a>>,
    value: Option<Content<'a>>,
    headers: &'a [(&'a str, Option<&'a [u8]>)],
}

impl View for Record<'_> {
    fn key(&self) -> Option<Content<'_>> {
        self.key
    }

    fn value(&self) -> Option<Content<'_>> {
        self.value
    }

    fn any_header(&self, test: &mut HeaderTest<'_>) -> bool {
        self.headers.iter().any(|(name, value)| test(name.as_bytes(), *value))
    }
}

fn with_value(content: Content<'_>) -> Record<'_> {
    Record { value: Some(content), ..Record::default() }
}

fn parse(expression: &str) -> Result<Search, Error> {
    Search::new(None, &[expression.to_owned()])
}

fn meets(record: Record<'_>, expression: &str) -> bool {
    parse(expression).unwrap().decide(&record).unwrap()
}

fn finds(record: Record<'_>, text: &str) -> bool {
    Search::new(Some(text), &[]).unwrap().decide(&record).unwrap()
}

const ORDER: Record<'_> = Record {
    key: Some(Json(r#""order-7""#)),
    value: Some(Json(
        r#"{"name":"M\u00fcller","a b":"x and y","items":[{"id":1},{"id":2}],"note":null}"#,
    )),
    headers: &[
        ("trace.id", Some(b"abc")),
        ("trace.id", Some(b"def")),
        ("empty", None),
        ("Attempt no", Some(&[0, 0, 0, 10])),
    ],
};

#[test]
fn text_is_found_in_every_part_and_in_any_case() {
    for text in ["ORDER-7", "MÜLLER", r#""name":"mül"#, "u00FC", "DEF", "attempt", "10", ""] {
        assert!(finds(ORDER, text), "{text}");
    }
    assert!(!finds(ORDER, "muller") && !finds(Record::default(), "null"));
    for (stored, typed) in [
        ("Straße", "STRASSE"),
        ("STRAẞE", "straße"),
        ("ΟΔΟΣΗΜΑΝΣΗ", "οδος"),
        ("İstanbul", "istanbul"),
        ("ПРИВЕТ", "привет"),
    ] {
        assert!(finds(with_value(Text(stored)), typed), "{stored}");
    }
    let binary = with_value(Binary(b"\xff\x00Smith\xca\xfe"));
    assert!(finds(binary, "smith") && finds(binary, "CAFE") && !finds(binary, "jones"));
}

#[test]
fn text_is_found_across_the_windows_of_a_large_value() {
    // The Kelvin sign has three bytes, and folds to one.
    for before in (64 << 10) - 12..(64 << 10) + 2 {
        let text = "x".repeat(before) + "\u{212a}\u{212a}\u{212a}é";
        assert!(finds(with_value(Text(&text)), "kkkÉ"), "{before}");
    }
}

#[test]
fn conditions_select_keys_values_paths_and_headers() {
    for (expression, expected) in [
        ("key = order-7", true),
        ("key==ORDER-7", false),
        (r"key matches '(?i)^ORDER-\d$'", true),
        ("value contains Müller", true),
        ("value matches M.ller", true),
        ("value.name=Müller", true),
        (r#"value["a b"] = "x and y""#, true),
        ("value.items[*].id > 1", true),
        ("value.items[0].id > 1", false),
        ("value.items[*].id != 1", true),
        ("not value.items[*].id = 1", false),
        ("value.note exists and value.note = null", true),
        ("value.missing != 1", false),
        ("NOT value.missing = 1", true),
        ("key.id exists", false),
        ("header.trace.id = def", true),
        ("header.TRACE.ID exists", false),
        ("header.empty exists", true),
        ("header.empty = ''", false),
        (r#"header["Attempt no"] > 9 and header["Attempt no"] = 0000000A"#, true),
        ("key = a or key = b OR key exists", true),
        ("key exists and value exists and key = a", false),
    ] {
        assert_eq!(meets(ORDER, expression), expected, "{expression}");
    }
    assert!(meets(Record::default(), "not value exists and not key contains ''"));
    let both = ["key = a or key exists".to_owned(), "key = b or key = c".to_owned()];
    assert_eq!(Search::new(None, &both).unwrap().decide(&ORDER), Some(false));
}

#[test]
fn an_integer_matches_as_a_whole() {
    let data = 1_042_i32.to_be_bytes();
    let has = |content, text| meets(with_value(content), &format!("value contains {text}"));
    assert!(has(Integer("1042"), "1042") && has(Binary(&data), "1042"));
    assert!(!has(Integer("1042"), "42") && !has(Integer("1042"), "0412"));
}

#[test]
fn fields_compare_as_numbers_or_text() {
    for (value, test, expected) in [
        ("9007199254740993", "= 9007199254740992", false),
        ("9007199254740993", "> 9007199254740992", true),
        ("1.0", "= 1", true),
        ("12345678901234567.89", "> 12345678901234567.88", true),
        ("-0.0", "= 0", true),
        (r#""007""#, "= 7", false),
        (r#""10""#, "> 9", true),
        (r#""2026-02-01""#, ">= 2026-01-31", true),
        (r#""a\u0062c""#, "contains bc", true),
        (r#""a\u0062c""#, "contains u00", false),
        ("null", "= null", true),
        ("null", "< 1", false),
        ("true", "!= false", true),
    ] {
        let json = format!("[{value}]");
        let is_met = meets(with_value(Json(&json)), &format!("value[0] {test}"));
        assert_eq!(is_met, expected, "{value} {test}");
    }
    assert!(meets(with_value(Text("12e4")), "value != 120000 and value > 99"));
}

#[test]
fn a_verbatim_condition_sees_quotes_and_escapes() {
    let holds = |part, operand| {
        let mut search = Search::default();
        search.require_verbatim(Field { part, path: None }, Operator::Contains, operand);
        search.decide(&ORDER).unwrap()
    };
    assert!(holds(Part::Key, "\"order") && holds(Part::Value, r"M\u00fc"));
    assert!(!holds(Part::Key, "ORDER") && !holds(Part::Value, "Müller"));
}

#[test]
fn an_error_has_the_position_and_the_syntax() {
    let seventeen = ["key exists"; 17].join(" or ");
    for (expression, expected, start, syntax) in [
        ("", 1, "expected a field", "header.NAME"),
        ("total > 1", 1, "expected a field", "value.items[0].id"),
        ("not value.a[ = 1", 5, "expected a field", "32 steps"),
        (r#"value."a b" = 1"#, 1, "expected a field", "key[\"a.b\"]"),
        ("header. exists", 1, "expected a field", "header.NAME"),
        ("value.é <> 1", 9, "expected an operator", "FIELD OPERATOR OPERAND"),
        ("key =", 6, "expected an operand", "'literal text'"),
        ("key = 'a", 7, "expected an operand", "'literal text'"),
        (r#"key = "\d""#, 7, "expected an operand", "JSON string"),
        ("key = a b", 9, "expected \"and\"", "quotes"),
        ("key=a&&value=b", 13, "expected \"and\"", "quotes"),
        ("key = a and", 12, "expected a field", "header.NAME"),
        ("key = a or key = b and key = c", 20, "\"and\" is mixed", "either"),
        ("key matches (a", 13, "unclosed group", "regular expression"),
        ("key matches (a{30}){30}", 13, "patterns expand", "fewer"),
        ("key matches a{300} or key matches b{300}", 35, "patterns expand", "fewer"),
        (r"key matches \w{400}", 13, "the pattern needs", "[0-9a-z]"),
        (&seventeen, 222, "more than 16", "fewer"),
    ] {
        let message = parse(expression).unwrap_err().to_string();
        let place = format!(" at character {expected} of `{expression}`: ");
        let help = message.split_once(&place).map(|(_, help)| help);
        assert!(
            message.starts_with(start) && help.is_some_and(|it| it.contains(syntax)),
            "{message}"
        );
    }
    assert!(
        parse(&["key exists"; 16].join(" or ")).is_ok() && parse(r"key matches \w{32}").is_ok()
    );
    assert!(Search::new(None, &vec!["key exists".to_owned(); 17]).is_err());
    assert!(matches!(parse(&" ".repeat(4097)), Err(Error::TooLong { .. })));
    assert!(matches!(Search::new(Some(&"x".repeat(1025)), &[]), Err(Error::TooLong { .. })));
}

#[test]
fn columns_hold_everything_that_their_fields_select() {
    let text =
        r#"key, value.name,value.items[*].id ,key,header.trace.id,header.empty,value["x,y"]"#;
    let chosen = columns(text).unwrap();
    let cells: Vec<_> = chosen.iter().map(|(_, field)| field.text(&ORDER)).collect();
    let expected =
        [Some("order-7"), Some("Müller"), Some("1, 2"), Some("abc, def"), Some("null"), None];
    assert_eq!(cells, expected.map(|it| it.map(str::to_owned)));
    assert_eq!(chosen[2].0, "value.items[*].id");
    let seventeen: Vec<_> = (0..17).map(|n| format!("key[{n}]")).collect();
    for text in ["", "key,", "key value", "name", &seventeen.join(",")] {
        assert!(columns(text).is_err(), "{text}");
    }
}

fn documents() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        (0..3).prop_map(Value::from),
        r#"[a"\\\]},é\n]{0,3}"#.prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 20, 3, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            prop::collection::btree_map("[ab\"]", inner, 0..3).prop_map(|it| json!(it)),
        ]
    })
}

const TESTS: &str = "(not )?(key|value|value\\.a|value\\[\\*\\]|header\\.h) \
    (exists|(=|!=|<|>=|contains|matches) [a1])";

proptest! {
    #[test]
    fn a_path_selects_what_a_tree_has_there(
        document in documents(),
        steps in prop::collection::vec("[ab\"01*]", 1..3),
    ) {
        let (mut nodes, mut path) = (vec![&document], "value".to_owned());
        for step in &steps {
            path += &if step == "*" { "[*]".to_owned() } else { format!("[{}]", json::quote(step)) };
            let mut children = Vec::new();
            for node in nodes {
                let members = node.as_object().into_iter().flatten().map(|(k, v)| (k.clone(), v));
                let items = node.as_array().into_iter().flatten().enumerate();
                let all = members.chain(items.map(|(index, item)| (index.to_string(), item)));
                children.extend(all.filter(|(name, _)| step == "*" || name == step).map(|it| it.1));
            }
            nodes = children;
        }
        let show = |node: &&Value| node.as_str().map_or_else(|| node.to_string(), str::to_owned);
        let texts: Vec<_> = nodes.iter().map(show).collect();
        let json = document.to_string();
        let record = with_value(Json(&json));
        let cell = columns(&path).unwrap()[0].1.text(&record);
        prop_assert_eq!(cell, (!texts.is_empty()).then(|| texts.join(", ")));
        for text in texts {
            let expression = format!("{path} = {}", json::quote(&text));
            prop_assert!(meets(record, &expression), "{}", expression);
        }
    }

    #[test]
    fn numbers_compare_exactly(left: i64, step in -2_i128..3, scale in 0_usize..25) {
        let right = i128::from(left) + step;
        let (json, operand) = (format!("[{left}e-{scale}]"), format!("{right}.0e-{scale}"));
        for (sign, expected) in [("=", step == 0), ("<", step > 0), (">=", step <= 0)] {
            let expression = format!("value[0] {sign} {operand}");
            prop_assert_eq!(meets(with_value(Json(&json)), &expression), expected);
        }
    }

    #[test]
    fn any_part_of_a_text_is_found_in_either_case(before: String, part in "\\PC{1,8}", after: String) {
        let text = format!("{before}{part}{after}");
        // The lower case of `İ` has a combining dot, which nobody types.
        for typed in [part.replace('İ', "i").to_lowercase(), part.to_uppercase(), part] {
            prop_assert!(finds(with_value(Text(&text)), &typed), "{}", typed);
        }
    }

    #[test]
    fn a_verdict_before_decoding_is_final(
        tests in prop::collection::vec(TESTS, 1..5),
        is_any: bool,
        text in prop::option::of("[aA1]"),
        key in "[a1]{0,2}",
        document in documents(),
    ) {
        let json = document.to_string();
        let headers = &[("h", Some(key.as_bytes()))];
        let record = Record { key: Some(Text(&key)), value: Some(Json(&json)), headers };
        let expression = tests.join(if is_any { " or " } else { " and " });
        let search = Search::new(text.as_deref(), &[expression]).unwrap();
        let met = tests.iter().filter(|test| meets(record, test)).count();
        let expected = met >= if is_any { 1 } else { tests.len() }
            && text.is_none_or(|text| finds(record, &text));
        prop_assert_eq!(search.decide(&record), Some(expected));
        for early in [Record { key: Some(Pending), ..record }, Record { value: Some(Pending), ..record }] {
            prop_assert_ne!(search.decide(&early), Some(!expected));
        }
    }

    #[test]
    fn any_text_is_parsed_or_rejected_at_a_position(
        text in r#"(key|value|header|not|and|matches|[ ."'\\\[\]*=<,é(])*"#,
    ) {
        let errors = [parse(&text).map(|it| it.decide(&ORDER)).err(), columns(&text).err()];
        for error in errors.into_iter().flatten() {
            let end = text.chars().count() + 1;
            prop_assert!(matches!(error, Error::Syntax { position, .. } if position <= end), "{}", error);
        }
    }
}
