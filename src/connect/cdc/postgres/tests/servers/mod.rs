//! Tests of the connector against a real PostgreSQL server, and their harness.

mod attached;
mod columns;
mod copies;
mod coverage;
mod delivery;
mod events;
mod hidden;
mod neighbours;
mod repairs;
mod restores;
mod rewrites;
mod setup;
mod signals;
mod values;
mod version_18;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_connect_api::*;
use ottla_connect_database::postgres::{self, Client, testing};
use ottla_core::{base::SystemClock, security::random_bytes};
use serde_json::{Value as Json, json};
use tokio_postgres::SimpleQueryMessage;

use crate::postgres::PostgresConnector;
use crate::tests::support::{
    MAX_POLLS, Reports, Task, assert_fatal, payload, since_repair, tolerate,
};

/// A database with a unique name, and the committed offsets of its connector.
struct Fixture {
    name: String,
    /// The name of the connector's Connect cluster.
    cluster: &'static str,
    server: postgres::Settings,
    client: Client,
    /// Holds an advisory lock. See [`Self::await_alone`].
    admin: Client,
    config: RawConfig,
    environment: Environment,
    offsets: SourceOffsets,
    bad_records: Vec<BadRecord>,
    reports: Reports,
}

impl Fixture {
    async fn new(sql: &str, keys: &[(&str, &str)]) -> Self {
        Self::on(&testing::server(), sql, keys).await
    }

    async fn on(server: &postgres::Settings, sql: &str, keys: &[(&str, &str)]) -> Self {
        let name = format!("cdc{:016x}", u64::from_be_bytes(random_bytes()));
        let admin = postgres::connect(server, &Sandbox::default()).await.unwrap();
        let server = postgres::Settings { database: name.clone(), ..server.clone() };
        admin.batch_execute("SELECT pg_advisory_lock_shared(1)").await.unwrap();
        admin.batch_execute(&format!("CREATE DATABASE {name}")).await.unwrap();
        let client = postgres::connect(&server, &Sandbox::default()).await.unwrap();
        // DDL that waits for an unread snapshot would block the slots of all other tests.
        client.batch_execute("SET lock_timeout = '30s'").await.unwrap();
        client.batch_execute(sql).await.unwrap();
        let environment = Environment { sandbox: Arc::default(), clock: Arc::new(SystemClock) };
        let (config, offsets, bad_records, reports) = Default::default();
        let mut fixture = Self {
            name: name.clone(),
            cluster: "first",
            server: server.clone(),
            client,
            admin,
            config,
            environment,
            offsets,
            bad_records,
            reports,
        };
        fixture.set(&[
            ("name", &name),
            ("topic.prefix", "p"),
            ("database.hostname", &server.host),
            ("database.port", &server.port.to_string()),
            ("database.user", &server.user),
            ("database.password", server.password.as_ref().unwrap().expose()),
            ("database.dbname", &name),
            ("slot.name", &name),
            ("status.update.interval.ms", "50"),
        ]);
        fixture.set(keys);
        fixture
    }

    /// Also starts a task.
    async fn started(sql: &str, keys: &[(&str, &str)]) -> (Self, Task) {
        let fixture = Self::new(sql, keys).await;
        let task = fixture.start().await;
        (fixture, task)
    }

    async fn session(&self) -> Client {
        let server = postgres::Settings {
            database: self.config["database.dbname"].clone(),
            ..self.server.clone()
        };
        postgres::connect(&server, &Sandbox::default()).await.unwrap()
    }

    /// A second connector with its own slot on the same database.
    async fn neighbour(&self, keys: &[(&str, &str)]) -> Self {
        let name = format!("{}_2", self.name);
        let mut other = Self {
            client: self.session().await,
            admin: self.session().await,
            cluster: self.cluster,
            server: self.server.clone(),
            name: name.clone(),
            config: self.config.clone(),
            environment: self.environment.clone(),
            offsets: SourceOffsets::new(),
            bad_records: Vec::new(),
            reports: Reports::default(),
        };
        other.set(&[("name", &name), ("slot.name", &name)]);
        other.set(keys);
        other
    }

