//! `HttpSinkConnector`: sends values to an HTTP endpoint, at least once and in order.
//!
//! A task has one request in flight, and buffers nothing between calls. Errors name only the
//! endpoint's origin and the status, because a URL or a response may hold secrets.

mod client;
mod keys;
mod request;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures::future::BoxFuture;
use ottla_connect_api::{
    Catalog, ChangedDefault, Config, ConfigDef, Connector, ConnectorKind, Environment, Error,
    History, Problem, RawConfig, Rejected, Report, Result, Sandbox, SinkConnector, SinkOffsets,
    SinkRecord, SinkTask, TaskContext, Validation,
};
use ottla_core::base::run_blocking_inline;

use self::{
    client::Client,
    request::{Batch, Template},
};
use crate::{self as http, is_denial};

/// The key of the problem that the endpoint accepts no record.
const SKIPPING: &str = "skipping";

pub fn register(catalog: &mut Catalog) {
    catalog.connectors.push(ConnectorKind::Sink(Arc::new(HttpSink)));
}

struct HttpSink;

impl Connector for HttpSink {
    fn classes(&self) -> &'static [&'static str] {
        &["io.confluent.connect.http.HttpSinkConnector"]
    }

    fn definition(&self) -> ConfigDef {
        keys::definition()
    }

    fn changed_defaults(&self, config: &RawConfig) -> Vec<ChangedDefault> {
        let format = config.get("request.body.format");
        let is_json = format.is_some_and(|it| it.trim().eq_ignore_ascii_case("json"));
        Vec::from_iter(is_json.then_some(ChangedDefault {
            key: keys::DECIMAL_FORMAT,
            former: "BASE64",
            effect: "a decimal is a JSON number, because Base64 omits its scale",
            changes_schema: true,
        }))
    }

    fn validate<'a>(
        &'a self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Validation> {
        Box::pin(async {
            // The endpoint itself gets no request, because any could have an effect.
            let problem = match Task::new(config, &environment.sandbox, Report::default()) {
                Ok(mut task) => task.client.authorization().await.err().map(|error| match error {
                    Error::Retriable(message) => Problem::new("oauth2.token.url", message),
                    error => Problem::new("oauth2.client.secret", error),
                }),
                Err(problem) => Some(problem),
            };
            Validation { errors: Vec::from_iter(problem), warnings: keys::ignored(config) }
        })
    }
}

impl SinkConnector for HttpSink {
    fn start(
        &self,
        context: TaskContext,
        _: History,
    ) -> BoxFuture<'static, Result<Box<dyn SinkTask>>> {
        Box::pin(async move {
            let task = Task::new(&context.config, &context.environment.sandbox, context.report);
            let task: Box<dyn SinkTask> = Box::new(task.map_err(|it| Error::fatal(it.message))?);
            Ok(task)
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnError {
    Fail,
    Log,
    Ignore,
}

struct Task {
    template: Template,
    client: Client,
    on_error: OnError,
    report: Report,
}

impl Task {
    fn new(config: &Config, sandbox: &Sandbox, report: Report) -> Result<Self, Problem> {
        let on_error = match config.choice("behavior.on.error") {
            "log" => OnError::Log,
            "ignore" => OnError::Ignore,
            _ => OnError::Fail,
        };
        let reporter = "reporter.error.topic.name";
        if on_error != OnError::Fail && config.raw().get(reporter).is_some_and(|it| !it.is_empty())
        {
            let advice = "use behavior.on.error=fail with errors.deadletterqueue.topic.name";
            return Err(Problem::new(reporter, format!("{reporter} is not supported: {advice}")));
        }
        let template = Template::new(config, sandbox)?;
        let client = run_blocking_inline(|| Client::new(config, sandbox))?;
        Ok(Self { template, client, on_error, report })
    }

    /// Returns the records that the endpoint rejected.
    async fn send(&mut self, batch: Batch) -> Result<Vec<Rejected>> {
        let (method, url, body, origins) = self.template.finish(batch);
        let status = self.client.send(&method, &url, body).await?;
        let message = || format!("{} returned {status}", http::origin(&url));
        if status.is_success() {
            self.report.clear_problem(SKIPPING);
        } else if self.template.is_wrong_endpoint(status) {
            let advice = "check http.api.url and request.method";
            let problem = format!("{}, and records are skipped; {advice}", message());
            match self.on_error {
                // The runtime fails on these records, or handles them by errors.tolerance.
                OnError::Fail => self.report.set_problem(SKIPPING, problem),
                _ => self.report.set_past_problem(SKIPPING, problem),
            }
        }
        if !status.is_success() && self.on_error != OnError::Fail {
            self.report.add_skipped("http_error", origins.len() as u64);
            // Such a status concerns every record, so the whole topic is being discarded.
            if http::is_transient(status) || status.is_redirection() || is_denial(status) {
                let advice = "correct the endpoint or the config, or set behavior.on.error=fail";
                let problem = format!("{}, and records are skipped; {advice}", message());
                self.report.set_past_problem(SKIPPING, problem);
            }
        }
        match self.on_error {
            _ if status.is_success() => {}
            OnError::Ignore => {}
            OnError::Log => {
                let (count, first) = (origins.len(), &origins[0]);
                let (partition, offset) = (&first.partition, first.offset);
                tracing::warn!(count, %partition, offset, "skipped records: {}", message());
            }
            OnError::Fail if http::is_transient(status) => {
                return Err(Error::retriable(message()));
            }
            // These concern every record, so they must not drain the topic into dead letters.
            OnError::Fail if is_denial(status) => {
                return Err(Error::fatal(message() + "; check auth.type and the credentials"));
            }
            OnError::Fail if status.is_redirection() => {
                return Err(Error::fatal(message() + "; set http.api.url to the final location"));
            }
            OnError::Fail => {
                let error = Error::Data(message());
                let reject = |origin| Rejected { origin, error: error.clone() };
                return Ok(origins.into_iter().map(reject).collect());
            }
        }
        Ok(Vec::new())
    }
}

impl SinkTask for Task {
    fn put(
        &mut self,
        records: Vec<SinkRecord>,
        tolerates_errors: bool,
    ) -> BoxFuture<'_, Result<Vec<Rejected>>> {
        Box::pin(async move {
            let (mut rejected, mut open) = (Vec::new(), None::<Batch>);
            for SinkRecord { origin, record } in records {
                let next = self.template.batch_of_one(&origin, &record);
                let next = match (next, &mut open) {
                    (Ok(None), _) => {
                        self.report.add_skipped("null_value", 1);
                        continue;
                    }
                    (Ok(Some(next)), Some(batch)) if self.template.can_merge(batch, &next) => {
                        batch.merge(next);
                        continue;
                    }
                    (next, _) => next,
                };
                if let Some(batch) = open.take() {
                    rejected.extend(self.send(batch).await?);
                }
                match next {
                    Ok(next) => open = next,
                    Err(error @ Error::Data(_)) => rejected.push(Rejected { origin, error }),
                    Err(error) => return Err(error),
                }
                if !tolerates_errors && !rejected.is_empty() {
                    return Ok(rejected);
                }
            }
            if let Some(batch) = open {
                rejected.extend(self.send(batch).await?);
            }
            Ok(rejected)
        })
    }

    fn pre_commit<'a>(
        &'a mut self,
        consumed: &'a SinkOffsets,
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        Box::pin(async { Ok(consumed.clone()) })
    }
}
