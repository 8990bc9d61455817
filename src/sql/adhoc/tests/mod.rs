//! Runs queries that read no topic. `servers` has the others.

mod servers;
mod standard;

use std::{collections::BTreeMap, future::pending};

use futures::TryStreamExt as _;
use ottla_client::{ClientConfig, TcpConnect};
use parking_lot::Mutex;

use super::{contain::contained, *};
use crate::format::json;

#[derive(Clone)]
pub(super) struct Fixture {
    pub(super) client: Client,
    pub(super) catalog: Catalog,
    pub(super) registry: Registry,
    pub(super) limits: Limits,
    pub(super) rejected: Arc<Mutex<Vec<Rejected>>>,
}

impl Fixture {
    pub(super) fn new(bootstrap: String) -> Self {
        let config = ClientConfig { bootstrap: vec![bootstrap], ..ClientConfig::default() };
        Self {
            client: Client::new(config, Arc::new(TcpConnect)).unwrap(),
            catalog: Catalog { sources: BTreeMap::new(), types: BTreeMap::new() },
            registry: Registry::default(),
            limits: Limits { memory_bytes: 8 << 20, parallelism: 2 },
            rejected: Arc::default(),
        }
    }

    pub(super) async fn start(&self, text: &str) -> Result<Response> {
        query(self.request(text), Choices::default(), Warnings::default(), (), pending()).await
    }

    /// The query starts at line 3, column 5.
    pub(super) fn request(&self, text: &str) -> Request {
        let rejected = Arc::clone(&self.rejected);
        Request {
            text: text.to_owned(),
            position: Position { line: 3, column: 5 },
            catalog: self.catalog.clone(),
            client: self.client.clone(),
            registry: self.registry.clone(),
            limits: self.limits,
            on_rejected: Arc::new(move |entry| rejected.lock().push(entry)),
        }
    }

    /// The column names, then each row as JSON.
    pub(super) async fn run(&self, text: &str) -> Result<String> {
        let Response { columns, rows } = self.start(text).await?;
        let names: Vec<&str> = columns.iter().map(|column| &*column.name).collect();
        let mut out = names.join(",").into_bytes();
        for row in rows.try_concat().await? {
            out.push(b' ');
            json::write_row(&mut out, &columns, &row);
        }
        Ok(String::from_utf8(out).unwrap())
    }

    /// An expected error starts with `! `, and is a part of the actual one.
    pub(super) async fn check(&self, cases: &[(&str, &str)]) {
        let mut failures = Vec::new();
        for (text, expected) in cases {
            match (self.run(text).await, expected.strip_prefix("! ")) {
                (Ok(actual), None) if actual == *expected => {}
                (Err(error), Some(cause)) if error.to_string().contains(cause) => {}
                (actual, _) => {
                    failures.push(format!("{text:.200}\n  {expected}\n  {actual:.400?}"));
                }
            }
        }
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }
}

/// The listener stands in for a broker that these queries never contact.
pub(super) async fn check(cases: &[(&str, &str)]) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    Fixture::new(listener.local_addr().unwrap().to_string()).check(cases).await;
}

