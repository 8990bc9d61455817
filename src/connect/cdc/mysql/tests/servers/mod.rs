//! Tests of the connector against real MySQL and MariaDB servers, and their harness.

mod cascades;
mod long;
mod repairs;
mod values;

use std::{collections::BTreeMap, sync::Arc};

use ottla_connect_api::*;
use ottla_connect_database::mysql::{self, Client, testing};
use ottla_core::base::SystemClock;
use serde_json::{Value as Json, json};

use crate::mysql::{MySqlConnector, position::Position, server::Facts};
use crate::tests::support::{MAX_POLLS, Reports, Task, payload, since_repair, tolerate};

/// A database with a unique name, and the committed offset of its connector.
struct Fixture {
    name: String,
    server: mysql::Settings,
    client: Client,
    config: RawConfig,
    offsets: SourceOffsets,
    /// All committed records.
    records: Vec<Record>,
    bad_records: Vec<BadRecord>,
    reports: Reports,
}

impl Fixture {
    /// In `keys`, `$db` stands for the database.
    async fn new(server: &mysql::Settings, sql: &str, keys: &str) -> Self {
        let (name, mut client) = testing::new_database(server).await;
        testing::run(&mut client, sql).await;
        let (config, offsets, records, bad_records, reports) = Default::default();
        let mut fixture = Self {
            name,
            server: server.clone(),
            client,
            config,
            offsets,
            records,
            bad_records,
            reports,
        };
        fixture.set("topic.prefix=p database.include.list=$db include.schema.changes=false");
        fixture.use_server(server).await;
        fixture.set(keys);
        fixture
    }

    async fn use_server(&mut self, server: &mysql::Settings) {
        let mysql::Settings { host, port, user, password, .. } = server;
        let password = password.as_ref().unwrap().expose();
        self.set(&format!(
            "database.hostname={host} database.port={port} database.user={user} \
             database.password={password}"
        ));
        self.server = server.clone();
        self.client = self.session().await;
    }

    async fn session(&self) -> Client {
        let server = mysql::Settings { database: Some(self.name.clone()), ..self.server.clone() };
        mysql::connect(&server, &Sandbox::default()).await.unwrap()
    }

    fn set(&mut self, keys: &str) {
        for pair in keys.replace("$db", &self.name).split_whitespace() {
            let (key, value) = pair.split_once('=').unwrap();
            self.config.insert(key.to_owned(), value.to_owned());
        }
    }

    async fn sql(&mut self, script: &str) {
        testing::run(&mut self.client, &script.replace("$db", &self.name)).await;
    }

    fn connector(&self) -> MySqlConnector {
        MySqlConnector { is_mariadb: self.client.server().is_mariadb() }
    }

    fn context(&self) -> TaskContext {
        TaskContext::unstored(
            TaskId { connector: self.name.clone(), task: 0 },
            self.connector().definition().parse(self.config.clone()).unwrap(),
            Environment { sandbox: Arc::default(), clock: Arc::new(SystemClock) },
        )
    }

    /// The messages of the validation's errors, and of its warnings.
    async fn review(&self) -> [String; 2] {
        let (TaskContext { config, environment, .. }, connector) =
            (self.context(), self.connector());
        let found = connector.validate(&config, &environment).await;
        [found.errors, found.warnings]
            .map(|all| all.iter().map(|it| it.message.clone() + "\n").collect())
    }

    async fn try_start(&self) -> Result<Task> {
        self.try_start_with(&OutputTopics::default()).await
    }

    async fn try_start_with(&self, outputs: &OutputTopics) -> Result<Task> {
        let (report, pins, outputs) = (self.reports.next(), self.reports.pins(), outputs.clone());
        let context = TaskContext { report: report.clone(), pins, outputs, ..self.context() };
        Ok(Task(
            self.connector().start(String::new(), context, self.offsets.clone()).await?,
            report,
        ))
    }

    async fn start(&self) -> Task {
        self.start_with(&OutputTopics::default()).await
    }

    /// The statements of other tests can delay a snapshot's lock.
    async fn start_with(&self, outputs: &OutputTopics) -> Task {
        for _ in 0..10 {
            match self.try_start_with(outputs).await {
                Err(Error::Retriable(_)) => {}
                result => return result.unwrap(),
            }
        }
        self.try_start_with(outputs).await.unwrap()
    }

    fn offset(&mut self) -> &mut SourceOffset {
        self.offsets.entry(SourcePartition::new(&json!({"server": "p"}))).or_default()
    }

