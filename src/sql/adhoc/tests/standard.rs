//! Tests SQL that sqlparser and DataFusion alone would answer wrongly.

use super::check;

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

#[tokio::test]
async fn using_and_natural_merge_their_columns() {
    check_tables(&[
        ("SELECT * FROM b JOIN a USING (k)", "K,Y,X [2,200,20]"),
        ("SELECT * FROM b LEFT JOIN a USING (k) ORDER BY k", "K,Y,X [2,200,20] [3,300,null]"),
        ("SELECT * FROM a RIGHT JOIN b USING (k) ORDER BY k", "K,X,Y [2,20,200] [3,null,300]"),
        ("SELECT k FROM a NATURAL FULL JOIN b ORDER BY k", "K [1] [2] [3]"),
        ("SELECT y FROM a FULL JOIN b USING (k) WHERE k = 3", "Y [300]"),
        (
            "SELECT k, count(*) n FROM a RIGHT JOIN b USING (k) GROUP BY k ORDER BY k",
            "K,N [2,1] [3,1]",
        ),
        (
            "SELECT * FROM a FULL JOIN b USING (k) FULL JOIN c USING (k) ORDER BY k",
            "K,X,Y,Z [1,10,null,null] [2,20,200,null] [3,null,300,7] [4,null,null,8]",
        ),
        ("SELECT k FROM (a FULL JOIN b USING (k)) t JOIN c USING (k)", "K [3]"),
        ("SELECT k FROM c JOIN (a FULL JOIN b USING (k)) USING (k)", "K [3]"),
        ("SELECT k FROM a FULL JOIN (SELECT 1.5 k) t USING (k) ORDER BY k", "K [1.0] [1.5] [2.0]"),
        ("SELECT * FROM a JOIN (SELECT 20 x, 2 k, 0 n) t USING (x, k)", "X,K,N [20,2,0]"),
        ("SELECT count(*) n FROM a NATURAL JOIN (SELECT y FROM b) t", "N [4]"),
        ("SELECT * FROM a LEFT ANTI JOIN b USING (k)", "K,X [1,10]"),
        ("SELECT * FROM a RIGHT SEMI JOIN b USING (k)", "K,Y [2,200]"),
        (
            "SELECT * FROM a JOIN LATERAL (SELECT * FROM b WHERE y = x * 10) t USING (k)",
            "K,X,Y [2,20,200]",
        ),
        (
            "SELECT * FROM a JOIN b ON x * 10 = y WHERE EXISTS (SELECT 1 FROM a JOIN b USING (k))",
            "A_K,X,B_K,Y [2,20,2,200]",
        ),
        // A qualified name is that table's own column.
        ("SELECT k, b.k own FROM a JOIN b USING (k)", "K,OWN [2,2]"),
        ("SELECT a.k FROM a LEFT JOIN b USING (k) WHERE b.k IS NULL", "K [1]"),
        ("SELECT a.k FROM a FULL JOIN b USING (k) ORDER BY y", "K [2] [null] [1]"),
        ("SELECT a.* FROM a RIGHT JOIN b USING (k) ORDER BY y", "K,X [2,20] [null,null]"),
        ("SELECT k FROM a FULL JOIN b USING (k) WHERE a.k IS NULL", "! Ambiguous"),
        ("SELECT * FROM a JOIN b USING (x)", "! X must be a column of each side of the join"),
        ("SELECT * FROM a CROSS JOIN b JOIN c USING (k)", "! has several columns K"),
        ("SELECT * FROM a JOIN b USING (k, k)", "! USING lists K twice"),
        ("SELECT * FROM a JOIN b USING (a.k)", "! USING needs names without a qualifier"),
        (
            "SELECT * FROM (SELECT 1 rowtime) s NATURAL JOIN (SELECT 1 rowtime) t",
            "! would compare ROWTIME",
        ),
        ("SELECT * FROM a ASOF JOIN b MATCH_CONDITION (x < y) USING (k)", "! ASOF JOIN with USING"),
    ])
    .await;
    let joins: String = (0..120).map(|n| format!(" JOIN range(3) t{n} USING (value)")).collect();
    check(&[(&format!("SELECT count(*) n FROM range(2) t{joins}"), "N [2]")]).await;
}

