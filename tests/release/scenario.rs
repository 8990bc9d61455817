//! Runs the files in `scenarios/` on one node, and checks the fields and metrics of each step.
//!
//! `README.md` describes the syntax.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use serde_json::Value;
use tempfile::TempDir;

use crate::{
    cluster::{Cluster, Ports, eventually, http},
    json_fields::Fields,
    snapshot::{Snapshot, binary},
    surface::metric_entries,
};

#[test]
fn administration_output_is_kept() {
    let options = "--secure --override delegation.token.secret.key=release-test \
                   --override ottla.audit.destination=topic";
    Scenario::start(options).run("administration");
}

#[test]
fn registry_and_records_output_is_kept() {
    Scenario::start("").run("registry");
}

#[test]
fn rest_proxy_output_is_kept() {
    Scenario::start("").run("rest");
}

#[test]
fn share_group_and_tiered_storage_output_is_kept() {
    let options = "--tiered --override ottla.remote.upload.interval.ms=100 \
                   --override ottla.remote.backup.interval.ms=100 \
                   --override remote.log.manager.task.interval.ms=100";
    Scenario::start(options).run("queues");
}

#[test]
fn link_output_is_kept() {
    let (source, mut destination) = (Scenario::start(""), Scenario::start(""));
    destination.variables.insert("source".into(), source.expand("{kafka}"));
    destination.run("links");
}

pub(crate) struct Scenario {
    _cluster: Cluster,
    dir: TempDir,
    ports: BTreeMap<&'static str, u16>,
    variables: BTreeMap<String, String>,
}

impl Scenario {
    /// Starts `ottla dev` with further options, in which `{connect}` and `{sql}` are free ports.
    pub(crate) fn start(options: &str) -> Self {
        let dir = TempDir::new().expect("create a directory");
        let reserved = Ports::reserve();
        let Ports { kafka, cluster, http, .. } = reserved;
        // The services take the ports of the absent second and third nodes.
        let (registry, connect, sql) = (kafka + 1, http + 1, http + 2);
        let options =
            options.replace("{connect}", &connect.to_string()).replace("{sql}", &sql.to_string());
        let arguments = format!(
            "dev --dir . --kafka-port {kafka} --cluster-port {cluster} --http-port {http} \
             --registry-port {registry} --override group.initial.rebalance.delay.ms=0 {options}"
        );
        // `--secure` replaces this file.
        let settings = format!(
            "bootstrap.servers=127.0.0.1:{kafka}\nottla.http.address=http://127.0.0.1:{http}\n\
             schema.registry.url=http://127.0.0.1:{registry}\n\
             ottla.connect.url=http://127.0.0.1:{connect}\nottla.sql.url=http://127.0.0.1:{sql}\n"
        );
        fs::write(dir.path().join("client.properties"), settings).expect("write the settings");
        let mut cluster = Cluster::spawn(&binary(), dir.path(), &arguments, reserved);
        cluster.wait_until_ready();
        let ports = [("node", http), ("registry", registry), ("connect", connect), ("sql", sql)];
        let variables =
            [("kafka".into(), format!("127.0.0.1:{kafka}")), ("newline".into(), "\n".into())];
        Self { _cluster: cluster, dir, ports: ports.into(), variables: variables.into() }
    }

    pub(crate) fn run(&mut self, name: &str) {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/release/scenarios");
        let text = fs::read_to_string(directory.join(format!("{name}.txt"))).expect("a scenario");
        let mut fields = Fields(Snapshot::load(&format!("output-{name}.txt")));
        let mut output = Value::Null;
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
                ["file", name, text] => {
                    fs::write(self.dir.path().join(name), self.expand(text) + "\n").expect(line);
                }
                ["set", name, value] => drop(self.variables.insert(name.into(), value.into())),
                ["take", name, pointer] => {
                    let value = output.pointer(pointer).expect(line).to_string();
                    self.variables.insert(name.into(), value.trim_matches('"').into());
                }
                ["metrics", service, prefix] => self.metrics(&mut fields.0, service, prefix),
                ["-", ..] => output = eventually(|| self.step(&line[2..])).into(),
                _ => {
                    let source = split(split(line, " => ").0, " | ").0;
                    output = fields.collect(source, || self.step(line)).into();
                }
            }
        }
        fields.0.finish();
    }

    /// Runs a command or sends a request, and returns the JSON documents of its output.
    pub(crate) fn step(&self, line: &str) -> Result<Vec<Value>, String> {
        let line = self.expand(line);
        let (action, awaited) = split(&line, " => ");
        let (source, input) = split(action, " | ");
        let source = split(source, " # ").0;
        let text = if let Some(command) = source.strip_prefix("ottla ") {
            self.command(&format!("{command} {input}"))?
        } else {
            let (route, expected) = source.rsplit_once(' ').expect("a route and a status");
            let (status, text) = self.request(route, input)?;
            if status.to_string() != expected {
                return Err(format!("`{line}` returned {status}: {text}"));
            }
            text
        };
        let documents = serde_json::Deserializer::from_str(&text).into_iter();
        let documents: Vec<Value> = (documents.collect::<Result<_, _>>())
            .map_err(|error| format!("`{line}` returned invalid JSON ({error}): {text}"))?;
        if awaited.is_empty() || documents.iter().any(|it| it.to_string().contains(awaited)) {
            return Ok(documents);
        }
        Err(format!("`{line}` returned {text}"))
    }

    /// Sends a request such as `registry GET /subjects`. The body may start with a content type.
    pub(crate) fn request(&self, route: &str, body: &str) -> Result<(u16, String), String> {
        let (service, route) = split(route, " ");
        let has_type = body.starts_with("application/");
        let (kind, body) = if has_type { split(body, " ") } else { ("application/json", body) };
        http(self.ports[service], route, kind, body)
    }

    fn command(&self, arguments: &str) -> Result<String, String> {
        let (arguments, status) = arguments.split_once(" exits ").unwrap_or((arguments, "0"));
        let output = Command::new(binary())
            .args(["--output", "json"])
            .args(arguments.split_whitespace())
            .current_dir(&self.dir)
            .env_clear()
            .env("XDG_CONFIG_HOME", self.dir.path())
            .env("OTTLA_COMMAND_CONFIG", "client.properties")
            .output()
            .expect("run the binary");
        let stdout = String::from_utf8_lossy(&output.stdout);
        if output.status.code() == status.parse().ok() {
            return Ok(stdout.into_owned());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(format!("`ottla {arguments}` ended with {}: {stdout}{stderr}", output.status))
    }

    fn metrics(&self, snapshot: &mut Snapshot, service: &str, prefix: &str) {
        eventually(|| {
            let (_, text) = self.request(&format!("{service} GET /metrics"), "")?;
            if !text.contains(prefix) {
                return Err(format!("no metric of {service} starts with {prefix}: {text}"));
            }
            for entry in metric_entries(&text).iter().filter(|entry| entry.starts_with(prefix)) {
                snapshot.insert(format!("metrics {service}: {entry}"));
            }
            snapshot.check(&format!("metrics {service}: {prefix}"))
        });
    }

    fn expand(&self, text: &str) -> String {
        let variables = self.variables.iter();
        variables
            .fold(text.into(), |text, (name, value)| text.replace(&format!("{{{name}}}"), value))
    }
}

/// The second part is empty if the separator is absent.
fn split<'a>(text: &'a str, separator: &str) -> (&'a str, &'a str) {
    text.split_once(separator).unwrap_or((text, ""))
}
