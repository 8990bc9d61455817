//! The connector statements. A Connect worker executes them as their user, and nothing is stored here.

use ottla_core::security::Operation;
use ottla_service::rest::escape;
use reqwest::Method;
use serde_json::{Value, json};

use super::{
    Outcome, Session,
    state::State,
    workers::{CONNECT_URL, Response, not_a_worker},
};
use crate::{
    model::{Error, Position, Result, ast::Name},
    syntax::ConnectorStatement,
};

/// The result of a connector statement.
#[derive(Debug, Default)]
pub(crate) struct ConnectorOutcome {
    /// The `@type` of its entity.
    pub kind: &'static str,
    /// The entity's own fields, which mostly hold the worker's JSON.
    pub fields: Value,
    pub warnings: Vec<String>,
    /// For `DESCRIBE CONNECTOR`, the descriptions of the sources on the connector's topics.
    pub sources: Option<Vec<Outcome>>,
    /// What the statement changed, in the form of a command's ID.
    pub change: Option<String>,
}

impl ConnectorOutcome {
    fn new(kind: &'static str, fields: Value) -> Self {
        Self { kind, fields, ..Self::default() }
    }

    fn skipped(message: &str) -> Self {
        Self::new("warning_entity", json!({ "message": message }))
    }
}

fn path(name: &str) -> String {
    format!("/connectors/{}", escape(name))
}

fn missing(name: &str) -> Error {
    Error::statement(format!("connector {name} does not exist; SHOW CONNECTORS lists them"))
}

fn upper(text: &Value) -> String {
    text.as_str().unwrap_or("unknown").to_uppercase()
}

impl Session {
    pub(super) async fn connector(
        &self,
        state: &State,
        statement: &ConnectorStatement,
        position: Position,
    ) -> Result<ConnectorOutcome> {
        use ConnectorStatement::{Create, Describe, Drop, Show, ShowPlugins};
        // A worker of Apache Kafka may check no right itself.
        let is_change = matches!(statement, Create { .. } | Drop { .. });
        let right = if is_change { Operation::Alter } else { Operation::Describe };
        if !self.access.may_on_cluster(right).await? {
            let user = &self.access.user;
            return Err(Error::forbidden(format!("{user} needs {right} on the cluster")));
        }
        match statement {
            Create { name, if_not_exists: true, .. }
                if self.call(Method::GET, &path(name), None).await?.is_some() =>
            {
                Ok(ConnectorOutcome::skipped(&format!("Connector {name} already exists")))
            }
            Create { kind, name, config, .. } => {
                self.create_connector(kind, name, &json!({ "name": name, "config": config })).await
            }
            Drop { name, if_exists } => match self.call(Method::DELETE, &path(name), None).await? {
                Some(_) => Ok(ConnectorOutcome {
                    change: Some(format!("connector/`{name}`/drop")),
                    ..ConnectorOutcome::new("drop_connector", json!({ "connectorName": name }))
                }),
                None if *if_exists => {
                    Ok(ConnectorOutcome::skipped(&format!("Connector {name} does not exist")))
                }
                None => Err(missing(name)),
            },
            Describe { name } => self.describe_connector(state, name, position).await,
            Show { kind } => self.show_connectors(*kind).await,
            ShowPlugins => {
                let plugins = self.get("/connector-plugins").await?.ok_or_else(not_a_worker)?;
                let plugins = plugins.as_array().ok_or_else(not_a_worker)?.iter().map(|it| {
                    json!({ "className": it["class"], "type": it["type"], "version": it["version"] })
                });
                let fields = json!({ "connectorsPlugins": Value::from_iter(plugins) });
                Ok(ConnectorOutcome::new("connector_plugins_list", fields))
            }
        }
    }

    async fn create_connector(
        &self,
        kind: &str,
        name: &str,
        request: &Value,
    ) -> Result<ConnectorOutcome> {
        let created = self.call(Method::POST, "/connectors", Some(request)).await?;
        let Response { body, mut warnings } = created.ok_or_else(not_a_worker)?;
        if let Some(actual @ ("source" | "sink")) = body["type"].as_str().filter(|it| *it != kind) {
            warnings.push(format!("connector {name} is a {actual}, because its class is one"));
        }
        Ok(ConnectorOutcome {
            warnings,
            change: Some(format!("connector/`{name}`/create")),
            ..ConnectorOutcome::new("connector_info", json!({ "info": body }))
        })
    }

    async fn show_connectors(&self, kind: Option<&str>) -> Result<ConnectorOutcome> {
        let all = self.get("/connectors?expand=info&expand=status").await?;
        let all = all.as_ref().and_then(Value::as_object).ok_or_else(not_a_worker)?;
        let mut all = Vec::from_iter(all);
        all.retain(|(_, it)| kind.is_none_or(|kind| it["info"]["type"] == kind));
        all.sort_by_key(|(name, _)| *name);
        let connectors = all.into_iter().map(|(name, it)| {
            let (info, status) = (&it["info"], &it["status"]);
            let tasks = status["tasks"].as_array().map_or(&[][..], Vec::as_slice);
            let running = tasks.iter().filter(|task| task["state"] == "RUNNING").count();
            let state = upper(&status["connector"]["state"]);
            json!({
                "name": name,
                "type": info["type"],
                "className": info["config"]["connector.class"],
                "state": format!("{state} ({running}/{} tasks RUNNING)", tasks.len()),
            })
        });
        let fields = json!({ "connectors": Value::from_iter(connectors) });
        Ok(ConnectorOutcome::new("connector_list", fields))
    }

    async fn describe_connector(
        &self,
        state: &State,
        name: &str,
        position: Position,
    ) -> Result<ConnectorOutcome> {
        let path = path(name);
        let info = self.get(&path).await?.ok_or_else(|| missing(name))?;
        let status = self.get(&format!("{path}/status")).await?.ok_or_else(|| {
            Error::retriable(format!("connector {name} has no status yet; try again"))
        })?;
        // A worker may have topic tracking disabled.
        let (topics, warnings) = match self.get(&format!("{path}/topics")).await {
            Ok(topics) => (topics.unwrap_or_default(), Vec::new()),
            Err(error) => (Value::Null, vec![format!("cannot list the topics: {error}")]),
        };
        let topics = topics[name]["topics"].as_array().into_iter().flatten();
        let topics = Vec::from_iter(topics.filter_map(Value::as_str));
        let visible = self.access.visible(topics.clone()).await?;
        let mut sources = Vec::new();
        for source in state.catalog.sources.values() {
            if topics.contains(&source.topic.as_str()) && visible.contains(&source.topic) {
                let name = Name { text: source.name.clone(), position };
                sources.push(self.describe(state, &name, false).await?);
            }
        }
        let class = &info["config"]["connector.class"];
        let fields = json!({ "connectorClass": class, "status": status, "topics": topics });
        Ok(ConnectorOutcome {
            warnings,
            sources: Some(sources),
            ..ConnectorOutcome::new("connector_description", fields)
        })
    }

    async fn get(&self, path: &str) -> Result<Option<Value>> {
        Ok(self.call(Method::GET, path, None).await?.map(|response| response.body))
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Option<Response>> {
        let workers = self.shared.workers.get().ok_or_else(|| {
            Error::statement(format!(
                "connector statements need a Connect worker; set the server's {CONNECT_URL}"
            ))
        })?;
        if self.access.is_secured {
            workers.require_encryption()?;
        }
        // An unsecured server has not verified them, and they may be meant for a proxy.
        let mut login = self.login.clone();
        login.authorization.take_if(|_| !self.access.is_secured);
        workers.call(&login, method, path, body).await
    }
}