#[tokio::test]
async fn integer_arithmetic_and_sums_are_exact_or_fail() {
    const SUM: &str = "! the result of SUM does not fit";
    let six = "(SELECT 1766900000000000000 ns, value v FROM range(6))";
    let digits = format!("(SELECT CAST('{}' AS DECIMAL(38, 0)) n FROM range(4))", "9".repeat(38));
    let max = i64::MAX;
    let signed = format!("(VALUES (1, {max}), (2, {max}), (3, -{max})) t(k, n)");
    check(&[
        (&format!("SELECT SUM(ns) FROM {six}"), SUM),
        (&format!("SELECT SUM(ns) FROM {six} GROUP BY v / 9"), SUM),
        (&format!("SELECT SUM(DISTINCT ns + v), COUNT(DISTINCT v) FROM {six}"), SUM),
        (&format!("SELECT SUM(ns) OVER (ORDER BY v) FROM {six}"), SUM),
        (&format!("SELECT SUM(ns) OVER (ORDER BY v ROWS 5 PRECEDING) FROM {six}"), SUM),
        (&format!("SELECT SUM(DISTINCT ns + v) OVER (ORDER BY v ROWS 5 PRECEDING) FROM {six}"), SUM),
        (&format!("SELECT SUM(n) FROM {digits}"), SUM),
        (&format!("SELECT SUM_LIST([ns]) FROM {six}"), "! a SUM overflows BIGINT; cast its argument"),
        (&format!("SELECT SUM_LIST([n]) FROM {digits}"), "! a SUM has more than 38 digits; cast its"),
        (&format!("SELECT SUM(CAST(ns AS DECIMAL(20, 0))) s FROM {six}"), "S [10601400000000000000]"),
        (&format!("SELECT SUM(n) s FROM {signed}"), &format!("S [{max}]")),
        (&format!("SELECT SUM(n) s FROM {signed} GROUP BY k / 9"), &format!("S [{max}]")),
        ("SELECT SUM(value) i, SUM(value * 0.5) d, SUM(NULLIF(value, value)) n FROM range(4)", "I,D,N [6,3.0,null]"),
        ("SELECT SUM(DISTINCT value / 2) OVER (ORDER BY value ROWS 1 PRECEDING) s FROM range(2, 6)", "S [1] [1] [3] [2]"),
        ("SELECT SUM(value) OVER (ORDER BY value ROWS 1 PRECEDING) s FROM range(1, 4)", "S [1] [3] [5]"),
        (&format!("SELECT {max} + 1"), "! the result of + does not fit"),
        (&format!("SELECT ns * 6 FROM {six}"), "! the result of * does not fit"),
        (&format!("SELECT v FROM {six} WHERE -{max} - ns < 0"), "! the result of - does not fit"),
        (&format!("SELECT -(value - {max} - 1) FROM range(1)"), "! the result of - does not fit"),
        (&format!("SELECT (SELECT MAX(ns * 6) FROM {six})"), "! the result of * does not fit"),
        ("SELECT CAST(2000000000 AS INT) + CAST(2000000000 AS INT)", "! does not fit"),
        ("SELECT value + 1 k, COUNT(*) n FROM range(1) GROUP BY ROLLUP (value + 1) ORDER BY k", "K,N [1,1] [null,1]"),
        ("SELECT value * 2 v FROM range(9) ORDER BY -value LIMIT 1 + 1", "V [16] [14]"),
    ])
    .await;
}

#[tokio::test]
async fn shifts_and_the_default_of_lag_lose_no_digits() {
    const SHIFT: &str = "! the result of << does not fit";
    check(&[
        ("SELECT 3 << 61 a, -1 << 63 b, 0 << 99 c", "A,B,C [6917529027641081856,-9223372036854775808,0]"),
        ("SELECT -5 >> 1 a, 5 >> 64 b, -5 >> 99 c, 5 >> NULLIF(1, 1) d", "A,B,C,D [-3,0,-1,null]"),
        ("SELECT 3 << 62", SHIFT),
        ("SELECT value << 64 FROM range(2)", SHIFT),
        ("SELECT CAST(1 AS INT) << CAST(31 AS INT)", SHIFT),
        ("SELECT 8 >> -1", "! the count of >> is negative"),
        ("SELECT LAG(value, 1, 0.5) OVER () FROM range(1)", "! the default 0.5 of LAG or LEAD"),
        ("SELECT LEAD(CAST(value AS DECIMAL(4, 1)), 1, 1 / 4.0) OVER () FROM range(1)", "! the default 0.25"),
        ("SELECT LAG(value, 1, -2.0) OVER () a, LAG(value * 1.0, 1, 0.5) OVER () b FROM range(1)", "A,B [-2,0.5]"),
        ("SELECT LAG(value, 1, NULL) OVER () a, LAG(CAST(value AS DECIMAL(4, 1)), 1, 0.1) OVER () b FROM range(1)", "A,B [null,0.1]"),
    ])
    .await;
}

