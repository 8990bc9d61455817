//! Runs queries that read no topic. `servers` has the others.

use std::{collections::BTreeMap, thread};

use futures::TryStreamExt as _;
use ottla_client::{ClientConfig, TcpConnect};
use parking_lot::Mutex;
use tokio::sync::oneshot;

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
        query(self.request(text), ()).await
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
        (&chain("SELECT s || s s FROM @", 36), MEMORY),
        (&chain("SELECT a || a a FROM @", 36), MEMORY),
        ("SELECT repeat('x', 2000000000)", MEMORY),
        ("SELECT repeat('x', 100000) FROM range(2000)", MEMORY),
        ("SELECT lpad('x', 2000000000)", MEMORY),
        ("SELECT array_repeat(NULL, 9000000000)", MEMORY),
        ("SELECT array_resize([1], 9000000000)", MEMORY),
        ("SELECT range(9000000000)", MEMORY),
        ("SELECT replace(repeat('a', 90000), 'a', repeat('b', 90000))", MEMORY),
        ("SELECT * FROM range(length(repeat('x', 2000000000)))", "! line 3:5: "),
        ("SELECT max(length(replace(repeat('a', 99) || value, 'z', repeat('b', 99)))) n FROM range(3000)", "N [103]"),
        ("SELECT value FROM range(9000000000) ORDER BY -value", MEMORY),
        ("SELECT value, sum(value) OVER () FROM range(9000000000)", MEMORY),
        ("SELECT array_agg(value) OVER () FROM range(9)", "! ARRAY_AGG is not supported with OVER"),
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
async fn a_repeated_column_or_constant_does_not_multiply_memory() {
    let fixture = Fixture::new("127.0.0.1:1".to_owned());
    let columns = Vec::from_iter((0..40).map(|index| format!("s c{index}"))).join(", ");
    let wide = |value: &str, rows: usize| {
        format!("SELECT {columns} FROM (SELECT {value} s FROM range({rows}) ORDER BY value)")
    };
    let constant = format!("SELECT '{}' FROM range(9)", "x".repeat(10_000));
    let large_row = wide("lpad('x', 240000 + value)", 1);
    fixture.check(&[(&constant, MEMORY), (&large_row, MEMORY)]).await;

    let response = fixture.start(&wide("lpad('x', 3000 + value)", 100)).await.unwrap();
    let counts: Vec<usize> = response.rows.map_ok(|rows| rows.len()).try_collect().await.unwrap();
    assert!(counts.iter().all(|count| (1..40).contains(count)), "{counts:?}");
    assert_eq!(counts.iter().sum::<usize>(), 100);
}

