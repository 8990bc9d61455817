//! `ottla sql` against the server of `ottla dev --sql`.

use std::{fs, time::Duration};

use rustix::process::Signal;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::Child,
    time::{sleep, timeout},
};

use super::{Exited, Shell, send_signal};
use crate::common::LONG;

const DEV: &str = "exec ottla dev --dir data --sql --sql-port 0 --registry-port 0 --kafka-port 0 \
    --cluster-port 0 --http-port 0 --override offsets.topic.num.partitions=1 \
    --override transaction.state.log.num.partitions=1";
const SETUP: &str = "DEFINE format = 'AVRO';
CREATE STREAM s (k STRING KEY, n DECIMAL(22, 2))
  WITH (KAFKA_TOPIC='s', VALUE_FORMAT='${format}', PARTITIONS=1);
INSERT INTO s VALUES ('a;\t', 12345678901234567890.10);
";

/// Returns the process, a shell in its directory, and the server's URL.
async fn start(options: &str) -> (Child, Shell, String) {
    // No node listens on port 0.
    let mut shell =
        Shell { bootstrap: "127.0.0.1:0".to_owned(), directory: TempDir::new().unwrap() };
    fs::write(shell.directory.path().join("setup.sql"), SETUP).unwrap();
    let mut process = shell.spawn(&format!("{DEV} {options} 2>dev.log"));
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    let mut value_after = async |prefix: &str| loop {
        let line = timeout(LONG, lines.next_line()).await.unwrap().unwrap();
        let log = fs::read_to_string(shell.directory.path().join("dev.log"));
        if let Some(value) = line.unwrap_or_else(|| panic!("{log:?}")).strip_prefix(prefix) {
            break value.to_owned();
        }
    };
    let url = value_after("sql: ").await;
    shell.bootstrap = value_after("ready: bootstrap servers ").await;
    (process, shell, url)
}

async fn stop(mut process: Child) {
    send_signal(&process, Signal::TERM);
    assert!(timeout(LONG, process.wait()).await.unwrap().unwrap().success());
}

#[tokio::test]
async fn scripts_print_results_and_locate_errors() {
    let (process, shell, url) = start("").await;
    let sql = async |rest: &str| shell.run(&format!("ottla sql --url {url} {rest}")).await;
    sql("< setup.sql").await.ok();
    let push = "-e \"SET 'auto.offset.reset'='earliest'; SELECT * FROM s EMIT CHANGES LIMIT 1\"";
    let row = "{\"K\":\"a;\\t\",\"N\":12345678901234567890.10}\n";
    assert_eq!(sql(&format!("{push} -o json")).await.ok(), row);
    let table = sql("-d name=s -e 'SELECT * FROM ${name}; DESCRIBE s;'").await.ok();
    assert!(table.contains(" a;\\t  12345678901234567890.10\n"), "{table}");
    assert!(table.contains("STRING KEY") && table.contains("DECIMAL(22, 2)"), "{table}");

    let ambiguous = sql("-e 'SELECT ROUND(n) AS r FROM s ORDER BY 1;' -o json").await;
    let rows = ambiguous.reports(0, "warning: ROUND has DataFusion's meaning");
    assert!(rows.starts_with("{\"R\":") && rows.lines().count() == 1, "{rows}");

    let failing = sql("-e 'SHOW TABLES; DESCRIBE nothing; DROP STREAM s;'").await;
    failing.reports(1, "error: line 1:23: ");
    failing.reports(1, &format!("DROP STREAM s;\n  {}^\n", " ".repeat(22)));
    sql("-e \"RUN SCRIPT 'setup.sql';\"").await.reports(1, "error: setup.sql:2:");
    sql("-e \"SET 'no.such.key'='1';\"").await.reports(1, "no.such.key");
    fs::write(shell.directory.path().join("loop.sql"), "RUN SCRIPT 'loop.sql';").unwrap();
    sql("-f loop.sql").await.reports(2, "runs itself");
    stop(process).await;
    sql("-e 'SHOW TABLES;'").await.reports(3, "cannot reach the SQL server");
}

mod long {
    use super::*;

    /// Types `keys`, and waits until the terminal has shown `text` this many times.
    async fn enter(terminal: &mut Child, shell: &Shell, keys: &str, text: &str, times: usize) {
        terminal.stdin.as_mut().unwrap().write_all(keys.as_bytes()).await.unwrap();
        let screen =
            || fs::read_to_string(shell.directory.path().join("screen")).unwrap_or_default();
        let shown = timeout(LONG, async {
            while screen().matches(text).count() < times {
                sleep(Duration::from_millis(50)).await;
            }
        });
        assert!(shown.await.is_ok(), "no {text:?} in {:?}", screen());
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn the_shell_completes_stops_a_query_and_keeps_its_history_on_a_secured_cluster() {
        // The line editor writes this when it starts to read.
        const READING: &str = "\x1b[?2004h";
        let (process, shell, url) = start("--secure --connect --connect-port 0").await;
        let login = "export OTTLA_COMMAND_CONFIG=data/client.properties; unset OTTLA_BOOTSTRAP";
        assert!(url.starts_with("https://"));
        shell.run(&format!("{login}; ottla sql -f setup.sql")).await.ok();
        let plugins = shell.run(&format!("{login}; ottla sql -e 'SHOW CONNECTOR PLUGINS;'")).await;
        assert!(plugins.ok().contains("FileStreamSourceConnector"));

        let mut terminal = shell.spawn(&format!(
            "{login}; export TERM=xterm SHELL=/bin/sh XDG_STATE_HOME=$PWD/state; \
             exec script -qefc 'exec ottla sql --set auto.offset.reset=earliest' /dev/null >screen"
        ));
        enter(&mut terminal, &shell, "", READING, 1).await;
        enter(&mut terminal, &shell, "SELE\t *\rFROM s EMIT CHANGES;\r", "7890.10", 1).await;
        enter(&mut terminal, &shell, "\x03", READING, 2).await;
        enter(&mut terminal, &shell, "DESCRIBE nothing;\r", READING, 3).await;
        enter(&mut terminal, &shell, "exit\r", "error: line 1:10", 1).await;
        Exited::wait(terminal).await.ok();
        let history = shell.run("cd state/ottla; stat -c %a sql-history; cat sql-history").await;
        assert!(history.ok().starts_with("600\n#V2\nSELECT *\\nFROM s EMIT CHANGES;\n"));
        stop(process).await;
    }
}