#[tokio::test]
async fn the_mean_of_integers_is_rounded_only_once() {
    let select = |list: &str, rest: &str| {
        let rows = "(1, 9007199254740993), (2, -9007199254740992), (3, NULL), (4, NULL)";
        format!("SELECT {list} FROM (VALUES {rows}) t(k, n) {rest}")
    };
    check(&[
        (
            &select("AVG(n) a, MEAN(n + 2) b, AVG(n) FILTER (WHERE k > 2) c", ""),
            "A,B,C [0.5,2.5,null]",
        ),
        (&select("AVG(DISTINCT n) a", ""), "A [0.5]"),
        (&select("AVG(DISTINCT n) a, AVG(DISTINCT k / 2) b", ""), "A,B [0.5,1.0]"),
        (&select("AVG(n) a", "GROUP BY k > 2 ORDER BY 1"), "A [0.5] [null]"),
        (
            &select("AVG(DISTINCT n) a, SUM(DISTINCT k) s", "GROUP BY k > 2 ORDER BY 1"),
            "A,S [0.5,3] [null,7]",
        ),
        (&select("AVG(n) a", "GROUP BY ROLLUP (k > 2) HAVING AVG(n) > 0"), "A [0.5] [0.5]"),
        (&select("DISTINCT AVG(n) OVER () a", ""), "A [0.5]"),
        (
            &select("AVG(n) OVER (ORDER BY k ROWS 1 PRECEDING) a", "ORDER BY k"),
            "A [9.007199254740992E15] [0.5] [-9.007199254740992E15] [null]",
        ),
        (&format!("SELECT AVG({} - value) a FROM range(3)", i64::MAX), "A [9.223372036854776E18]"),
        (
            "SELECT AVG(CAST(value AS INT)) a, AVG(value / 2.0) b FROM range(9000)",
            "A,B [4499.5,2249.75]",
        ),
    ])
    .await;
}

