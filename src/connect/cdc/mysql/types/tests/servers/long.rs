//! Other modes, generated values, every character set, and the rarer events.

use rand::prelude::*;

use super::*;
use crate::mysql::binlog::{Gtid, GtidSet, RowsKind};

const CONVERTERS: &str = "io.debezium.connector.binlog.converters";

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn the_snapshot_and_the_stream_agree_in_every_mode() {
    let [boolean, zero, sink] = ["TinyIntOneToBoolean", "ZeroDateFallback", "JdbcSinkDataTypes"]
        .map(|name| format!("{CONVERTERS}.{name}Converter"));
    for server in testing::servers() {
        let mut bench = Bench::with_samples(server).await;
        assert_eq!(
            bench.compare(&modes(&[])).await["fractions.f"][4],
            Ok(Value::Float32(1.234_567_8))
        );
        for (keys, name, row, expected) in [
            (
                &[("decimal.handling.mode", "string"), ("time.precision.mode", "connect")][..],
                "fractions.price",
                2,
                "-0.01".into(),
            ),
            (
                &[("decimal.handling.mode", "double"), ("time.precision.mode", "isostring")],
                "times.t1",
                2,
                "23:59:59.1Z".into(),
            ),
            (
                &[("binary.handling.mode", "hex"), ("time.precision.mode", "nanoseconds")],
                "strings.b",
                2,
                "61000000".into(),
            ),
            (
                &[("converters", "b"), ("b.type", &boolean)],
                "integers.flag",
                2,
                Value::Boolean(true),
            ),
            (
                &[("converters", "z"), ("z.type", &zero), ("z.fallback.date", "1970-01-03")],
                "zero_dates.d",
                0,
                Value::Int32(2),
            ),
            (
                &[("converters", "s"), ("s.type", &sink), ("s.selector.real", r".*\.fractions\.f")],
                "fractions.f",
                2,
                Value::Float64(-1.5),
            ),
        ] {
            let found = bench.compare(&modes(keys)).await[name][row].clone();
            assert_eq!(found, Ok(expected), "{name}");
        }
        bench.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn types_that_debezium_cannot_read_agree() {
    for server in testing::servers() {
        let mut bench = Bench::new(server).await;
        let labels = |count| (0..count).map(|it| format!("'l{it}'")).collect::<Vec<_>>().join(",");
        bench.run(&format!(
            "SET sql_mode = 'ALLOW_INVALID_DATES'; CREATE TABLE odd (id INT PRIMARY KEY, y YEAR, z DECIMAL(6, 2) ZEROFILL,
               d DATE, e ENUM({}), s SET({}), a VARCHAR(3) CHARSET ascii, none CHAR(0), b ENUM('a', 'b') CHARSET binary);
             INSERT INTO odd VALUES (1, 0, 0.5, '2021-02-30', 'l299', 'l0,l63', X'61FF', '', 'b')",
            labels(300), labels(64)
        )).await;
        if bench.client.server().is_mariadb() {
            bench.run(
                "CREATE TABLE own (id INT PRIMARY KEY, a INET6, b INET4, v VARCHAR(255) COMPRESSED CHARSET latin1,
                   t TEXT COMPRESSED, u TEXT COLLATE utf8mb4_uca1400_ai_ci, UNIQUE (u));
                 INSERT INTO own VALUES (1, '1:0:3:4:5:6:7:0', '10.0.0.0', repeat('é', 255), repeat('ab', 999), 'é'),
                   (2, '::1.2.3.4', '0.0.0.0', 'a', '', ''), (3, '::', NULL, '', 'b', NULL)",
            ).await;
        }
        let values = bench.compare(&modes(&[("decimal.handling.mode", "string")])).await;
        assert_eq!(
            (&values["odd.y"][0], &values["odd.z"][0]),
            (&Ok(Value::Int32(0)), &Ok("0.50".into()))
        );
        assert_eq!(values["odd.d"][0].clone().unwrap_err().replacement, None);
        assert_eq!(values["odd.s"][0], Ok("l0,l63".into()));
        bench.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn generated_values_agree() {
    for server in testing::servers() {
        let (mut bench, mut random) = (Bench::new(server).await, StdRng::seed_from_u64(1));
        let shapes: Vec<_> = (1..=65_usize)
            .map(|digits| (digits, random.random_range(0..=digits.min(30))))
            .collect();
        let mut columns: Vec<_> =
            shapes.iter().map(|(all, scale)| format!("n{all} DECIMAL({all}, {scale})")).collect();
        columns.extend((0..=6).map(|it| {
            format!("t{it} TIME({it}), dt{it} DATETIME({it}), ts{it} TIMESTAMP({it}) NULL")
        }));
        bench
            .run(&format!(
                "CREATE TABLE t (id INT PRIMARY KEY, f FLOAT, d DOUBLE, j JSON, {})",
                columns.join(", ")
            ))
            .await;
        for id in 0..300 {
            let mut double = || match random.random_range(0..3) {
                0 => f64::from_bits(random.random_range(0..f64::MAX.to_bits())),
                1 => random.random_range(0..1_u64 << 54) as f64 / 4.0,
                _ => random.random_range(-1.0..1.0) * 10_f64.powi(random.random_range(-18..18)),
            };
            let doubles: Vec<_> = (0..20).map(|_| format!("{:e}", double())).collect();
            let mut values = vec![format!(
                "{id}, {:e}, {}, '[{}]'",
                double() % 1e38,
                doubles[0],
                doubles.join(",")
            )];
            for (all, scale) in &shapes {
                let (sign, whole) = (["", "-"][id % 2], random.random_range(0..=all - scale));
                let mut digits =
                    |count| (0..count).map(|_| random.random_range('0'..='9')).collect::<String>();
                values.push(format!("{sign}0{}.{}0", digits(whole), digits(*scale)));
            }
            for _ in 0..=6 {
                let [time, local, instant] =
                    [-3e6..3e6, -3e10..2e11, 1.0..2e9].map(|range| random.random_range(range));
                values.push(format!("sec_to_time({time:.6}), '1970-01-01' + INTERVAL {local:.6} SECOND, from_unixtime({instant:.6})"));
            }
            bench.run(&format!("INSERT INTO t VALUES ({})", values.join(", "))).await;
        }
        assert!(bench.compare(&modes(&[])).await.values().flatten().all(Result::is_ok));
        let defaults = bench.compare(&modes(&[("decimal.handling.mode", "string")])).await;
        let stored = testing::rows(&mut bench.client, "SELECT f * 1e0 FROM t ORDER BY id").await;
        let float = |text: &String| Ok(Value::Float32(text.parse::<f64>().unwrap() as f32));
        assert_eq!(defaults["t.f"], Vec::from_iter(stored.iter().map(float)));
        bench.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn every_character_set_decodes_as_in_the_server() {
    let all: String = ('\0'..='\u{ffff}').chain(['😀', '\u{20000}', '\u{10ffff}']).collect();
    let all = ottla_connect_database::mysql::quote_bytes(all.as_bytes());
    for server in testing::servers() {
        let mut bench = Bench::new(server).await;
        let query = "SELECT CHARACTER_SET_NAME FROM information_schema.CHARACTER_SETS WHERE CHARACTER_SET_NAME <> 'binary'";
        let names = testing::rows(&mut bench.client, query).await;
        let list = |entry: &dyn Fn(&String) -> String| {
            names.iter().map(entry).collect::<Vec<_>>().join(", ")
        };
        let columns = list(&|name| format!("{name} MEDIUMTEXT CHARSET {name}"));
        let texts = list(&|name| format!("CONVERT(@all USING {name})"));
        bench
            .run(&format!(
                "CREATE TABLE t (id INT PRIMARY KEY, {columns}); SET @all = _utf8mb4 {all}"
            ))
            .await;
        bench.run(&format!("SET sql_mode = ''; INSERT INTO t VALUES (1, {texts}); SET sql_mode = 'STRICT_ALL_TABLES'")).await;
        let values = bench.compare(&modes(&[])).await;
        for name in &names {
            let expected = bench
                .client
                .query_value(&format!("SELECT CONVERT({name} USING utf8mb4) FROM t"))
                .await;
            let found = values[&format!("t.{name}")][0]
                .clone()
                .map_or_else(|inexact| inexact.replacement, Some);
            assert!(found == expected.unwrap().as_deref().map(Value::from), "{name}");
        }
        assert!(names.len() > 35);
        bench.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn literals_find_their_rows_and_defaults_equal_inserted_values() {
    for server in testing::servers() {
        let mut bench = Bench::with_samples(server).await;
        for table in ["integers", "fractions", "dates", "times", "strings", "charsets", "labels"] {
            let (definition, _) = bench.snapshot(table, &modes(&[])).await;
            for column in &definition.columns {
                let (list, name) = (column.select(), &column.name);
                // An invalid enum value has the text of an empty label.
                let query =
                    format!("SELECT id, {list} FROM {table} WHERE {name} IS NOT NULL AND id < 8");
                for row in bench.client.query(&query).await.unwrap() {
                    let (id, literal) = (row.string(0), column.literal(row.bytes(1).unwrap()));
                    let query = format!("SELECT {name} = {literal} FROM {table} WHERE id = {id}");
                    assert_eq!(testing::rows(&mut bench.client, &query).await, ["1"], "{query}");
                }
            }
        }
        let (definition, rows) = bench.snapshot("defaults", &modes(&[])).await;
        let schemas = bench.resolve("defaults", &definition, &modes(&[])).1;
        for ((column, schema), value) in
            definition.columns.iter().zip(schemas).zip(&rows[0]).skip(1).take(21)
        {
            assert_eq!(schema.default, value.clone().ok(), "{}", column.name);
        }
        bench.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_map_outlives_its_table() {
    for server in testing::servers() {
        let mut bench = Bench::with_samples(server).await;
        let (changes, mut before) = (bench.changes().await, Vec::new());
        let tables =
            ["integers", "dates", "times", "strings", "charsets", "labels", "shapes", "unique_key"];
        for table in tables {
            let (definition, rows) = bench.snapshot(table, &modes(&[])).await;
            before.push((
                definition.key.clone(),
                bench.resolve(table, &definition, &modes(&[])).1,
                rows,
            ));
        }
        bench
            .run(&format!(
                "DROP TABLE {}; CREATE TABLE integers (i8 TEXT, u8 INT DEFAULT 1)",
                tables.join(", ")
            ))
            .await;
        for (table, before) in tables.into_iter().zip(before) {
            let (definition, rows) = bench.stream(&changes[table], &modes(&[])).await;
            assert_eq!(
                (definition.key.clone(), bench.resolve(table, &definition, &modes(&[])).1, rows),
                before
            );
        }
        bench.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn compressed_and_prepared_transactions_decode() {
    for server in testing::servers() {
        let mut bench = Bench::new(server).await;
        let (name, is_mariadb) = (bench.database.clone(), bench.client.server().is_mariadb());
        let tagged = format!("{}:blue:300", uuid::Uuid::from_bytes(rand::random()));
        bench.run(&format!(
            "/*M! SET GLOBAL log_bin_compress = ON */ /*!80000 SET binlog_transaction_compression = ON, binlog_rows_query_log_events = ON */;
             CREATE TABLE t (id INT PRIMARY KEY, v LONGTEXT) COMMENT '{}';
             /*M! DO 0 */ /*!80000 SET gtid_next = '{tagged}' */;
             INSERT INTO t VALUES (1, repeat('a', 3000000)), (2, repeat('b', 300));
             /*M! SET GLOBAL log_bin_compress = OFF */ /*!80000 SET gtid_next = AUTOMATIC */;
             XA START '{name}', 'b', 7; INSERT INTO t VALUES (3, 'c'); XA END '{name}', 'b', 7;
             XA PREPARE '{name}', 'b', 7; XA COMMIT '{name}', 'b', 7",
            "x".repeat(300)
        )).await;
        let executed =
            if is_mariadb { "SELECT @@gtid_binlog_pos" } else { "SELECT @@gtid_executed" };
        let codes: Vec<_> = bench.packets().await.iter().map(|event| event[4]).collect();
        assert!(
            if is_mariadb { [165, 166] } else { [40, 42] }.iter().all(|code| codes.contains(code))
        );
        assert_eq!(bench.compare(&modes(&[])).await["t.v"].len(), 3);

        let (mut seen, mut statements, mut commit) =
            (GtidSet::default(), Vec::new(), String::new());
        for event in bench.events().await {
            match event.body {
                Body::Gtid(event) => {
                    assert_eq!(event.commit_us.is_none(), is_mariadb);
                    event.gtid.iter().for_each(|gtid| seen.add(gtid));
                }
                Body::Query(query) if query.database == name || query.sql.starts_with(b"XA") => {
                    statements.push(query.sql);
                }
                Body::RowsQuery(sql) => statements.push(sql),
                Body::XaPrepare { is_one_phase: false, xid } if xid.gtrid == name.as_bytes() => {
                    commit = format!("XA COMMIT {xid}");
                }
                _ => {}
            }
        }
        for start in ["CREATE TABLE t (id", "INSERT INTO t VALUES (1, rep", &commit] {
            assert!(
                !start.is_empty() && statements.iter().any(|sql| sql.starts_with(start.as_bytes())),
                "{start}"
            );
        }
        let executed: GtidSet =
            bench.client.query_value(executed).await.unwrap().unwrap().parse().unwrap();
        assert!(!seen.is_empty() && seen.is_subset(&executed));
        assert!(is_mariadb || seen.contains(&tagged.parse::<Gtid>().unwrap()));

        bench.run("FLUSH BINARY LOGS").await;
        let is_complete =
            |event: &Event| matches!(&event.body, Body::PreviousGtids(set) if seen.is_subset(set));
        assert!(bench.events().await.iter().any(is_complete));
        bench.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn incomplete_images_name_their_setting() {
    for server in testing::servers() {
        let mut bench = Bench::new(server).await;
        bench.run(
            "CREATE TABLE t (id INT PRIMARY KEY, j JSON); INSERT INTO t VALUES (1, json_array(1, repeat('a', 99)));
             /*M! DO 0 */ /*!80000 SET binlog_row_value_options = PARTIAL_JSON */;
             UPDATE t SET j = json_replace(j, '$[0]', 2); SET binlog_row_image = MINIMAL; DELETE FROM t",
        ).await;
        let changes = bench.changes().await.remove("t").unwrap();
        let kinds: Vec<_> = changes.iter().map(|(_, rows)| rows.kind).collect();
        assert_eq!(kinds, [RowsKind::Insert, RowsKind::Update, RowsKind::Delete]);
        let error =
            |index: usize| changes[index].1.reader(&changes[index].0).unwrap_err().to_string();
        assert!(
            bench.client.server().is_mariadb()
                || error(1).contains("binlog_row_value_options = ''")
        );
        assert!(error(2).contains("binlog_row_image = 'FULL'"));
        bench.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn damaged_events_and_cells_never_panic() {
    for server in testing::servers() {
        let (mut bench, mut random) = (Bench::with_samples(server).await, StdRng::seed_from_u64(1));
        let mut damage = |bytes: &[u8], from: usize| {
            let mut bytes = bytes.to_vec();
            for _ in 0..if bytes.len() > from { random.random_range(1..4) } else { 0 } {
                let index = random.random_range(from..bytes.len().min(from + 400));
                bytes[index] = [random.random(), 0, 0xff][random.random_range(0..3)];
            }
            bytes
        };
        let mut rejected = 0;
        for packet in bench.packets().await.iter().take(500).flat_map(|packet| [packet; 100]) {
            let mut event = damage(&packet[..packet.len() - 4], 19);
            let size = event.len() as u32;
            event[9..13].copy_from_slice(&size.to_le_bytes());
            let mut decoder = Decoder::new(false);
            decoder.push(event.into());
            rejected += usize::from(decoder.next().is_err());
        }
        for (table, changes) in bench.changes().await {
            let (definition, _) = bench.stream(&changes, &modes(&[])).await;
            let (codecs, _) = bench.resolve(&table, &definition, &modes(&[]));
            for (map, rows) in changes.iter().flat_map(|change| [change; 100]) {
                let (mut reader, mut cells) = (rows.reader(map).unwrap(), Vec::new());
                while reader.next(&mut cells).unwrap() {
                    for (codec, cell) in codecs.iter().zip(&cells) {
                        let cell = cell.map(|cell| damage(cell, 0));
                        rejected += usize::from(
                            codec
                                .from_binlog(cell.as_deref())
                                .and(codec.from_text(cell.as_deref()))
                                .is_err(),
                        );
                    }
                }
            }
        }
        assert!(rejected > 1000);
        bench.finish().await;
    }
}