#[tokio::test]
async fn a_carriage_return_ends_a_comment_and_a_line() {
    check(&[
        ("SELECT 1 a -- it's\r, '--\r' b", r#"A,B [1,"--\r"]"#),
        ("SELECT '\r', -- a\r\r\n nothing", "! line 6:2"),
    ])
    .await;
}

#[tokio::test]
async fn names_types_and_functions_follow_ksqldb() {
    check(&[
        (
            "select 1 + 1, 'a' as Name, 2 AS `q`, NULL;",
            r#"KSQL_COL_0,NAME,q,KSQL_COL_1 [2,"a",2,null]"#,
        ),
        (
            "WITH t(k, v) AS (VALUES ('a', 1), ('b', 2), ('a', 2)) \
             SELECT K, sum(V) total, COUNT_DISTINCT(v) FROM T GROUP BY k ORDER BY Total DESC",
            r#"K,TOTAL,KSQL_COL_0 ["a",3,2] ["b",2,1]"#,
        ),
        ("SELECT s->a, s.b FROM (SELECT STRUCT(1 AS a, 'x' AS b) AS s) t", r#"A,B [1,"x"]"#),
        ("SELECT * FROM (SELECT 1 id) a JOIN (SELECT 1 id) b ON a.id = b.ID", "A_ID,B_ID [1,1]"),
        ("SELECT COLUMN1, Value FROM (VALUES (7)), Generate_Series(1, 1)", "column1,value [7,1]"),
        ("SELECT EXPLODE(SPLIT('a,b', ',')) p", r#"P ["a"] ["b"]"#),
        ("SELECT UCASE('a') || MASK_LEFT('abc', 2) a, LEN(NULL) b", r#"A,B ["Axxc",null]"#),
        ("SELECT DATEADD(DAYS, 1, DATE '2024-02-28') d", r#"D ["2024-02-29"]"#),
        ("SELECT FORMAT_TIMESTAMP(TIMESTAMP '2024-02-28 01:02:03', 'HH') t", r#"T ["01"]"#),
        (
            "SELECT INTERVAL '1' DAY i, [1, 2] || [3] a, repeat('ab', 2) r",
            r#"I,A,R ["1 days",[1,2,3],"abab"]"#,
        ),
        ("SELECT sum(value) OVER () s FROM range(1, 3)", "S [3] [3]"),
        (
            "SELECT min(value || 'x') m, max(concat(value, 'y')) n FROM range(1, 3)",
            r#"M,N ["1x","2y"]"#,
        ),
        ("SELECT 1 x WHERE false", "X"),
        ("WITH RECURSIVE r AS (SELECT 1 n UNION ALL SELECT n + 1 FROM r WHERE n < 2) SELECT * FROM r", "N [1] [2]"),
        ("SELECT (SELECT max(value) FROM range(3)) m, CASE WHEN true THEN 1 ELSE 2.5 END c", "M,C [2,1.0]"),
        ("SELECT LAST_VALUE(value ORDER BY value) v, COLLECT_SET(7) s FROM range(3)", "V,S [2,[7]]"),
        ("SELECT 1 FROM\n  WHERE x y", "! line 4:"),
        ("SELECT 'open", "! line 3:12: syntax error: Unterminated"),
        ("SELECT 1,\n nope FROM range(1)", "! line 4:2: No field named"),
        ("SELECT ucas('a')", "! line 3:12: Invalid function 'ucas'. Did you mean 'ucase'?"),
        ("SELECT latest_by_offset(1)", "! line 3:12: LATEST_BY_OFFSET is supported only in continuous"),
        ("SELECT transform([1], x => x)", "! line 3:12: TRANSFORM takes a lambda"),
        ("SELECT ENCODE('a', 'utf8', 'hex')", "! (ENCODE has DataFusion's meaning"),
        ("SELECT SQRT(value - 1) FROM range(1)", "! (SQRT has DataFusion's meaning"),
        ("SELECT UCASE(1)", "! function UCASE does not accept (BIGINT)"),
        ("SELECT PARSE_DATE(CAST(value AS STRING), 'MMM') FROM range(1)", "! PARSE_DATE: the text"),
    ])
    .await;
}

#[tokio::test]
async fn only_queries_are_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("t.csv");
    std::fs::write(&file, "a\n1\n").unwrap();
    let file = file.display();
    check(&[
        (&format!("COPY (SELECT 1) TO '{file}.copy'"), "! line 3:5: COPY is not supported"),
        (&format!("EXPLAIN ANALYZE COPY (SELECT 1) TO '{file}.copy'"), "! COPY is not supported"),
        (&format!("CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '{file}'"), "! CREATE is not"),
        (&format!("SELECT * FROM '{file}'"), "! a file path or a URL is not supported"),
        (
            &format!("SELECT * FROM read_csv('{file}')"),
            "! table function read_csv is not supported",
        ),
        ("SET datafusion.execution.batch_size = 1", "! SET is not supported"),
        ("WITH a AS (SELECT 1) INSERT INTO t SELECT * FROM a", "! INSERT is not supported"),
        ("SELECT 1 INTO t", "! SELECT INTO is not supported"),
        ("SELECT 1; DROP TABLE t", "! one statement"),
        ("SELECT * FROM information_schema.tables", "! has a qualifier"),
    ])
    .await;
    assert_eq!(directory.path().read_dir().unwrap().count(), 1);
}

const MEMORY: &str = "! exceeds its memory limit";

/// Selects from `count` common table expressions. `@` in `step` is the previous one.
fn chain(step: &str, count: usize) -> String {
    let steps =
        (1..=count).map(|n| format!(", t{n} AS ({})", step.replace('@', &format!("t{}", n - 1))));
    let first = "WITH t0 AS (SELECT CAST(value AS STRING) s, [value] a FROM range(2))";
    format!("{first}{} SELECT * FROM t{count}", steps.collect::<String>())
}

#[tokio::test]
async fn size_nesting_and_memory_are_bounded() {
    check(&[
        (&format!("SELECT 1{}", "+1".repeat(40_000)), "! 64 levels of nesting"),
        (&format!("SELECT {}1{}", "(".repeat(9000), ")".repeat(9000)), "! 64 levels of nesting"),
        (&format!("SELECT CAST(NULL AS INT{})", "[]".repeat(9000)), "! 64 levels of nesting"),
        (&format!("SELECT value{} x FROM range(1)", "+1".repeat(60)), "X [60]"),
        (&format!("SELECT 1{}", " UNION SELECT 1".repeat(9000)), "! 128 SELECTs"),
        (&format!("SELECT 1{}", ",1".repeat(60_000)), "! 100000 tokens"),
        (&chain("SELECT * FROM @ UNION ALL SELECT * FROM @", 40), "! 128 SELECTs and tables"),
        ("SELECT repeat('x', 2000000000)", MEMORY),
        ("SELECT array_resize([1], 900000000)", MEMORY),
        ("SELECT range(900000000)", MEMORY),
        ("SELECT value FROM range(9000000000) ORDER BY -value", MEMORY),
    ])
    .await;
}

#[tokio::test]
async fn a_panic_in_a_query_is_an_error() {
    let result: Result<()> = contained(Box::pin(async { panic!("broken") })).await;
    let error = result.unwrap_err();
    assert!(error.message.contains("broken"), "{error}");
}

#[tokio::test]
async fn a_repeated_column_does_not_multiply_memory() {
    let fixture = Fixture::new("127.0.0.1:1".to_owned());
    let columns = Vec::from_iter((0..40).map(|index| format!("s c{index}"))).join(", ");
    let wide = |value: &str, rows: usize| {
        format!("SELECT {columns} FROM (SELECT {value} s FROM range({rows}) ORDER BY value)")
    };
    let response = fixture.start(&wide("lpad('x', 3000 + value)", 100)).await.unwrap();
    let counts: Vec<usize> = response.rows.map_ok(|rows| rows.len()).try_collect().await.unwrap();
    assert!(counts.iter().all(|count| (1..40).contains(count)), "{counts:?}");
    assert_eq!(counts.iter().sum::<usize>(), 100);
}

#[tokio::test]
async fn a_query_is_limited_by_the_memory_that_it_uses() {
    let wide = "(SELECT lpad('x', 100000 + value) s FROM range(1))";
    let window = |call: &str| {
        format!(
            "SELECT {call} OVER (ORDER BY column1) x FROM (VALUES (1, 'a'), (2, 'a'), (3, 'b'))"
        )
    };
    check(&[
        (&format!("SELECT max(length(s)) n FROM {wide}, range(100)"), "N [100000]"),
        (&format!("SELECT length('{}') n", "x".repeat(20_000)), "N [20000]"),
        (&window("ARRAY_AGG(column1)"), "X [[1]] [[1,2]] [[1,2,3]]"),
        (&window("STRING_AGG(column2, '-')"), r#"X ["a"] ["a-a"] ["a-a-b"]"#),
        (&window("HISTOGRAM(column2)"), r#"X [{"a":1}] [{"a":2}] [{"a":2,"b":1}]"#),
        (&window("TOPK(column1, 2)"), "X [[1]] [[2,1]] [[3,2]]"),
        (&window("TOPKDISTINCT(column2, 2)"), r#"X [["a"]] [["a"]] [["b","a"]]"#),
        (&window("ATTR(column2)"), r#"X ["a"] ["a"] [null]"#),
        (
            &format!("SELECT cardinality(x) n FROM ({})", window("COLLECT_SET(column2)")),
            "N [1] [1] [2]",
        ),
    ])
    .await;
}

/// Each of these fills its process's memory.
mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_runaway_function_operator_or_plan_fails_only_its_query() {
        let nest = |step: &str, count: usize| {
            let expr = (0..count).fold("(value > 0)".to_owned(), |it, _| step.replace('@', &it));
            format!("SELECT {expr} x FROM range(1)")
        };
        let wide = "(SELECT lpad('x', 1000000 + value) s FROM range(1))";
        let name = "n".repeat(100_000);
        check(&[
            (&chain("SELECT s || s s FROM @", 36), MEMORY),
            (&chain("SELECT a || a a FROM @", 36), MEMORY),
            ("SELECT lpad('x', 2000000000)", MEMORY),
            ("SELECT array_repeat(1, 900000000)", MEMORY),
            ("SELECT replace(repeat('a', 20000), 'a', repeat('b', 90000))", MEMORY),
            ("SELECT value, sum(value) OVER () FROM range(9000000000)", MEMORY),
            ("SELECT array_agg(value) OVER () FROM range(90000)", MEMORY),
            (&format!("SELECT max(length(s || value)) FROM {wide}, range(2000)"), MEMORY),
            (&format!("SELECT s, unnest(range(2000)) FROM {wide}"), MEMORY),
            (&format!("SELECT array_repeat(STRUCT(1 AS {name}), 100000)"), MEMORY),
            (&nest("COALESCE(@, false)", 30), MEMORY),
            (&nest("(@ > ALL([true]))", 20), MEMORY),
            (&format!("{} WHERE s = 'x'", chain("SELECT s || s s FROM @", 30)), MEMORY),
        ])
        .await;
    }
}

#[tokio::test]
async fn a_function_with_two_meanings_gets_a_warning_unless_one_was_chosen() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let fixture = Fixture::new(listener.local_addr().unwrap().to_string());
    let text =
        "SELECT round(1.5), ROUND(2.5), SUBSTRING('ab', 2), SUBSTR('ab', 2), ABS(1), UCASE('a')";
    for (choice, expected) in [(None, "ROUND SUBSTRING"), (Some(false), ""), (Some(true), "")] {
        let warnings = Warnings::default();
        let choices = Choices { matches_ksqldb: choice, ..Choices::default() };
        query(fixture.request(text), choices, Arc::clone(&warnings), (), pending()).await.unwrap();
        let warnings = warnings.lock().clone();
        let names = Vec::from_iter(warnings.iter().filter_map(|it| it.split(' ').next()));
        assert_eq!(names.join(" "), expected);
    }
}

#[tokio::test]
async fn attr_counts_null_as_a_value_if_it_matches_ksqldb() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let fixture = Fixture::new(listener.local_addr().unwrap().to_string());
    for choice in [false, true] {
        let request = fixture.request("SELECT ATTR(column1) FROM (VALUES ('x'), (NULL))");
        let choices = Choices { matches_ksqldb: Some(choice), ..Choices::default() };
        let response = query(request, choices, Warnings::default(), (), pending()).await;
        let rows = response.unwrap().rows.try_concat().await.unwrap();
        assert_eq!(rows[0][0].is_null(), choice);
    }
}

#[test]
fn the_manual_lists_the_functions_with_two_meanings() {
    let names = crate::functions::scalar_names().filter(|it| ksql_function::has_two_meanings(it));
    let names = Vec::from_iter(BTreeSet::from_iter(names.map(|name| format!("`{name}`"))));
    let manual = include_str!("../../../../docs/sql/match-ksqldb.md");
    let listed = manual.split("\n\n").find(|paragraph| paragraph.starts_with(&names[0]));
    assert_eq!(listed.unwrap_or_default().replace('\n', " "), names.join(", "));
}