#[tokio::test]
async fn a_double_that_a_function_returns_for_integers_is_exact_or_fails() {
    const INEXACT: &str = "! does not fit a DOUBLE exactly";
    let select = |list: &str| {
        format!("SELECT {list} FROM (SELECT 9007199254740993 + value c FROM range(1))")
    };
    check(&[
        (&select("FLOOR(c)"), "! the result of FLOOR does not fit a DOUBLE exactly"),
        ("SELECT FLOOR(9007199254740993)", INEXACT),
        ("SELECT TRUNC(-9007199254740993, 0)", INEXACT),
        ("SELECT TRUNC(1.25, 1) a, TRUNC(CAST(1.25 AS DECIMAL(3, 2)), 1) b, POWER(1.5, 2) c", "A,B,C [1.2,1.20,2.25]"),
        (&select("CEIL(-c)"), INEXACT),
        (&select("TRUNC(c)"), INEXACT),
        (&select("TRUNC(c, 2)"), INEXACT),
        (&select("NANVL(c, 0)"), INEXACT),
        (&select("ARRAY_SUM([c, 2])"), INEXACT),
        (&select("ARRAY_PRODUCT([94906267, 94906267])"), INEXACT),
        (&select("ARRAY_SUM([c, NULL, 1 - c]) a, ARRAY_PRODUCT([c, 0]) b, ARRAY_PRODUCT([-6, NULL, 7]) d, ARRAY_SUM([NULLIF(c, c)]) e"), "A,B,D,E [1.0,0.0,-42.0,null]"),
        (&select("ARRAY_SUM(CAST([c] AS ARRAY<DOUBLE>)) a"), "A [9.007199254740992E15]"),
        (&select("ARRAY_ADD([c], [0])"), "! the result of ARRAY_ADD does not fit a DOUBLE exactly"),
        (&select("LIST_ADD([c - 1], [1])"), INEXACT),
        (&select("ARRAY_SUBTRACT([c], [c - 1])"), INEXACT),
        (&select("ARRAY_SCALE([1, 94906267], 94906267)"), INEXACT),
        (&select("INNER_PRODUCT([c - 1, 1], [1, 1])"), INEXACT),
        (&select("ARRAY_ADD([c - 1, NULL], [2, c]) a, ARRAY_SUBTRACT([5], [7]) b, ARRAY_SCALE([1, 2], 3) d, INNER_PRODUCT([1, 2], [3, 4]) e"), "A,B,D,E [[9.007199254740994E15,null],[-2.0],[3.0,6.0],11.0]"),
        (&select("ARRAY_SCALE([c], CAST(1 AS DOUBLE)) a, ARRAY_SCALE([c], NULLIF(c, c)) b"), "A,B [[9.007199254740992E15],null]"),
        (&select("POW(c, 1)"), INEXACT),
        (&select("(SELECT POWER(3, 39))"), INEXACT),
        (&select("POWER(2, 1024)"), INEXACT),
        (&select("POWER(100000000000000000001, 1)"), INEXACT),
        (&select("POWER(0, -1)"), "! zero raised to a negative power"),
        (&select("FLOOR(c + 1) a, TRUNC(c, -3) b, ROUND(c) r"), "A,B,R [9.007199254740994E15,9.00719925474E15,9007199254740993]"),
        (&select("FLOOR(CAST(c AS DOUBLE)) a, POWER(c, 1.0) b"), "A,B [9.007199254740992E15,9.007199254740992E15]"),
        (&select("POWER(c, 0) a, POWER(-1, c) b, POWER(2, -2) d, POWER(-3, 3) e, TRUNC(c, -99) f"), "A,B,D,E,F [1.0,-1.0,0.25,-27.0,0.0]"),
        (&select("POWER(2, 100) = POWER(2.0, 100) a, POWER(10, 22) b"), "A,B [true,1.0E22]"),
        (&select("CEIL(NULLIF(c, c)) a, TRUNC(-15, -1) b, FLOOR(CAST(7 AS INT)) d, FLOOR(1.5) e"), "A,B,D,E [null,-10.0,7.0,1.0]"),
        ("SELECT FLOOR(value / 2) k, COUNT(*) n FROM range(3) GROUP BY FLOOR(value / 2) ORDER BY k", "K,N [0.0,2] [1.0,1]"),
    ])
    .await;
}

#[tokio::test]
async fn a_percentile_of_integers_is_exact_or_fails() {
    const INEXACT: &str = "! does not fit a DOUBLE exactly";
    let select = |list: &str, rest: &str| {
        let rows = "(1, -9007199254740993), (2, 9007199254740995), (3, 4), (4, NULL)";
        format!("SELECT {list} FROM (VALUES {rows}) t(k, n) {rest}")
    };
    check(&[
        (
            &select("MEDIAN(n) m, MEDIAN(k) h, MEDIAN(n) FILTER (WHERE k > 4) e", ""),
            "M,H,E [4.0,2.5,null]",
        ),
        (&select("MEDIAN(n) m", "GROUP BY k > 2 ORDER BY 1"), "M [1.0] [4.0]"),
        (&select("MEDIAN(DISTINCT n) m, MEDIAN(DISTINCT k / 2) h", ""), "M,H [4.0,1.0]"),
        (
            &select("MEDIAN(k) OVER (ORDER BY k ROWS 1 PRECEDING) m", "ORDER BY k"),
            "M [1.0] [1.5] [2.5] [3.5]",
        ),
        (
            &select(
                "PERCENTILE_CONT(0.25) WITHIN GROUP (ORDER BY k DESC) p, QUANTILE_CONT(n, 0.5) q",
                "",
            ),
            "P,Q [3.25,4.0]",
        ),
        (&select("MEDIAN(CAST(n AS DOUBLE)) m", "WHERE k = 1"), "M [-9.007199254740992E15]"),
        (&select("MEDIAN(n)", "WHERE k = 1"), INEXACT),
        (&select("MEDIAN(n)", "WHERE k > 1"), INEXACT),
        (&select("MEDIAN(n)", "GROUP BY k"), INEXACT),
        (&select("MEDIAN(n) OVER (PARTITION BY k)", ""), INEXACT),
        (&select("PERCENTILE_CONT(1.0) WITHIN GROUP (ORDER BY n)", ""), INEXACT),
    ])
    .await;
}

