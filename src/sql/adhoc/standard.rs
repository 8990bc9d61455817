//! Tests SQL that sqlparser and DataFusion alone would answer wrongly.

use super::tests::check;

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
