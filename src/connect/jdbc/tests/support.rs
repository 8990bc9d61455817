//! A schema or MySQL database of its own for each test, with configs that point to it.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use ottla_connect_api::{Config, Connector, Environment, RawConfig, Report, TaskContext, TaskId};
use ottla_connect_database::{
    mysql,
    postgres::{Client, testing},
};
use ottla_core::base::SystemClock;
use tokio::sync::Mutex;
use tokio_postgres::SimpleQueryMessage;

pub(crate) struct Fixture {
    pub(crate) schema: String,
    admin: Admin,
    pub(crate) environment: Environment,
}

/// A task with the report that it was started with.
pub(crate) struct Running<T: ?Sized> {
    pub(crate) task: Box<T>,
    pub(crate) report: Report,
}

impl<T: ?Sized> Deref for Running<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.task
    }
}

impl<T: ?Sized> DerefMut for Running<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.task
    }
}

enum Admin {
    Postgres(Client),
    MySql(Box<(mysql::Settings, Mutex<mysql::Client>)>),
}

impl Fixture {
    pub(crate) async fn new(setup: &str) -> Self {
        let (schema, client) = testing::new_schema().await;
        client.batch_execute(setup).await.unwrap();
        Self::with(schema, Admin::Postgres(client))
    }

    pub(crate) async fn mysql(server: &mysql::Settings, setup: &str) -> Self {
        let (schema, mut client) = mysql::testing::new_database(server).await;
        mysql::testing::run(&mut client, setup).await;
        Self::with(schema, Admin::MySql(Box::new((server.clone(), Mutex::new(client)))))
    }

    fn with(schema: String, admin: Admin) -> Self {
        let environment = Environment { sandbox: Arc::default(), clock: Arc::new(SystemClock) };
        Self { schema, admin, environment }
    }

    /// `keys` has one `key=value` between each pair of bars.
    pub(crate) fn config(&self, connector: &dyn Connector, keys: &str) -> Config {
        let schema = &self.schema;
        let (url, password) = if let Admin::MySql(admin) = &self.admin {
            let mysql::Settings { host, port, user, password, .. } = &admin.0;
            (format!("jdbc:mysql://{host}:{port}/{schema}?user={user}"), password.clone())
        } else {
            let ottla_connect_database::postgres::Settings { host, port, user, password, .. } =
                testing::server();
            (
                format!(
                    "jdbc:postgresql://{host}:{port}/postgres?user={user}&currentSchema={schema}"
                ),
                password,
            )
        };
        let mut raw = RawConfig::from([
            ("connection.url".into(), url),
            ("connection.password".into(), password.unwrap().expose().into()),
        ]);
        if matches!(self.admin, Admin::Postgres(_)) {
            raw.insert("schema.pattern".into(), schema.clone());
        }
        let pairs = keys.split(" | ").filter_map(|pair| pair.split_once('='));
        raw.extend(pairs.map(|(key, value)| (key.trim().into(), value.into())));
        connector.definition().parse(raw).unwrap()
    }

    /// Creates a MySQL user with only `privileges` on the database, and returns its keys.
    pub(crate) async fn new_mysql_user(&self, privileges: &str) -> String {
        let Admin::MySql(admin) = &self.admin else { panic!("the server is not MySQL") };
        let (name, mysql::Settings { host, port, .. }) = (&self.schema, &admin.0);
        self.sql(&format!(
            "CREATE USER {name} IDENTIFIED BY '{name}'; GRANT {privileges} ON {name}.* TO {name}"
        ))
        .await;
        format!("connection.url=jdbc:mysql://{name}:{name}@{host}:{port}/{name}")
    }

    /// Creates a user who may use the existing tables but create none, and returns its keys.
    pub(crate) async fn new_user(&self) -> String {
        let (name, server) = (&self.schema, testing::server());
        self.sql(&format!(
            "CREATE USER {name} PASSWORD '{name}'; GRANT USAGE ON SCHEMA {name} TO {name};
             GRANT ALL ON ALL TABLES IN SCHEMA {name} TO {name}"
        ))
        .await;
        format!(
            "connection.password={name} | connection.url=jdbc:postgresql://{}:{}/postgres\
             ?user={name}&currentSchema={name}",
            server.host, server.port
        )
    }

    pub(crate) fn context(&self, config: Config) -> TaskContext {
        let id = TaskId { connector: self.schema.clone(), task: 0 };
        TaskContext::unstored(id, config, self.environment.clone())
    }

    /// Validates a config, and returns each problem as `key: message`.
    pub(crate) async fn problems(&self, connector: &dyn Connector, keys: &str) -> String {
        let problems =
            connector.validate(&self.config(connector, keys), &self.environment).await.errors;
        problems.iter().map(|problem| format!("{}: {}\n", problem.key, problem.message)).collect()
    }

    pub(crate) async fn warnings(&self, connector: &dyn Connector, keys: &str) -> String {
        let found = connector.validate(&self.config(connector, keys), &self.environment).await;
        found.warnings.into_iter().map(|it| it.message + "\n").collect()
    }

    /// Runs statements, and returns each row with bars between its values.
    pub(crate) async fn sql(&self, sql: &str) -> Vec<String> {
        let client = match &self.admin {
            Admin::Postgres(client) => client,
            Admin::MySql(admin) => {
                let (mut client, mut rows) = (admin.1.lock().await, Vec::new());
                for sql in sql.split("; ") {
                    rows.extend(mysql::testing::rows(&mut client, sql).await);
                }
                return rows;
            }
        };
        let format = |message| {
            let SimpleQueryMessage::Row(row) = message else { return None };
            Some((0..row.len()).map(|i| row.get(i).unwrap_or("null")).collect::<Vec<_>>().join("|"))
        };
        client.simple_query(sql).await.unwrap().into_iter().filter_map(format).collect()
    }
}

#[track_caller]
pub(crate) fn assert_contains(text: impl ToString, expected: &str) {
    let text = text.to_string();
    assert!(text.contains(expected), "{expected:?} is not in {text:?}");
}