#[tokio::test]
async fn ranks_counts_and_positions_are_signed_integers() {
    let over = |list: &str| {
        format!("SELECT {list} FROM range(3) WINDOW w AS (ORDER BY value) ORDER BY value")
    };
    check(&[
        (&over("(ROW_NUMBER() OVER w - 1) / 2 n"), "N [0] [0] [1]"),
        (&over("RANK() OVER w - DENSE_RANK() OVER (ORDER BY value DESC) n"), "N [-2] [0] [2]"),
        (&over("-NTILE(2) OVER w n, SUBSTR('abc', ROW_NUMBER() OVER w + 1) s"), r#"N,S [-1,"bc"] [-1,"c"] [-2,""]"#),
        ("SELECT n / 2 h FROM (SELECT ROW_NUMBER() OVER () n FROM range(3)) WHERE n > 2", "H [1]"),
        ("SELECT value FROM range(3) QUALIFY ROW_NUMBER() OVER (ORDER BY value DESC) = 1", "value [2]"),
        ("SELECT APPROX_DISTINCT(value) / 2 a, REGR_COUNT(value, value) / 2 b FROM range(3)", "A,B [1,1]"),
        (
            "SELECT CARDINALITY(l) / 2 a, LIST_LENGTH(l) / 2 b, ARRAY_POSITION(l, 9) / 2 c, ARRAY_NDIMS(l) / 2 d, \
             ARRAY_DIMS(l)[1] / 2 e, ARRAY_POSITIONS(l, 9)[1] / 2 f FROM (SELECT [7, 8, 9] l)",
            "A,B,C,D,E,F [1,1,1,0,1,1]",
        ),
    ])
    .await;
}

#[tokio::test]
async fn maps_and_structs_have_the_syntax_of_ksqldb() {
    check_tables(&[
        ("SELECT MAP('a' := 1, 'b' := 2) m", r#"M [{"a":1,"b":2}]"#),
        ("SELECT map('a' := x, 'b' || a.k := x + 1) m FROM a WHERE k = 1", r#"M [{"a":10,"b1":11}]"#),
        ("SELECT MAP(k := x > 10 AND true)[2] m FROM a ORDER BY k", "M [null] [true]"),
        (
            "SELECT STRUCT(n := k = 1 OR false, `l` := [k, 2], m := MAP('s' := STRUCT(x := x))) s FROM a WHERE k = 1",
            r#"S [{"N":true,"l":[1,2],"M":{"s":{"X":10}}}]"#,
        ),
        ("SELECT STRUCT(n := COALESCE(NULL, 2))->n n", "N [2]"),
        ("SELECT MAP(['a'], [1]) m, MAP('a', 1) n, STRUCT(1 AS f, 2) s", r#"M,N,S [{"a":1},{"a":1},{"F":1,"c1":2}]"#),
        ("SELECT MAP('a' := 1, 'b', 2)", "! write every item of this MAP as key := value"),
        ("SELECT MAP('a' := 1 := 2 := 3)", "! write every item of this MAP"),
        ("SELECT STRUCT(1, n := 2)", "! write every item of this STRUCT as name := value"),
        ("SELECT STRUCT(a.k := 2) FROM a", "! write every item of this STRUCT"),
        ("SELECT MAP(k => 1, x => 2) FROM a", "! a named argument of MAP or EXPLODE is not"),
    ])
    .await;
}

#[tokio::test]
async fn a_large_integer_literal_keeps_its_digits() {
    let doubles = "(VALUES (1e30), (1e-20)) t(d)";
    check(&[
        ("SELECT 18446744073709551617 - 1 n", "N [18446744073709551616]"),
        (
            "SELECT 18446744073709551615 a, -9223372036854775809 b",
            "A,B [18446744073709551615,-9223372036854775809]",
        ),
        ("SELECT arrow_typeof(-9223372036854775808) t", r#"T ["Int64"]"#),
        (&format!("SELECT COUNT(*) n FROM {doubles} WHERE d > 100000000000000000000"), "N [1]"),
        (
            &format!("SELECT GREATEST(d, -100000000000000000000) g FROM {doubles}"),
            "G [1.0E30] [1.0E-20]",
        ),
    ])
    .await;
}

#[tokio::test]
async fn a_large_double_leaves_no_trace_in_a_sliding_frame() {
    let last = |call: &str, large: &str| {
        format!(
            "SELECT ROUND({call} OVER (ORDER BY k ROWS 2 PRECEDING), 6) r FROM (VALUES (0, 1.0), \
             (1, {large}), (2, 2.0), (3, 4.0), (4, NULL), (5, 6.0)) t(k, d) ORDER BY k DESC LIMIT 2"
        )
    };
    for large in ["1e30", "CAST('inf' AS DOUBLE)"] {
        check(&[
            (&last("SUM(d)", large), "R [10.0] [6.0]"),
            (&last("AVG(d)", large), "R [5.0] [3.0]"),
            (&last("VAR_POP(d)", large), "R [1.0] [1.0]"),
            (&last("STDDEV_POP(d)", large), "R [1.0] [1.0]"),
            (&last("CORR(d, k)", large), "R [1.0] [1.0]"),
            (&last("COVAR_POP(d, k)", large), "R [1.0] [0.5]"),
            (&last("REGR_SLOPE(d, k)", large), "R [1.0] [2.0]"),
        ])
        .await;
    }
}

#[tokio::test]
async fn a_negative_zero_equals_zero() {
    let zeros = "(VALUES (1, 0.0), (2, -0.0), (3, 0.0)) t(k, d)";
    let select = |list: &str, rest: &str| format!("SELECT {list} FROM {zeros} {rest}");
    check(&[
        (
            &select("COUNT(NULLIF(d, 0)) a, COUNT(DISTINCT d) b, SUM(DISTINCT k) c", ""),
            "A,B,C [0,1,6]",
        ),
        (&select("k", "ORDER BY d, k"), "K [1] [2] [3]"),
        (&select("k", "ORDER BY d, k LIMIT 1"), "K [1]"),
        (&select("DISTINCT RANK() OVER (ORDER BY d) r", ""), "R [1]"),
        (&select("DISTINCT COUNT(*) OVER (PARTITION BY d) n", ""), "N [3]"),
        (&select("DISTINCT COUNT(DISTINCT d) OVER () n", ""), "N [1]"),
        (&select("DISTINCT COUNT(*) OVER (ORDER BY d RANGE 1 PRECEDING) n", ""), "N [3]"),
        (&select("d", "WHERE k = 2 ORDER BY d"), "D [-0.0]"),
    ])
    .await;
}

#[tokio::test]
async fn a_case_that_is_never_null_can_be_a_group() {
    let query = "SELECT CASE WHEN d <> CAST(k AS BIGINT) THEN d ELSE 1.9 END c, SUM(DISTINCT k) s \
                 FROM (VALUES (1, 0.5), (2, NULL)) t(k, d) GROUP BY 1 ORDER BY 1";
    check(&[(query, "C,S [0.5,1] [1.9,2]")]).await;
}

#[tokio::test]
async fn fields_of_elements_and_names_with_a_leading_digit_are_accepted() {
    let items = "(SELECT [STRUCT('a' AS sku, STRUCT(2 AS n) AS box)] items) t";
    check(&[
        (&format!("SELECT items[1]->sku a, items[1].SKU b FROM {items}"), r#"A,B ["a","a"]"#),
        (&format!("SELECT t.items[1]->box->n a, (items[1]).sku b FROM {items}"), r#"A,B [2,"a"]"#),
        ("SELECT 7d + 1 AS 8d FROM (SELECT 5 AS 7d) ORDER BY 8d", "8D [6]"),
        ("SELECT 1a, 2 AS b", "A,B [1,2]"),
        (
            "SELECT MD5('') m, ATTR(7) a FROM range(2)",
            r#"M,A ["d41d8cd98f00b204e9800998ecf8427e",7]"#,
        ),
    ])
    .await;
}
