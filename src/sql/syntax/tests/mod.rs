//! Tests of the parser.

pub(crate) mod golden;

use proptest::prelude::*;
use regex::Regex;

use super::*;
use crate::model::{
    ast::{Expr, Query, SelectItem},
    limits::{DEPTH, STATEMENT_BYTES},
};

fn types() -> Types {
    let address = parse_type("STRUCT<city STRING, `zip` INT>", &Types::new()).unwrap();
    Types::from([("ADDRESS".to_owned(), address)])
}

fn variables() -> Variables {
    let pairs = [
        ("name", "orders"),
        ("n", "-5"),
        ("text", "it's"),
        ("literal", "'a;b'"),
        ("keyword", "WHERE"),
        ("two", "a; DROP STREAM b"),
        ("comment", "a --"),
        ("verb", "SHOW"),
    ];
    pairs.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn parse_all(sql: &str) -> Result<Vec<Parsed>> {
    split(sql)?.iter().map(|piece| parse(piece, &variables(), &types())).collect()
}

/// The `Debug` form without positions.
fn debug(value: &dyn std::fmt::Debug) -> String {
    thread_local! {
        static NOISE: Regex =
            Regex::new(r"Name \{ text: (.*?), position: Position [^}]*\} \}|Position [^}]*\}, ")
                .unwrap();
    }
    NOISE.with(|noise| noise.replace_all(&format!("{value:?}"), "$1").into_owned())
}

fn texts(expressions: &[Expr]) -> String {
    expressions.iter().map(text).collect::<Vec<_>>().join(", ")
}

fn show_query(query: &Query) -> String {
    let mut lines = Vec::from_iter(query.items.iter().map(|item| match item {
        SelectItem::Wildcard(source) => format!("all of {}", debug(source)),
        SelectItem::Fields(expr) => format!("fields of {}", text(expr)),
        SelectItem::Expression(expr, alias) => format!("{} as {}", text(expr), debug(alias)),
    }));
    lines.push(debug(&query.from));
    for join in &query.joins {
        lines.push(format!(
            "{} on {}",
            debug(&(join.kind, &join.relation, join.within)),
            text(&join.on)
        ));
    }
    lines.extend(query.window.iter().map(|window| debug(window)));
    let clauses = [
        ("where", texts(query.filter.as_slice())),
        ("group by", texts(&query.group_by)),
        ("partition by", texts(&query.partition_by)),
        ("having", texts(query.having.as_slice())),
    ];
    let clauses = clauses.iter().filter(|(_, text)| !text.is_empty());
    lines.extend(clauses.map(|(name, text)| format!("{name} {text}")));
    lines.push(debug(&(query.emit, query.limit)));
    lines.join("\n")
}

fn show(statement: &Statement) -> String {
    match statement {
        Statement::Query(query) => show_query(query),
        Statement::CreateAsSelect { create, query } => debug(create) + "\n" + &show_query(query),
        Statement::InsertInto { target, properties, query } => {
            debug(&(target, properties)) + "\n" + &show_query(query)
        }
        Statement::InsertValues { target, columns, rows } => {
            debug(&(target, columns, Vec::from_iter(rows.iter().map(|row| texts(row)))))
        }
        Statement::Explain(inner, text) => format!("explain {text}\n{}", show(inner)),
        other => debug(other),
    }
}

#[test]
fn statements_parse() {
    golden::check("syntax/testdata/statements.txt", |sql| {
        let mut output = String::new();
        for parsed in parse_all(sql).unwrap() {
            // Every server parses the stored text again, without variables.
            let again = parse_stored(&parsed.text, &types()).unwrap();
            assert_eq!(show(&again), show(&parsed.statement));
            if sql.contains("${") {
                output += &format!("{}\n", parsed.text);
            }
            output += &format!("{}\n", show(&parsed.statement));
        }
        output
    });
}

#[test]
fn every_line_end_ends_a_comment_and_counts_once() {
    for end in ["\n", "\r\n", "\r"] {
        let select = format!("SELECT 'é--{end}', `a{end}` FROM s");
        let sql = format!("-- it's{end}{select} -- b;{end}WHERE n > ${{n}};{end}");
        let [parsed] = &parse_all(&sql).unwrap()[..] else { panic!("{sql:?}") };
        let expected = show(&parse_stored(&format!("{select} WHERE n > -5"), &types()).unwrap());
        assert_eq!(show(&parsed.statement), expected);
        assert_eq!(show(&parse_stored(&parsed.text, &types()).unwrap()), expected);
        for invalid in ["FROB;", "'open"] {
            let error = parse_all(&format!("{sql}{end} {invalid}")).unwrap_err();
            assert_eq!(error.position, Some(Position { line: 7, column: 2 }), "{end:?}");
        }
    }
}

#[test]
fn a_query_that_a_release_stored_keeps_the_extent_of_its_comments() {
    let stored = |sql| show(&parse_stored(sql, &types()).unwrap());
    assert_eq!(
        stored("CREATE STREAM o AS SELECT a -- b\r, c\nFROM s;"),
        stored("CREATE STREAM o AS SELECT a FROM s;")
    );
}

#[test]
fn errors_have_a_position_and_a_cause() {
    golden::check("syntax/testdata/errors.txt", |sql| match parse_all(sql) {
        Ok(_) => "accepted".to_owned(),
        Err(error) => error.to_string(),
    });
}

#[test]
fn expressions_follow_precedence_and_print_as_they_parse() {
    let cases = [
        ("(a + (b * c)) - d", "A + B * C - D"),
        ("(a + b) * c - (d - e)", "(A + B) * C - (D - E)"),
        ("(a or (b and (not (c = 1))))", "A OR B AND NOT C = 1"),
        ("(a || (b + c)) != d", "A || B + C <> D"),
        ("-(s.a->`b`[1]->select)", "-S.A->`b`[1]->`SELECT`"),
        ("- -1 - - 9223372036854775808", "-(-1) - -9223372036854775808"),
        ("a not between 1 and 2 and b is not null", "A NOT BETWEEN 1 AND 2 AND B IS NOT NULL"),
        ("a not like 'it''s!%' escape '!'", "A NOT LIKE 'it''s!%' ESCAPE '!'"),
        (
            "a is not distinct from 1e3 or a not in (.5)",
            "A IS NOT DISTINCT FROM 1e3 OR A NOT IN (.5)",
        ),
        ("case a when 1 then true else null end", "CASE A WHEN 1 THEN TRUE ELSE NULL END"),
        ("cast(a as array<address>)", "CAST(A AS ARRAY<STRUCT<`CITY` STRING, `zip` INTEGER>>)"),
        ("array[map('k' := struct(\"a\" := 1))]", "ARRAY[MAP('k' := STRUCT(`a` := 1))]"),
        ("reduce(m, 0, (s, k, v) => s + v)", "REDUCE(M, 0, (S, K, V) => S + V)"),
        ("filter(a, x => x > (b))", "FILTER(A, (X) => X > B)"),
        ("count() + count(*)", "COUNT(*) + COUNT(*)"),
        ("dateadd(day, days, date) /* c */ -- d", "DATEADD(DAYS, DAYS, DATE)"),
    ];
    for (sql, expected) in cases {
        let expr = parse_expression(sql, &types()).unwrap();
        assert_eq!(text(&expr), expected);
        assert_eq!(parse_expression(expected, &types()).unwrap(), expr, "{sql}");
    }
    let expr = parse_expression("'é' ||\n  cast(`ü` as address)", &types()).unwrap();
    let cast = children(&expr)[1];
    assert_eq!(position(cast), Some(Position { line: 2, column: 8 }));
    let Expr::Cast { data_type, .. } = cast else { panic!("{cast:?}") };
    assert_eq!(cast_type(data_type).unwrap(), types()["ADDRESS"]);
}

#[test]
fn size_and_depth_are_bounded_on_a_small_stack() {
    let check = || {
        let n = 2_000;
        let too_deep = [
            format!("{}1{}", "(".repeat(n), ")".repeat(n)),
            format!("1{}", " + 1".repeat(n)),
            format!("a{}", "->b".repeat(n)),
            format!("a{}", "[1]".repeat(n)),
            format!("a{}", " IS NULL".repeat(n)),
            format!("{}a", "NOT ".repeat(n)),
            format!("{}a", "f(x => ".repeat(n)),
            format!("CAST(a AS {}INT)", "ARRAY<".repeat(n)),
        ];
        for expr in too_deep {
            let error = parse_all(&format!("SELECT {expr} FROM s")).unwrap_err();
            assert!(error.message.contains("levels deep"), "{error}");
        }
        let deepest = format!("{}1{}", "f(".repeat(DEPTH - 1), ")".repeat(DEPTH - 1));
        parse_expression(&deepest, &types()).unwrap();
        parse_expression(&format!("a = 1{}", " OR a = 1".repeat(n)), &types()).unwrap();
    };
    std::thread::Builder::new().stack_size(512 << 10).spawn(check).unwrap().join().unwrap();

    assert!(split(&" ".repeat(STATEMENT_BYTES + 1)).unwrap_err().message.contains("exceeds"));
    let long_name = format!("DROP STREAM {}", "a".repeat(1025));
    assert!(parse_all(&long_name).unwrap_err().message.contains("1 to 1024 bytes"));
    let large = Variables::from([("v".to_owned(), "x".repeat(STATEMENT_BYTES / 2))]);
    let piece = Piece { text: "SET 'a' = '${v}${v}${v}'".to_owned(), position: START };
    assert!(parse(&piece, &large, &types()).unwrap_err().message.contains("exceeds"));

    let mut types = Types::from([("T".to_owned(), SqlType::Integer)]);
    let error = loop {
        match parse_type("STRUCT<a T, b T, c T, d T>", &types) {
            Ok(larger) => types.insert("T".to_owned(), larger),
            Err(error) => break error,
        };
    };
    assert!(error.message.contains("100000 fields"), "{error}");
}

const FRAGMENTS: &str = "SELECT FROM s a . , ( ) [ ] * -> => := - 1 'é' ` \" ' ; ${name} ${ $ /* -- \n \
    CASE WHEN END CAST AS MAP STRUCT < >> NOT IN IS JOIN ON WITHIN WINDOW SESSION GROUP BY EMIT \
    CHANGES CREATE STREAM WITH = INSERT INTO VALUES EXPLAIN PRINT DEFINE DESCRIBE";

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..Default::default() })]

    #[test]
    fn no_text_panics(
        start in prop::sample::select(&["SELECT", "CREATE STREAM s", "PRINT", "EXPLAIN", ""][..]),
        rest in prop::collection::vec(prop::sample::select(Vec::from_iter(FRAGMENTS.split(' '))), 0..12),
        separator in prop::sample::select(&[" ", ""][..]),
    ) {
        if let Err(error) = parse_all(&format!("{start} {}", rest.join(separator))) {
            prop_assert!(error.position.is_some(), "{error}");
        }
    }
}