    /// Waits until no other fixture exists, and keeps new ones waiting.
    async fn await_alone(&self) {
        let sql = "SELECT pg_try_advisory_lock(1)";
        while !self.admin.query_one(sql, &[]).await.unwrap().get::<_, bool>(0) {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// The keys and messages of the validation's errors, and of its warnings.
    async fn review(&self) -> [String; 2] {
        let found = PostgresConnector.validate(&self.parsed(), &self.environment).await;
        let line = |problem: &Problem| format!("{}: {}\n", problem.key, problem.message);
        [found.errors, found.warnings].map(|problems| problems.iter().map(line).collect())
    }

    /// Commits batches until the task has exactly these problems, has read the tables that were
    /// behind, and has caught up.
    async fn settle(&mut self, task: &mut Task, keys: &[&str]) -> Vec<Record> {
        let mut records = Vec::new();
        for _ in 0..MAX_POLLS * 4 {
            records.extend(self.drain(task).await);
            let stored = json!(self.offsets.values().collect::<Vec<_>>()).to_string();
            let is_behind = stored.contains("behind") || stored.contains("reading");
            if !is_behind && task.report().problems().keys().eq(keys) {
                return records;
            }
            records.extend(self.poll(task).await.unwrap());
        }
        panic!("{:?} instead of {keys:?}, at {:?}", task.report(), self.offsets);
    }

    /// Runs the SQL at the end of a problem's message.
    async fn follow_advice(&self, task: &Task, key: &str) {
        let message = &task.report().problems()[key];
        self.sql(message.rsplit_once("run: ").unwrap().1).await;
    }

    /// Applies the records of a table's topic by key, and compares the result with the table.
    async fn assert_copy(&self, records: &[Record], table: &str) {
        let mut copy = BTreeMap::new();
        for record in since_repair(records, &format!("p.public.{table}")) {
            match &payload(&record.value)["after"] {
                Json::Null => copy.remove(&payload(&record.key).to_string()),
                row => copy.insert(payload(&record.key).to_string(), row.to_string()),
            };
        }
        let rows = self.sql(&format!("SELECT to_json(whole) FROM {table} whole")).await;
        let normal = |row: &String| serde_json::from_str::<Json>(row).unwrap().to_string();
        let mut rows: Vec<_> = rows.iter().map(normal).collect();
        let mut copy: Vec<_> = copy.into_values().collect();
        rows.sort();
        copy.sort();
        assert_eq!(copy, rows);
    }

    fn set(&mut self, keys: &[(&str, &str)]) {
        self.config.extend(keys.iter().map(|(key, value)| ((*key).into(), (*value).into())));
    }

    /// Returns the first column of the rows.
    async fn sql(&self, sql: &str) -> Vec<String> {
        let first = |message: &SimpleQueryMessage| match message {
            SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or_default().to_owned()),
            _ => None,
        };
        self.client.simple_query(sql).await.unwrap().iter().filter_map(first).collect()
    }

    /// Evaluates an expression on the slot's row of `pg_replication_slots`.
    async fn slot(&self, expression: &str) -> Vec<String> {
        let name = &self.name;
        self.sql(&format!(
            "SELECT {expression} FROM pg_replication_slots WHERE slot_name = '{name}'"
        ))
        .await
    }

    async fn await_slot(&self, condition: &str) {
        for _ in 0..MAX_POLLS * 10 {
            if self.slot(condition).await.iter().all(|holds| holds == "t") {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("the slot never satisfied {condition}");
    }

    fn parsed(&self) -> Config {
        PostgresConnector.definition().parse(self.config.clone()).unwrap()
    }

    async fn try_start(&self) -> Result<Task> {
        let id = TaskId { connector: self.config["name"].clone(), task: 0 };
        let report = self.reports.next();
        let context = TaskContext {
            report: report.clone(),
            pins: self.reports.pins(),
            outputs: OutputTopics::default(),
            id,
            config: self.parsed(),
            environment: self.environment.clone(),
        };
        let task = PostgresConnector.start(self.cluster.to_owned(), context, self.offsets.clone());
        Ok(Task(task.await?, report))
    }

    async fn start(&self) -> Task {
        self.try_start().await.unwrap()
    }

    /// Polls once, and commits the batch.
    async fn poll(&mut self, task: &mut Task) -> Result<Vec<Record>> {
        let mut batch = task.poll().await?;
        self.bad_records.extend(tolerate(&mut batch, &self.config)?);
        if self.config.contains_key("column.exclude.list") {
            // A later error would discard the batch before a test has seen it.
            assert!(!format!("{:?}", batch.records).contains(crate::pins::tests::SECRET));
        }
        self.offsets.extend(batch.offsets.clone());
        task.committed(&batch.offsets).await?;
        Ok(batch.records)
    }

    /// Commits batches until the offset has passed everything that was written so far.
    async fn try_drain(&mut self, task: &mut Task) -> Result<Vec<Record>> {
        let end: u64 = self.sql("SELECT pg_current_wal_lsn() - '0/0'").await[0].parse().unwrap();
        let mut records = Vec::new();
        let mut empty_polls = 0;
        while empty_polls < MAX_POLLS {
            let batch = self.poll(task).await?;
            empty_polls += usize::from(batch.is_empty());
            records.extend(batch);
            if self.offsets.values().any(|offset| {
                offset.get("lsn_commit").and_then(Json::as_u64) >= Some(end)
                    && !offset.contains_key("snapshot")
            }) {
                return Ok(records);
            }
        }
        panic!("the offset never reached {end}: {:?}", self.offsets);
    }

    async fn drain(&mut self, task: &mut Task) -> Vec<Record> {
        self.try_drain(task).await.unwrap()
    }

    /// Commits batches until one has records.
    async fn next_records(&mut self, task: &mut Task) -> Vec<Record> {
        for _ in 0..MAX_POLLS {
            let records = self.poll(task).await.unwrap();
            if !records.is_empty() {
                return records;
            }
        }
        panic!("there are no records: {:?}", self.offsets);
    }

    /// Runs a task until it has caught up.
    async fn run(&mut self) -> Vec<Record> {
        let mut task = self.start().await;
        let records = self.drain(&mut task).await;
        task.stop().await;
        records
    }

    /// Runs a task until it fails at a bad record.
    async fn assert_bad_record(&mut self, expected: &str) {
        let mut task = self.start().await;
        let error = self.try_drain(&mut task).await.unwrap_err();
        assert!(matches!(&error, Error::Data(text) if text.contains(expected)), "{error:?}");
        task.stop().await;
    }

    async fn stop(self, mut task: Task) {
        task.stop().await;
        self.finish().await;
    }

    /// Frees the slot. The database is removed with the server.
    async fn finish(self) {
        self.await_slot("NOT active").await;
        self.slot("pg_drop_replication_slot(slot_name)").await;
    }
}

fn summary(records: &[Record]) -> Vec<String> {
    crate::tests::support::summary(records, "p.public.")
}

/// The headers of unchanged values, each after the index of its record.
fn unavailable_headers(records: &[Record]) -> Vec<String> {
    let headers = (0..).zip(records).flat_map(|(at, it)| it.headers.iter().map(move |it| (at, it)));
    let own = headers.filter(|(_, header)| headers::unavailable_field(header).is_some());
    own.map(|(at, header)| format!("{at} {}", header.name)).collect()
}
