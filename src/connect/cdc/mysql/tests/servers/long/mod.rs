//! The tests of the long step. Those that reconfigure or harm a server start their own.

mod delivery;
mod events;
mod gaps;
mod hidden;
mod privileges;
mod servers;
mod snapshots;

use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
};

use super::*;
use crate::tests::support::assert_fatal;

/// A server that stops when it is dropped.
struct OwnServer {
    settings: mysql::Settings,
    script: Child,
    _directory: tempfile::TempDir,
}

impl OwnServer {
    /// Starts a server of the same flavor as `like`. Blocks.
    async fn start(like: &mysql::Settings, options: &[&str]) -> Self {
        let client = mysql::connect(like, &Sandbox::default()).await.unwrap();
        let flavor = if client.server().is_mariadb() { "mariadb" } else { "mysql" };
        let (directory, here) = (tempfile::tempdir().unwrap(), std::env::current_dir().unwrap());
        let root = here.ancestors().find(|it| it.join("scripts/lib/mysql.sh").exists()).unwrap();
        let script = r#". scripts/lib.sh; . scripts/lib/secure.sh; . scripts/lib/connect.sh
            trap stop_mysql EXIT; start_mysql "$@" >&2 && echo "$MYSQL_SERVER" && read -r _"#;
        let mut script = Command::new("bash")
            .args(["-c", script, "scripts/lib/mysql.sh", flavor])
            .arg(directory.path())
            .args(options)
            .current_dir(root)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let line = BufReader::new(script.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        Self { settings: testing::parse(&line), script, _directory: directory }
    }
}

impl Drop for OwnServer {
    fn drop(&mut self) {
        // Waiting closes the script's input.
        let _ = self.script.wait();
    }
}

impl Fixture {
    fn is_mariadb(&self) -> bool {
        self.client.server().is_mariadb()
    }

    /// Commits batches until one has records.
    async fn next_records(&mut self, task: &mut Task) {
        for _ in 0..MAX_POLLS {
            if self.poll(task).await.unwrap() {
                return;
            }
        }
        panic!("there are no records: {:?}", self.offsets);
    }

    /// Fills the table `a` with the IDs from 1.
    async fn fill(&mut self, rows: usize) {
        let values: Vec<_> = (1..=rows).map(|id| format!("({id}, 0)")).collect();
        self.sql(&format!("INSERT INTO a (id, n) VALUES {}", values.join(","))).await;
    }
}

fn problems(task: &Task) -> Vec<String> {
    task.report().problems().into_keys().collect()
}
