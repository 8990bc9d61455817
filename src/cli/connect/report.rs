//! The commands that list and describe connectors, their topics and problems, and the plugins.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::base::shell_word;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    ConnectError,
    client::{ConnectClient, Name},
    print_result, printable, printable_lines,
};
use crate::common::{
    failure::Failure,
    output::{Out, or_dash},
};

const PROBLEM: &str = "\nProblem: ";

#[derive(Serialize, Deserialize)]
pub(super) struct Status {
    pub(super) name: String,
    #[serde(rename = "type")]
    kind: Option<String>,
    pub(super) connector: State,
    tasks: Vec<Task>,
}

impl Status {
    /// The states of the connector and of its tasks.
    pub(super) fn states(&self) -> impl Iterator<Item = &State> {
        [&self.connector].into_iter().chain(self.tasks.iter().map(|task| &task.state))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct State {
    pub(super) state: String,
    worker_id: Option<String>,
    pub(super) trace: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    retained_defaults: BTreeMap<String, String>,
}

impl State {
    /// Splits the trace, in which `ottla-connect` puts a task's problems after its error.
    fn error_and_problems(&self) -> (Option<&str>, Option<&str>) {
        let Some(trace) = self.trace.as_deref() else { return (None, None) };
        if self.state == "FAILED" {
            return (Some(trace), None);
        }
        if trace.starts_with(&PROBLEM[1..]) {
            return (None, Some(trace));
        }
        match trace.find(PROBLEM) {
            Some(end) => (Some(&trace[..end]), Some(&trace[end + 1..])),
            None => (Some(trace), None),
        }
    }

    fn has_error(&self) -> bool {
        self.error_and_problems().0.is_some()
    }

    /// Whether it runs, and does not retry.
    pub(super) fn is_working(&self) -> bool {
        self.state == "RUNNING" && !self.has_error()
    }
}

#[derive(Serialize, Deserialize)]
struct Task {
    id: u32,
    #[serde(flatten)]
    state: State,
    /// Absent on Kafka Connect, and if the task's worker does not respond.
    #[serde(skip_deserializing)]
    metrics: Option<Metrics>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Metrics {
    task: u32,
    records: u64,
    bytes: u64,
    errors: u64,
    skipped: u64,
    records_per_second: f64,
    #[serde(default)]
    skipped_by_reason: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    commits: Option<Commits>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Commits {
    count: u64,
    rows: u64,
    pending_rows: u64,
    lag_ms: u64,
}

fn cell(text: Option<&str>) -> String {
    or_dash(text.filter(|text| !text.is_empty()).map(printable))
}

pub(super) async fn list(client: &ConnectClient, out: &mut Out) -> Result<(), Failure> {
    /// Kafka Connect omits the status of a connector that has none yet.
    #[derive(Deserialize)]
    struct Expanded {
        status: Option<Status>,
        #[serde(default)]
        info: Value,
    }
    #[derive(Serialize)]
    struct Row<'a> {
        name: &'a str,
        #[serde(rename = "type")]
        kind: Option<&'a str>,
        state: Option<&'a str>,
        tasks: usize,
        running: usize,
        failed: usize,
        /// Tasks that have not failed, but report an error.
        retrying: usize,
        /// Tasks that report a problem, whether they run or retry. A stopped connector counts as one.
        problems: usize,
        class: Option<&'a str>,
    }
    let all: BTreeMap<String, Expanded> =
        client.get("/connectors?expand=status&expand=info").await?;
    let mut rows = Vec::new();
    for (name, Expanded { status, info }) in &all {
        let tasks = status.as_ref().map_or(&[][..], |status| &status.tasks);
        let count = |test: fn(&State) -> bool| tasks.iter().filter(|it| test(&it.state)).count();
        let own_problems = status.as_ref().and_then(|it| it.connector.error_and_problems().1);
        rows.push(Row {
            name,
            kind: info["type"].as_str(),
            state: status.as_ref().map(|status| status.connector.state.as_str()),
            tasks: tasks.len(),
            running: count(State::is_working),
            failed: count(|it| it.state == "FAILED"),
            retrying: count(|it| it.state != "FAILED" && it.has_error()),
            problems: count(|it| it.error_and_problems().1.is_some())
                + usize::from(own_problems.is_some()),
            class: info["config"]["connector.class"].as_str(),
        });
    }
    let columns =
        ["name", "type", "state", "tasks", "running", "retrying", "failed", "problems", "class"];
    out.rows(&rows, &columns, |row| {
        let texts = [Some(row.name), row.kind, row.state].map(cell);
        let counts = [row.tasks, row.running, row.retrying, row.failed, row.problems]
            .map(|it| it.to_string());
        texts.into_iter().chain(counts).chain([cell(row.class)]).collect()
    })
}

pub(super) async fn describe(
    client: &ConnectClient,
    name: &Name,
    out: &mut Out,
) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct AllMetrics {
        tasks: Vec<Metrics>,
    }
    let mut status: Status = client.get(&name.path("/status")).await?;
    if let Ok(AllMetrics { tasks }) = client.get(&name.path("/metrics")).await {
        for task in &mut status.tasks {
            task.metrics = tasks.iter().find(|metrics| metrics.task == task.id).cloned();
        }
    }
    if out.is_json() {
        return out.json(&status);
    }
    let Status { kind, connector, tasks, .. } = &status;
    let texts = [kind.as_deref(), Some(&connector.state), connector.worker_id.as_deref()];
    let [kind, state, worker] = texts.map(cell);
    out.text(&format!(
        "Connector: {name}\nType:      {kind}\nState:     {state}\nWorker:    {worker}"
    ))?;
    if !tasks.is_empty() {
        out.note("")?;
        print_tasks(tasks, out)?;
    }
    for (it, state) in tasks.iter().filter_map(|task| Some((task.metrics.as_ref()?, &task.state))) {
        if let Some(Commits { count, rows, pending_rows, lag_ms }) = it.commits {
            // A task that stops discards its pending rows, so their number says nothing.
            let pending = match state.is_working() {
                true => {
                    format!("{pending_rows} pending, commit lag {:.1} s", lag_ms as f64 / 1000.0)
                }
                false => "it commits nothing now".to_owned(),
            };
            out.paragraph(&format!(
                "Task {} has committed {rows} row(s) in {count} commit(s); {pending}",
                it.task
            ))?;
        }
        let counts = it.skipped_by_reason.iter().map(|(reason, count)| format!("{reason} {count}"));
        let counts = Vec::from_iter(counts).join(", ");
        if !counts.is_empty() {
            out.paragraph(&format!("Records that task {} skipped, by reason: {counts}", it.task))?;
        }
    }
    if !connector.retained_defaults.is_empty() {
        let settings =
            connector.retained_defaults.iter().map(|(key, value)| format!("{key}={value}"));
        out.paragraph(&format!(
            "It retains these defaults of release 0.5.0, so that its schemas stay the same: {}",
            printable(&Vec::from_iter(settings).join(", "))
        ))?;
    }
    let labelled = tasks.iter().map(|task| (format!("task {}", task.id), &task.state));
    let all: Vec<_> =
        [("the connector".to_owned(), connector)].into_iter().chain(labelled).collect();
    for (label, state) in &all {
        let (error, problems) = state.error_and_problems();
        for (heading, text) in [("Error", error), ("Problems", problems)] {
            if let Some(text) = text {
                out.text(&format!("\n{heading} of {label}:\n  {}", printable_lines(text)))?;
            }
        }
    }
    if all.iter().any(|(_, state)| state.state == "FAILED") {
        out.paragraph(&format!(
            "Remove the cause, then run 'ottla connect restart {} --only-failed'.",
            shell_word(name.as_str())
        ))?;
    }
    Ok(())
}

fn print_tasks(tasks: &[Task], out: &mut Out) -> Result<(), Failure> {
    let columns = ["task", "state", "worker", "records/s", "records", "bytes", "errors", "skipped"];
    let shown = if tasks.iter().any(|task| task.metrics.is_some()) { columns.len() } else { 3 };
    out.rows(tasks, &columns[..shown], |Task { id, state, metrics }| {
        let mut cells = vec![id.to_string(), state.state.clone(), cell(state.worker_id.as_deref())];
        if let Some(it) = metrics {
            cells.push(format!("{:.1}", it.records_per_second));
            cells.extend([it.records, it.bytes, it.errors, it.skipped].map(|it| it.to_string()));
        }
        cells.resize(shown, "-".to_owned());
        cells
    })
}

pub(super) async fn topics(
    client: &ConnectClient,
    name: &Name,
    reset: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct Topics {
        topics: BTreeSet<String>,
    }
    // The endpoints of topics accept an unknown connector.
    client.change(Method::GET, &name.path(""), None).await?;
    if reset {
        client.change(Method::PUT, &name.path("/topics/reset"), None).await?;
        return print_result(name, "topic list reset", out);
    }
    let found: BTreeMap<String, Topics> = client.get(&name.path("/topics")).await?;
    let topics = found.into_values().flat_map(|it| it.topics);
    let rows: Vec<_> = topics.map(|topic| json!({ "topic": topic })).collect();
    out.rows(&rows, &["topic"], |row| vec![cell(row["topic"].as_str())])
}

pub(super) async fn problems(
    client: &ConnectClient,
    name: &Name,
    out: &mut Out,
) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct Problems {
        problems: Vec<Value>,
    }
    let Problems { problems } = client.get(&name.path("/problems")).await?;
    out.rows(&problems, &["id", "time", "task", "message"], |row| {
        vec![
            cell(row["id"].as_str()),
            cell(row["time"].as_str()),
            cell(Some(&row["task"].to_string())),
            cell(row["message"].as_str()),
        ]
    })
}

pub(super) async fn plugins(client: &ConnectClient, out: &mut Out) -> Result<(), Failure> {
    let rows: Vec<Value> = client.get("/connector-plugins?connectorsOnly=false").await?;
    let columns = ["type", "class", "version"];
    out.rows(&rows, &columns, |row| columns.map(|column| cell(row[column].as_str())).into())
}

pub(super) async fn keys(
    client: &ConnectClient,
    class: &Name,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut rows: Vec<Value> = match client.get(&class.plugin_path("/config")).await {
        Err(error) if error.is_not_found() => Err(ConnectError::unknown_plugin(class)),
        rows => rows,
    }?;
    rows.sort_by_key(|row| row["required"] != true);
    out.rows(&rows, &["key", "type", "default", "description"], |row| {
        let text = |field: &str| row[field].as_str();
        let default =
            if row["required"] == true { Some("(required)") } else { text("default_value") };
        let words = text("documentation").unwrap_or_default().split_whitespace();
        let kind = text("type").map(str::to_lowercase);
        [text("name"), kind.as_deref(), default, Some(&words.collect::<Vec<_>>().join(" "))]
            .map(cell)
            .into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_not_an_error() {
        for (state, trace, expected) in [
            ("RUNNING", "timeout", (Some("timeout"), None)),
            ("RUNNING", "Problem: a\nProblem: b", (None, Some("Problem: a\nProblem: b"))),
            ("RUNNING", "timeout\nProblem: a", (Some("timeout"), Some("Problem: a"))),
            ("FAILED", "Problem: a", (Some("Problem: a"), None)),
        ] {
            let state = State {
                state: state.into(),
                worker_id: None,
                trace: Some(trace.into()),
                retained_defaults: BTreeMap::new(),
            };
            assert_eq!(state.error_and_problems(), expected);
        }
    }
}
