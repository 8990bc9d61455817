//! Tests SQL that sqlparser and DataFusion alone would answer wrongly.

use super::tests::check;

/// Each table has a key that the other lacks.
const TABLES: &str = "WITH a(k, x) AS (VALUES (1, 10), (2, 20)), \
                      b(k, y) AS (VALUES (2, 200), (3, 300)), c(k, z) AS (VALUES (3, 7), (4, 8))";

async fn check_tables(cases: &[(&str, &str)]) {
    let texts: Vec<_> = cases.iter().map(|case| format!("{TABLES} {}", case.0)).collect();
    check(&texts.iter().zip(cases).map(|(text, case)| (&**text, case.1)).collect::<Vec<_>>()).await;
}

#[tokio::test]
async fn keywords_of_other_dialects_are_names() {
    let words = "ANALYZE CLUSTER CURRENT_CATALOG CURRENT_USER DISTRIBUTE END EXCLUDE EXPLAIN \
                 LOCALTIME LOCALTIMESTAMP MINUS RETURNING SESSION_USER SORT TOP USER VIEW";
    for word in words.split(' ') {
        let name = word.to_lowercase();
        let table = format!("(SELECT 1 n, 7 `{word}`) t");
        let nested = format!("(SELECT STRUCT(7 AS f) `{word}`) t");
        check(&[
            (&format!("SELECT {name} FROM {table}"), &format!("{word} [7]")),
            (
                &format!("SELECT n, {name} FROM {table} WHERE {name} = 7 GROUP BY n, {name}"),
                &format!("N,{word} [1,7]"),
            ),
            (&format!("SELECT {name}->f FROM {nested}"), "F [7]"),
        ])
        .await;
    }
}

#[tokio::test]
async fn no_part_of_a_query_is_ignored() {
    check_tables(&[
        ("SELECT k FROM a END WHERE k = 1", "! expected the end of the query, but found END"),
        ("SELECT k FROM a WHERE CASE WHEN true THEN true END END AND false", "! but found END"),
        ("SELECT k FROM a FOR UPDATE", "! FOR UPDATE or FOR SHARE is not supported"),
        ("SELECT k FROM a FOR JSON AUTO", "! FOR JSON, FOR XML or FOR BROWSE is not supported"),
        ("SELECT k FROM a SETTINGS n = 1", "! SETTINGS is not supported"),
        ("SELECT k FROM a FORMAT JSON", "! FORMAT is not supported"),
        ("SELECT k FROM a LIMIT 1 BY k", "! LIMIT BY is not supported"),
        ("SELECT TOP 1 k FROM a", "! TOP"),
        ("SELECT k FROM a PREWHERE k = 1", "! PREWHERE is not supported"),
        ("SELECT k FROM a CONNECT BY k = 1", "! CONNECT BY is not supported"),
        ("SELECT * FROM (FROM a) t", "! FROM without SELECT is not supported"),
        ("SELECT * ILIKE 'k%' FROM a", "! ILIKE after * is not supported"),
        ("SELECT a.* ILIKE 'k%' FROM a", "! ILIKE after * is not supported"),
        ("SELECT k FROM a GROUP BY k WITH ROLLUP", "! write GROUP BY ROLLUP"),
        ("SELECT k FROM a GROUP BY ALL WITH TOTALS", "! write GROUP BY ROLLUP"),
        ("SELECT k FROM a GROUP BY k GROUPING SETS (())", "! write GROUP BY ROLLUP"),
        ("SELECT k FROM a TABLESAMPLE (1 ROWS)", "! TABLESAMPLE is not supported"),
        ("SELECT k FROM (SELECT k FROM a) t TABLESAMPLE (1 ROWS)", "! TABLESAMPLE is not"),
        ("SELECT k FROM a PARTITION (p0)", "! filter on ROWPARTITION"),
        ("SELECT k FROM a WITH (NOLOCK)", "! a table hint is not supported"),
        ("SELECT * FROM range(2) WITH ORDINALITY", "! WITH ORDINALITY is not supported"),
        ("SELECT * FROM range(2, SETTINGS n = 1)", "! SETTINGS is not supported"),
        ("SELECT * FROM a, LATERAL range(2)", "! a LATERAL function is not supported"),
        ("SELECT * FROM a t(p STRING, q INT)", "! a type in an alias is not supported"),
        ("SELECT sum(1)(k) FROM a", "! a second list of arguments is not supported"),
        ("SELECT ARRAY(SELECT k FROM a)", "! use ARRAY_AGG"),
        ("SELECT trim('abc', 'a', 'c')", "! TRIM with more than two arguments is not supported"),
        ("SELECT abs(k) OVER () FROM a", "! OVER needs an aggregate or window function, but ABS"),
        ("SELECT abs(k) FILTER (WHERE k = 1) FROM a", "! FILTER needs an aggregate"),
        ("SELECT abs(DISTINCT k) FROM a", "! DISTINCT needs an aggregate"),
        ("SELECT abs(k) IGNORE NULLS FROM a", "! IGNORE NULLS or RESPECT NULLS needs"),
        ("SELECT abs(k) WITHIN GROUP (ORDER BY k) FROM a", "! WITHIN GROUP needs an aggregate"),
        ("SELECT EXPLODE([2, 1] ORDER BY k) FROM a", "! a clause after the arguments needs"),
        ("SELECT k FROM a EXCEPT ALL SELECT k FROM b", "! EXCEPT ALL is not supported"),
        ("(SELECT k FROM a INTERSECT ALL SELECT k FROM b) UNION SELECT 1", "! INTERSECT ALL is"),
        ("SELECT 1 UNION SELECT k FROM a INTERSECT ALL SELECT k FROM b", "! INTERSECT ALL is"),
        ("SELECT k FROM a EXCEPT SELECT k FROM b;;", "K [1]"),
        ("SELECT x FROM (SELECT x FROM a ORDER BY x DESC) t LIMIT 1", "X [20]"),
        ("SELECT COLLECT_LIST(k ORDER BY k DESC) FILTER (WHERE x > 0) l FROM a", "L [[2,1]]"),
        ("SELECT mean(DISTINCT k) m, rank() OVER (ORDER BY 1) r FROM a", "M,R [1.5,1]"),
    ])
    .await;
    let recursive = |body: &str| format!("WITH RECURSIVE r(n) AS ({body}) SELECT * FROM r");
    let step = "SELECT n + 1 FROM r WHERE n < 5";
    check(&[
        ("SELECT 1 FROM\n (SELECT 1 FROM range(1) PREWHERE true) t", "! line 4:3: PREWHERE"),
        (&recursive(&format!("SELECT 1 UNION {step} LIMIT 2")), "! LIMIT on a UNION in WITH"),
        (&recursive(&format!("SELECT 1 UNION {step} ORDER BY 1")), "! ORDER BY on a UNION in WITH"),
        (&recursive(&format!("SELECT 1 UNION {step} FETCH FIRST 2 ROWS ONLY")), "! FETCH"),
        (&recursive(&format!("SELECT 1 UNION BY NAME {step}")), "! BY NAME on a UNION in WITH"),
        (&recursive(&format!("WITH w AS (SELECT 1) SELECT 1 UNION {step}")), "! WITH on a UNION"),
    ])
    .await;
}
