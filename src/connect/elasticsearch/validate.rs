//! Checks a config against the server, with requests that change nothing.

use futures::future::join_all;
use ottla_connect_api::{Config, Error, Problem, Report, Sandbox, Validation};
use reqwest::{Method, StatusCode};

use super::{
    client::{Client, Node},
    indices,
    keys::{self, RESOURCES, STREAM_TYPE, URL},
    target::Targets,
    task::Task,
};

/// The first version of Elasticsearch that has data streams and `require_alias`.
const OLDEST_VERSION: [u32; 2] = [7, 10];

pub(super) async fn review(config: &Config, sandbox: &Sandbox) -> Validation {
    let Task { client, indices, .. } = &match Task::new(config, sandbox, Report::default()) {
        Ok(task) => task,
        Err(problem) => return Validation { errors: vec![problem], warnings: Vec::new() },
    };
    let targets = &indices.targets;
    let mut found = Validation {
        errors: Vec::new(),
        warnings: keys::ignored(config, targets.is_data_stream()),
    };
    let mut unreachable = Vec::new();
    for result in join_all(client.nodes.iter().map(|node| check_node(config, client, node))).await {
        match result {
            Ok(()) => {}
            Err((key, Error::Retriable(cause))) => {
                unreachable
                    .push(Problem::new(key, format!("{cause}; check {URL} and the TLS keys")));
            }
            Err((key, error)) => found.errors.push(Problem::new(key, error)),
        }
    }
    // The task needs only one node.
    if unreachable.len() == client.nodes.len() { &mut found.errors } else { &mut found.warnings }
        .extend(unreachable);
    if found.errors.is_empty() {
        found.errors.extend(check_targets(config, client, targets).await);
    }
    found
}

async fn check_node(
    config: &Config,
    client: &Client,
    node: &Node,
) -> Result<(), (&'static str, Error)> {
    let response =
        client.send_to(node, &Method::GET, "", None).await.map_err(|error| (URL, error))?;
    let key = match response.status {
        // The user has logged in, but lacks the right to monitor, which the task does not need.
        StatusCode::FORBIDDEN => return Ok(()),
        StatusCode::UNAUTHORIZED if keys::auth_type(config) == "API_KEY" => "api.key.value",
        StatusCode::UNAUTHORIZED => "connection.password",
        _ => URL,
    };
    let version = &response.json().map_err(|error| (key, error))?["version"];
    let number = version["number"].as_str().ok_or_else(|| (URL, response.foreign()))?;
    let parts: Vec<u32> = number.split('.').map_while(|part| part.parse().ok()).collect();
    if version["distribution"] != "opensearch" && parts[..] < OLDEST_VERSION[..] {
        let message = format!("{} is older than Elasticsearch 7.10; upgrade it", response.node);
        return Err((URL, Error::fatal(message)));
    }
    Ok(())
}

async fn check_targets(config: &Config, client: &Client, targets: &Targets) -> Vec<Problem> {
    let raw = |key| config.raw().get(key).map_or("", |value| value.trim());
    // A transform may rename the topics.
    let listed = if raw("transforms").is_empty() { raw("topics") } else { "" };
    let mut topics: Vec<_> = listed.split(',').map(str::trim).filter(|it| !it.is_empty()).collect();
    let key = match targets {
        Targets::Indices => "topics",
        Targets::DataStreams(_) => STREAM_TYPE,
        Targets::Existing { names, .. } => {
            topics.extend(names.keys().map(String::as_str));
            RESOURCES
        }
    };
    topics.sort_unstable();
    topics.dedup();
    let mut errors = Vec::new();
    for topic in topics {
        errors.extend(
            check_target(client, targets, topic).await.err().map(|it| Problem::new(key, it)),
        );
    }
    errors
}

async fn check_target(client: &Client, targets: &Targets, topic: &str) -> Result<(), Error> {
    let name = targets.name(topic).map_err(Error::Fatal)?;
    if indices::exists(client, targets, &name).await? != Some(false) || !targets.is_data_stream() {
        return Ok(());
    }
    let response = client.call(Method::GET, "_index_template", None).await?;
    if response.status == StatusCode::FORBIDDEN {
        return Ok(());
    }
    let all = response.json()?;
    let templates =
        all["index_templates"].as_array().into_iter().flatten().map(|it| &it["index_template"]);
    let streams = templates.filter(|template| template["data_stream"].is_object());
    let mut patterns = streams
        .filter_map(|it| it["index_patterns"].as_array())
        .flatten()
        .filter_map(|it| it.as_str());
    let matches = |pattern: &str| {
        let pattern = format!("^{}$", regex::escape(pattern).replace(r"\*", ".*"));
        regex::Regex::new(&pattern).is_ok_and(|pattern| pattern.is_match(&name))
    };
    if patterns.any(matches) {
        return Ok(());
    }
    Err(Error::fatal(format!(
        "no index template creates the data stream '{name}'; create one, such as PUT /_index_template/{name} \
         {{\"index_patterns\": [\"{name}\"], \"data_stream\": {{}}}}"
    )))
}