    /// Polls once, and commits the batch. Returns whether it had records.
    async fn poll(&mut self, task: &mut Task) -> Result<bool> {
        let mut batch = task.poll().await?;
        self.bad_records.extend(tolerate(&mut batch, &self.config)?);
        let has_records = !batch.records.is_empty();
        task.committed(&batch.offsets).await?;
        self.offsets.extend(batch.offsets);
        self.records.extend(batch.records);
        Ok(has_records)
    }

    /// Commits batches until the offset has passed all that was written, and no snapshot is left.
    /// Returns each new record as `table op key after`.
    async fn try_drain(&mut self, task: &mut Task) -> Result<Vec<String>> {
        let end = Facts::read(&mut self.client).await?.end(&mut self.client).await?;
        let settings = crate::mysql::settings::Settings::new(&self.context().config, false)?;
        let (start, mut empty_polls) = (self.records.len(), 0);
        while empty_polls < MAX_POLLS {
            empty_polls += usize::from(!self.poll(task).await?);
            let Some(offset) = self.offsets.values().next() else { continue };
            let Position { point, is_snapshot_pending, .. } = Position::from_offset(offset)?;
            let signals = offset.get("ottla_signals").and_then(Json::as_str).unwrap_or_default();
            let is_busy =
                [r#""incremental":[{"#, r#""blocking":[["#].iter().any(|it| signals.contains(it))
                    || crate::repair::is_behind(&settings, offset)?;
            if point.server == end.server && point.at >= end.at && !is_snapshot_pending && !is_busy
            {
                let prefix = format!("p.{}.", self.name);
                return Ok(crate::tests::support::summary(&self.records[start..], &prefix));
            }
        }
        panic!("the offset never reached {}: {:?}", end.at, self.offsets);
    }

    async fn drain(&mut self, task: &mut Task) -> Vec<String> {
        self.try_drain(task).await.unwrap()
    }

    /// Runs a new task until it has caught up.
    async fn run(&mut self) -> Vec<String> {
        let mut task = self.start().await;
        // The first batch replaces the offset, which may already be at the end.
        self.offsets.clear();
        self.drain(&mut task).await
    }

    /// Applies the records of a table with the columns `id` and `n`, and compares the result.
    async fn assert_copy(&mut self, table: &str) {
        let mut copy = BTreeMap::new();
        for record in since_repair(&self.records, &format!("p.{}.{table}", self.name)) {
            let id = payload(&record.key)["id"].as_i64();
            match &payload(&record.value)["after"] {
                Json::Null => copy.remove(&id),
                row => copy.insert(id, format!("{}|{}", row["id"], row["n"]).to_uppercase()),
            };
        }
        let rows =
            testing::rows(&mut self.client, &format!("SELECT id, n FROM {table} ORDER BY id"))
                .await;
        assert_eq!(copy.into_values().collect::<Vec<_>>(), rows);
    }
}

const TABLE: &str = "CREATE TABLE a (id int PRIMARY KEY, n int NOT NULL DEFAULT 7)";

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_snapshot_is_followed_by_each_change_across_a_restart_and_schema_changes() {
    for server in testing::servers() {
        let sql = format!("{TABLE}; INSERT INTO a VALUES (1, 1), (2, 2)");
        let mut db = Fixture::new(&server, &sql, "").await;
        assert_eq!(db.run().await, ["a r {id:1} {id:1,n:1}", "a r {id:2} {id:2,n:2}"]);
        db.sql(
            "INSERT INTO a (id) VALUES (3); UPDATE a SET n = 0 WHERE id = 1; \
             ALTER TABLE a ADD s text; UPDATE a SET id = 4, s = 'é' WHERE id = 2; \
             ALTER TABLE a DROP s; TRUNCATE a",
        )
        .await;
        let expected = [
            "a c {id:3} {id:3,n:7}",
            "a u {id:1} {id:1,n:0}",
            "a d {id:2} null",
            "a - {id:2} null",
            "a c {id:4} {id:4,n:2,s:é}",
            "a t null null",
        ];
        assert_eq!(db.run().await, expected);
        let [first, last, insert] =
            [0, 1, 2].map(|at| payload(&db.records[at].value)["source"].clone());
        assert_eq!([&first["snapshot"], &last["snapshot"]], ["first", "last"]);
        assert_eq!((&insert["db"], &insert["table"]), (&json!(db.name), &json!("a")));
        assert!(insert["gtid"].is_string() && insert["pos"].as_u64() > Some(4), "{insert}");
    }
}