#[tokio::test]
async fn a_small_statement_cannot_expand_to_a_large_plan() {
    const TERMS: &str = "! more than 200000 terms";
    let nest = |step: &str, count: usize| {
        let expr = (0..count).fold("(value > 0)".to_owned(), |expr, _| step.replace('@', &expr));
        format!("SELECT {expr} x FROM range(1)")
    };
    let list = |item: &str, count: usize| vec![item; count].join(", ");
    let large = format!("greatest({})", list("value", 1000));
    let doubled = chain("SELECT s || s s FROM @", 30);
    check(&[
        (&nest("COALESCE(@, false)", 30), TERMS),
        (&nest("IFNULL(@, false)", 20), TERMS),
        (&nest("(@ BETWEEN false AND (value > 1))", 18), TERMS),
        (&nest("CASE WHEN @ THEN value > 1 ELSE value > 2 END", 30), TERMS),
        (&nest("MAP(1, @)", 18), TERMS),
        (&nest("(@ > ALL([true]))", 20), TERMS),
        (&format!("{doubled} WHERE s = 'x'"), TERMS),
        (&format!("{doubled} ORDER BY s LIMIT 1"), TERMS),
        (&format!("{doubled} JOIN t0 ON t0.s = t30.s"), TERMS),
        (&format!("{doubled} WHERE EXISTS (SELECT 1 FROM t0 WHERE t30.s = 'x')"), TERMS),
        (&chain(&format!("SELECT struct({}) s FROM @", list("s", 500)), 5), TERMS),
        (&format!("SELECT {large} a FROM range(1) GROUP BY {}", list("a", 1000)), TERMS),
        (&format!("SELECT {large} FROM range(1) GROUP BY {}", list("1", 1000)), TERMS),
        (&format!("SELECT 1 FROM range(1) GROUP BY {large}, CUBE({})", list("value", 12)), TERMS),
        (
            &format!(
                "SELECT {} FROM range(1) WINDOW w AS (ORDER BY {large})",
                list("rank() OVER w", 1000)
            ),
            TERMS,
        ),
        (&format!("SELECT {} FROM range(1)", list("*", 1000)), TERMS),
        (&nest("COALESCE(@, false)", 4), "X [false]"),
        (&nest("COALESCE(NULL, @)", 20), "X [false]"),
        (&nest("IFNULL(NULL, @)", 20), "X [false]"),
        (&format!("{} WHERE s = '1111'", chain("SELECT s || s s FROM @", 2)), r#"S ["1111"]"#),
    ])
    .await;
}

#[tokio::test]
async fn batches_between_operators_count_against_the_memory_limit() {
    const COPIES: &str = "! may fill a batch with rows of 100";
    let with = |query: &str| {
        let wide = "SELECT value k, lpad('x', 100000 + value) s FROM range(1)";
        format!("WITH wide AS ({wide}) SELECT max(length(s)) n FROM ({query})")
    };
    let columns = Vec::from_iter((0..20).map(|n| format!("s c{n}"))).join(", ");
    let aliases = format!(
        "SELECT {columns} FROM (SELECT lpad('x', 100000 + value) s FROM range(5)) UNION ALL SELECT {columns} FROM (SELECT 'x' s)"
    );
    check(&[
        (&with("SELECT s FROM wide, range(3000)"), COPIES),
        (&with("SELECT s FROM wide JOIN range(3000) ON k = value / 5000"), COPIES),
        (&with("SELECT s FROM wide JOIN range(3000) ON k < value"), COPIES),
        (&with("SELECT s, unnest(range(k, 200)) FROM wide"), COPIES),
        (&with("SELECT (SELECT s FROM wide) s FROM range(3000)"), COPIES),
        (
            &with("SELECT max(s) OVER () s FROM (SELECT s FROM wide UNION ALL SELECT 'x' FROM range(999))"),
            COPIES,
        ),
        (
            &with("SELECT s || max(CAST(k AS STRING)) OVER () s FROM (SELECT * FROM wide UNION ALL SELECT 0, 'x' FROM range(999))"),
            "N [100001]",
        ),
        (&aliases, MEMORY),
        (&with("SELECT s FROM wide, range(20)"), "N [100000]"),
        (&with("SELECT a.s FROM wide a, LATERAL (SELECT * FROM wide b WHERE b.k = a.k) c"), "N [100000]"),
        (&with("SELECT lag(s, 0) OVER (ORDER BY k) s FROM wide WHERE k IN (SELECT * FROM range(9))"), "N [100000]"),
        ("SELECT count(*) n FROM range(9000) a JOIN range(9000) b USING (value) WHERE a.value % 3 = 0", "N [3000]"),
        (&with("SELECT s, unnest(range(k, 20)) FROM wide"), "N [100000]"),
    ])
    .await;
}

#[tokio::test]
async fn planning_leaves_the_callers_thread() {
    struct Slot(Option<oneshot::Sender<thread::ThreadId>>);
    impl Drop for Slot {
        fn drop(&mut self) {
            self.0.take().unwrap().send(thread::current().id()).unwrap();
        }
    }
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let fixture = Fixture::new(listener.local_addr().unwrap().to_string());
    let (sender, released) = oneshot::channel();
    // The listener never responds, so only the cancellation ends the planning.
    let planning = query(fixture.request("SELECT * FROM t"), Slot(Some(sender)));
    assert!(futures::FutureExt::now_or_never(planning).is_none());
    assert_ne!(released.await.unwrap(), thread::current().id());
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
        query_as(fixture.request(text), choices, Arc::clone(&warnings), ()).await.unwrap();
        let warnings = warnings.lock().clone();
        let names = Vec::from_iter(warnings.iter().filter_map(|it| it.split(' ').next()));
        assert_eq!(names.join(" "), expected);
    }
}

#[test]
fn the_manual_lists_the_functions_with_two_meanings() {
    let names = crate::functions::scalar_names().filter(|it| ksql_function::has_two_meanings(it));
    let names = Vec::from_iter(BTreeSet::from_iter(names.map(|name| format!("`{name}`"))));
    let manual = include_str!("../../../docs/sql/match-ksqldb.md");
    let listed = manual.split("\n\n").find(|paragraph| paragraph.starts_with(&names[0]));
    assert_eq!(listed.unwrap_or_default().replace('\n', " "), names.join(", "));
}
