use super::*;
use crate::format::limits;

/// Each incompatibility as `RULE path`.
fn check(reader: &str, writer: &str) -> Vec<String> {
    let found = schema(reader).incompatibilities(&schema(writer));
    found.iter().map(|found| format!("{} {}", found.rule, found.path)).collect()
}

const COMPATIBLE: [&str; 0] = [];

#[test]
fn primitives_are_promoted() {
    let names = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];
    let mut promotions = Vec::new();
    for writer in names {
        for reader in names.into_iter().filter(|reader| *reader != writer) {
            if check(&format!("{reader:?}"), &format!("{writer:?}")).is_empty() {
                promotions.push(format!("{writer}>{reader}"));
            }
        }
    }
    assert_eq!(
        promotions.join(" "),
        "int>long int>float int>double long>float long>double float>double bytes>string string>bytes"
    );
    assert_eq!(check(r#""int""#, r#""long""#), ["TYPE_MISMATCH /"]);
}

#[test]
fn fields_match_by_name_or_alias_or_have_a_default() {
    let writer = record("R", &[field("a", "\"int\""), field("b", "\"long\"")].join(","));
    let reading = |fields: &str| check(&record("R", fields), &writer);
    assert_eq!(reading(r#"{"name":"c","type":"int","default":0}"#), COMPATIBLE);
    assert_eq!(reading(r#"{"name":"c","type":"int","aliases":["a"]}"#), COMPATIBLE);
    assert_eq!(reading(r#"{"name":"a","type":"int","aliases":["a"]}"#), COMPATIBLE);
    assert_eq!(
        reading(
            r#"{"name":"c","type":["null","int"]},{"name":"d","type":"int","aliases":["b"],"default":0}"#
        ),
        ["READER_FIELD_MISSING_DEFAULT_VALUE /fields/0", "TYPE_MISMATCH /fields/1/type"]
    );
    assert_eq!(
        reading(r#"{"name":"a","type":"long","aliases":["b"]}"#),
        ["AMBIGUOUS_FIELD_ALIAS /fields/0"]
    );
}

#[test]
fn named_types_match_by_short_name_or_full_alias() {
    let fixed = |name: &str, aliases: &str, size: u8| {
        format!(r#"{{"type":"fixed","name":"{name}","aliases":[{aliases}],"size":{size}}}"#)
    };
    let writer = fixed("a.F", r#""G""#, 1);
    assert_eq!(check(&fixed("b.F", "", 1), &writer), COMPATIBLE);
    assert_eq!(check(&fixed("a.G", r#""F""#, 1), &writer), COMPATIBLE);
    assert_eq!(check(&fixed("b.G", r#""F""#, 1), &writer), ["NAME_MISMATCH /name"]);
    assert_eq!(
        check(&fixed("a.G", "", 2), &writer),
        ["NAME_MISMATCH /name", "FIXED_SIZE_MISMATCH /size"]
    );
}

#[test]
fn an_enum_needs_every_symbol_or_a_default() {
    let symbols = |rest: &str| format!(r#"{{"type":"enum","name":"E","symbols":{rest}}}"#);
    let writer = symbols(r#"["A","B"]"#);
    assert_eq!(check(&symbols(r#"["C","B","A"]"#), &writer), COMPATIBLE);
    assert_eq!(check(&symbols(r#"["A"],"default":"A""#), &writer), COMPATIBLE);
    assert_eq!(check(&symbols(r#"["A"]"#), &writer), ["MISSING_ENUM_SYMBOLS /symbols"]);
}

#[test]
fn every_branch_of_the_writer_must_be_readable() {
    assert_eq!(check(r#"["null","long"]"#, r#""int""#), COMPATIBLE);
    assert_eq!(check(r#""double""#, r#"["int","float"]"#), COMPATIBLE);
    assert_eq!(check(r#""int""#, r#"["int","null"]"#), ["TYPE_MISMATCH /1"]);
    assert_eq!(check(r#"["int"]"#, r#"["int","null"]"#), ["MISSING_UNION_BRANCH /1"]);
    assert_eq!(check(r#"["int"]"#, r#""long""#), ["MISSING_UNION_BRANCH /"]);
    let (narrow, wide) =
        (record("a.R", &field("f", "\"int\"")), record("b.R", &field("f", "\"long\"")));
    assert_eq!(check(&format!("[{narrow},{wide}]"), &wide), COMPATIBLE);
    assert_eq!(check(&format!("[{wide},{narrow}]"), &wide), COMPATIBLE);
}

#[test]
fn a_missing_branch_names_the_rule_that_its_candidate_breaks() {
    let user = |kind| {
        let address = record("Address", &field("zip", kind));
        schema(&record("User", &field("home", &format!(r#"["null",{address}]"#))))
    };
    let found = user("\"int\"").incompatibilities(&user("\"string\""));
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].path, "/fields/0/type/1");
    assert_eq!(
        found[0].description,
        "no branch of the reader's union in the field 'home' can read the writer's record Address, \
         because the reader's int in the field 'zip' cannot read the writer's string"
    );
}

#[test]
fn recursive_types_are_compared_once() {
    let tree = |kind| {
        let children = field("children", r#"{"type":"array","items":"Tree"}"#);
        record("Tree", &[children, field("value", kind)].join(","))
    };
    assert_eq!(check(&tree("\"long\""), &tree("\"int\"")), COMPATIBLE);
    assert_eq!(check(&tree("\"int\""), &tree("\"long\"")), ["TYPE_MISMATCH /fields/1/type"]);
}

#[test]
fn referenced_types_are_compared_by_content() {
    let user = record("User", &field("home", "\"Address\""));
    let with = |kind| parse_with(&user, &[record("Address", &field("zip", kind))]).unwrap();
    assert_eq!(with("\"long\"").incompatibilities(&with("\"int\"")), []);
    let found = with("\"int\"").incompatibilities(&with("\"long\""));
    assert_eq!(found[0].path, "/fields/0/type/fields/0/type");
}

#[test]
fn the_work_and_the_report_are_bounded() {
    let doubling =
        chain(200, "", |previous| [field("a", previous), field("b", previous)].join(","));
    let shared = parse_with("\"T199\"", &doubling).unwrap();
    assert_eq!(shared.incompatibilities(&shared), []);

    let fields: Vec<_> = (0..200).map(|index| field(&format!("f{index}"), "\"int\"")).collect();
    let found = check(&record("R", &fields.join(",")), &record("R", ""));
    assert_eq!(found.len(), limits::INCOMPATIBILITIES);

    let namesakes: Vec<_> = (0..800).map(|index| record(&format!("n{index}.R"), "")).collect();
    let union = format!("[{}]", namesakes.join(","));
    assert_eq!(check(&union, &union), ["CHECK_TOO_COMPLEX /"]);
}
