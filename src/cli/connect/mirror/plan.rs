//! Derives a mirror's tables and both configs from the options and from what exists, and checks
//! them. It changes nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ottla_client::{Client, NewTopic, WireError};
use reqwest::Method;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

use super::{
    MirrorArgs,
    database::{self, Database, IDENTITY, INCLUDED, PASSWORD, PLACEHOLDER, RETENTION},
    removal,
};
use crate::{
    common::{
        failure::Failure,
        output::{Out, cells, printable, warn},
    },
    connect::{
        ConnectError,
        client::{ConnectClient, Name},
        configs::{self, Problem},
        iceberg::{
            self, CREATES_NAMESPACES, DEBEZIUM_TYPES, INTERVAL, MIRROR, TABLES, URI, WAREHOUSE,
        },
        input::Config,
    },
    security::password,
};

/// With `ottla_` before it and `_ottla_inserts` after it, the name is a PostgreSQL identifier.
const MAX_NAME_BYTES: usize = 43;
const CAPTURE_PLACEHOLDER: &str = "unavailable.value.placeholder";
const SINK_PLACEHOLDER: &str = "ottla.unavailable.value.placeholder";
/// A key of both connectors.
const EXACT_COPY: &str = "ottla.exact.copy";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Create,
    Update,
    Keep,
}

pub(super) struct Connector {
    pub(super) name: Name,
    pub(super) existing: Option<Config>,
    pub(super) config: Config,
    /// The keys whose values the plan does not show, because they may be secrets.
    private: Vec<String>,
}

impl Connector {
    /// `defaults` applies only to a new connector.
    async fn load(name: Name, defaults: Config, workers: &ConnectClient) -> Result<Self, Failure> {
        let existing = workers.config(&name).await?;
        let mut config = existing.clone().unwrap_or(defaults);
        config.insert("name".to_owned(), name.as_str().to_owned());
        Ok(Self { name, existing, config, private: vec![PASSWORD.to_owned()] })
    }

    pub(super) fn action(&self) -> Action {
        match &self.existing {
            None => Action::Create,
            Some(existing) if *existing == self.config => Action::Keep,
            Some(_) => Action::Update,
        }
    }

    pub(super) fn text(&self, key: &str) -> &str {
        self.config.get(key).map_or("", String::as_str)
    }

    fn set_millis(&mut self, key: &str, value: Option<Duration>) {
        self.config.extend(value.map(|it| (key.to_owned(), it.as_millis().to_string())));
    }

    /// Applies the user's own keys. An empty value removes its key.
    fn set_own(&mut self, keys: &[(String, String)]) {
        for (key, value) in keys {
            match value.is_empty() {
                true => self.config.remove(key),
                false => self.config.insert(key.clone(), value.clone()),
            };
            self.private.push(key.clone());
        }
    }

    /// Adds an item to a list. Returns whether it is new.
    fn append(&mut self, key: &str, item: &str) -> bool {
        let list = self.config.entry(key.to_owned()).or_default();
        let is_new = !format!(",{list},").contains(&format!(",{item},"));
        if is_new {
            list.extend([if list.is_empty() { "" } else { "," }, item]);
        }
        is_new
    }

    /// The items of a list. A pattern may have an escaped comma.
    pub(super) fn items(&self, key: &str) -> Vec<&str> {
        let mut is_escaped = false;
        let items = self.text(key).split(|c| {
            let ends = c == ',' && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            ends
        });
        items.map(str::trim).filter(|it| !it.is_empty()).collect()
    }

    /// Removes an item from a list.
    pub(super) fn remove(&mut self, key: &str, item: &str) {
        let mut items = self.items(key);
        items.retain(|it| *it != item);
        let list = items.join(",");
        self.config.insert(key.to_owned(), list);
    }

    /// The topic that a sink routes to this Iceberg table, or "".
    pub(super) fn topic_of(&self, copy: &str) -> &str {
        self.text(&topic_key(copy))
    }

    /// Fails if an existing connector would read or write elsewhere.
    fn check_unmoved(&self, keys: &[&str]) -> Result<(), Failure> {
        let Some(existing) = &self.existing else { return Ok(()) };
        let moved = keys.iter().find(|key| existing.get(**key) != self.config.get(**key));
        moved.map_or(Ok(()), |key| {
            Err(Failure::usage(format!(
                "connector {} already exists with another {key}; pass another --name, or change \
                 that key with 'ottla connect update'",
                self.name
            )))
        })
    }

    /// Fails if a key that hides columns would lose an entry, because an option replaces a whole list.
    fn check_still_hidden(&self) -> Result<(), Failure> {
        let hides = |key: &str| key == "transforms" || hides_columns(key);
        for (key, old) in self.existing.iter().flatten().filter(|(key, _)| hides(key)) {
            let new = Vec::from_iter(self.text(key).split(',').map(str::trim));
            let mut entries = old.split(',').map(str::trim).filter(|it| !it.is_empty());
            if let Some(entry) = entries.find(|it| !new.contains(it)) {
                return Err(Failure::usage(format!(
                    "the option would remove '{}' from a key that hides columns in connector {}; \
                     repeat it in the new value, or remove it with 'ottla connect update'",
                    printable(entry),
                    self.name
                )));
            }
        }
        Ok(())
    }

    /// Why the user's keys would spoil the copies that an existing capture feeds.
    async fn check_copies(
        &self,
        args: &MirrorArgs,
        found: &[Found],
        workers: &ConnectClient,
    ) -> Result<Vec<String>, ConnectError> {
        let Some(existing) = self.existing.as_ref().filter(|_| !args.capture_set.is_empty()) else {
            return Ok(Vec::new());
        };
        // The new login stays, because the former one may no longer work.
        let mut config = self.config.clone();
        let keys = args.capture_set.iter().map(|(key, _)| key.as_str());
        for key in keys.filter(|key| !key.starts_with("database.")).chain([INCLUDED]) {
            config.remove(key);
            config.extend(existing.get(key).map(|value| (key.to_owned(), value.clone())));
        }
        let former = Self { name: self.name.clone(), existing: None, config, private: Vec::new() };
        let former = match former.tables(workers).await {
            // The keys repair the config. The capture itself still reports a changed key.
            Err(ConnectError::Rejected { .. }) => Vec::new(),
            former => former?,
        };
        let fault = |old: &Found| {
            let new = found.iter().find(|it| it.name == old.name)?;
            match (&old.obstacle, &new.obstacle) {
                (None, Some(obstacle)) => Some(format!("{} {obstacle}", new.name)),
                (None, None) if old.key != new.key => Some(format!(
                    "{} would get another key, so no change would \
                         replace its older rows; remove the table, delete its topic, and add it \
                         again with a new Iceberg table",
                    new.name
                )),
                _ => None,
            }
        };
        Ok(former.iter().filter_map(fault).collect())
    }

    /// The tables that the config reads or writes, as the worker finds them.
    pub(super) async fn tables(&self, workers: &ConnectClient) -> Result<Vec<Found>, ConnectError> {
        #[derive(Deserialize)]
        struct Body {
            tables: Vec<Found>,
        }
        let class: Name =
            self.text("connector.class").parse().unwrap_or_else(|_| self.name.clone());
        let path = class.plugin_path("/config/tables");
        Ok(workers.send::<Body>(Method::PUT, &path, Some(json!(self.config))).await?.tables)
    }
}

impl Serialize for Connector {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut config = self.config.clone();
        config.retain(|key, _| !self.private.contains(key));
        let name = self.name.as_str();
        json!({ "name": name, "action": self.action(), "config": config }).serialize(serializer)
    }
}

/// A table in the worker's response. An Iceberg table has only a name, `exists` and rows.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Found {
    pub(super) name: String,
    pub(super) exists: bool,
    pub(super) topic: String,
    key: Vec<String>,
    rows: u64,
    obstacle: Option<String>,
    warning: Option<String>,
}

#[derive(Default, Serialize)]
pub(super) struct Table {
    pub(super) table: String,
    pub(super) key: Vec<String>,
    /// The database's own estimate, which is 0 if it has none.
    pub(super) estimated_rows: u64,
    pub(super) topic: String,
    pub(super) iceberg_table: String,
    pub(super) is_new: bool,
}

#[derive(Serialize)]
pub(super) struct Plan {
    pub(super) name: String,
    database: String,
    pub(super) tables: Vec<Table>,
    /// The sink's tables whose source the capture does not find.
    pub(super) missing: Vec<Table>,
    pub(super) removed: Vec<Table>,
    pub(super) capture: Connector,
    pub(super) sink: Connector,
    warnings: Vec<Problem>,
}

impl Plan {
    pub(super) async fn new(
        args: &MirrorArgs,
        workers: &ConnectClient,
        client: &Client,
        out: &mut Out,
    ) -> Result<Self, Failure> {
        let database = Database::parse(&args.database).map_err(Failure::usage)?;
        let name = mirror_name(args.name.as_deref(), &database.name)?;
        check_cluster(workers, client).await?;
        let [capture, sink] = super::connectors(&name)?;
        let mut capture =
            Connector::load(capture, database.capture_defaults(&name), workers).await?;
        capture.config.extend(database.login());
        capture.set_millis(RETENTION, args.retention);
        capture.set_own(&args.capture_set);
        capture.check_unmoved(&IDENTITY)?;
        capture.check_still_hidden()?;
        if capture.existing.is_none() && args.table.is_empty() {
            if workers.config(&sink).await?.is_some() {
                return Err(super::incomplete(&name, false).into());
            }
            let message = format!("there is no mirror {name} yet; name its tables with --table");
            return Err(Failure::usage(message));
        }
        // By table, whether the capture lacks it, and the name that the user has given to its copy.
        let mut wanted = BTreeMap::new();
        for text in &args.table {
            let (table, copy) =
                text.split_once('=').map_or((&**text, None), |it| (it.0, Some(it.1)));
            let table = database.qualify(table);
            let is_added = capture.append(INCLUDED, &database::pattern(&table));
            wanted.entry(table).or_insert((is_added, copy));
        }
        let mut found = find_tables(args, &database, &mut capture, workers).await?;
        let sink = load_sink(args, sink, &capture, workers).await?;
        check_settings(args, &capture, &sink)?;
        let unwanted = BTreeSet::from_iter(args.remove_table.iter().map(|it| database.qualify(it)));
        if let Some(table) = unwanted.iter().find(|it| wanted.contains_key(*it)) {
            let message =
                format!("{} is in both --table and --remove-table; omit one", printable(table));
            return Err(Failure::usage(message));
        }
        let (database, (tables, missing, removed, warnings)) =
            (database.to_string(), Default::default());
        let mut plan = Self { name, database, tables, missing, removed, capture, sink, warnings };
        // Before a removal, which may take the table that shows it.
        let namespace = plan.namespace(args);
        plan.missing = removal::missing(&plan.capture, &plan.sink, &found);
        removal::remove(&mut plan, &unwanted, &mut found, workers).await?;

        let mut faults = plan.capture.check_copies(args, &found, workers).await?;
        for table in wanted.keys().filter(|table| found.iter().all(|it| it.name != **table)) {
            faults.push(format!(
                "{table} is not a table that the user can see; check its schema, its case and the \
                 user's grants"
            ));
        }
        for table in found {
            let (is_added, copy) = wanted.get(&table.name).copied().unwrap_or_default();
            if is_added {
                faults.extend(check_topic(&table.topic, client).await?);
            }
            if let Some(warning) = &table.warning {
                warn(&format!("{} {warning}", table.name));
            }
            faults.extend(plan.add(table, copy, &namespace).err());
        }
        // Rows show that the missing connector was deleted. A new capture would miss deletes.
        let has_capture = plan.capture.existing.is_some();
        if has_capture != plan.sink.existing.is_some()
            && plan.sink.tables(workers).await?.iter().any(|table| table.rows > 0)
        {
            return Err(super::incomplete(&plan.name, has_capture).into());
        }
        reject(&faults)?;
        plan.validate(workers, client, out).await?;
        if args.capture_set.iter().any(|(key, _)| key.starts_with("column."))
            && plan.warnings.iter().any(Problem::is_unused_column_key)
        {
            reject(&["a column.* key has no effect, so a column that it should hide could be \
                      published; correct it as the warning states"
                .to_owned()])?;
        }
        Ok(plan)
    }

    /// The namespace of the tables that are added.
    fn namespace(&self, args: &MirrorArgs) -> String {
        let first = self.sink.text(TABLES).split(',').next().and_then(|it| it.rsplit_once('.'));
        let given = args.namespace.as_deref().or(first.map(|(namespace, _)| namespace));
        given.map_or_else(|| identifier(&self.name), str::to_owned)
    }

    /// Adds a table to the plan, and to the sink if that lacks it.
    fn add(&mut self, found: Found, copy: Option<&str>, namespace: &str) -> Result<(), String> {
        let Found { name: table, topic, key, rows, obstacle, .. } = found;
        if let Some(Table { table: other, .. }) = self.tables.iter().find(|it| it.topic == topic) {
            return Err(format!(
                "{table} would share the topic {topic} with {other}; mirror it under another --name"
            ));
        }
        let listed = self.sink.items(TABLES);
        let known = listed.iter().find(|copy| self.sink.topic_of(copy) == topic);
        let chosen = match copy {
            Some(copy) if copy.contains(',') || copy.split('.').any(str::is_empty) => {
                return Err(format!("'{copy}' cannot name an Iceberg table; write {table}=NAME"));
            }
            Some(copy) if copy.contains('.') => copy.to_owned(),
            Some(copy) => format!("{namespace}.{copy}"),
            None => {
                let own = table.split_once('.').map_or(&*table, |(_, own)| own);
                format!("{namespace}.{}", identifier(own))
            }
        };
        let is_new = known.is_none();
        let iceberg_table = match (known, obstacle) {
            (Some(known), _) if copy.is_some() && **known != chosen => {
                return Err(format!("{table} is already mirrored to {known}; omit '=NAME'"));
            }
            (Some(known), _) => (*known).to_owned(),
            (None, Some(obstacle)) => return Err(format!("{table} {obstacle}")),
            // Several catalogs and engines ignore case.
            (None, None) if listed.iter().any(|other| other.eq_ignore_ascii_case(&chosen)) => {
                return Err(format!(
                    "{table} would share the Iceberg table {chosen} with another table; pass \
                     --table {table}=NAME"
                ));
            }
            (None, None) => chosen,
        };
        if is_new {
            self.sink.append("topics", &topic);
            self.sink.append(TABLES, &iceberg_table);
            self.sink.config.insert(topic_key(&iceberg_table), topic.clone());
        }
        self.tables.push(Table { table, key, estimated_rows: rows, topic, iceberg_table, is_new });
        Ok(())
    }

    async fn validate(
        &mut self,
        workers: &ConnectClient,
        client: &Client,
        out: &mut Out,
    ) -> Result<(), Failure> {
        if self.sink.action() == Action::Create {
            iceberg::resolve_warehouse(workers, &mut self.sink.config).await;
        }
        for it in [&self.capture, &self.sink].into_iter().filter(|it| it.action() != Action::Keep) {
            let remarks = configs::validate(workers, &it.name, &it.config, out).await?;
            self.warnings.extend(remarks.warnings);
        }
        let is_new =
            |name: &str| self.tables.iter().any(|it| it.is_new && it.iceberg_table == name);
        if self.tables.iter().any(|table| table.is_new) {
            let mut used = self.sink.tables(workers).await?;
            used.retain(|table| table.rows > 0 && is_new(&table.name));
            reject(&Vec::from_iter(used.iter().map(|Found { name, .. }| {
                format!(
                    "the Iceberg table {name} already has rows, which the mirror would replace or \
                     keep as extra rows; drop it, or pass --namespace or --table TABLE=NAME"
                )
            })))?;
        }
        iceberg::check_group(client, workers, &self.sink.name, &self.sink.config, "--sink-set")
            .await
    }

    pub(super) fn print(&self, out: &mut Out) -> Result<(), Failure> {
        if out.is_json() {
            return Ok(());
        }
        let Self { name, database, tables, capture, sink, .. } = self;
        let destination = match sink.text(URI) {
            _ if iceberg::is_glue(&sink.config) => "catalog in AWS Glue".to_owned(),
            "" => format!("directory {}", sink.text(WAREHOUSE)),
            // The rest of a URL may have credentials.
            uri => format!("catalog at {}", uri.rsplit('@').next().unwrap_or_default()),
        };
        let (database, destination) = (printable(database), printable(&destination));
        out.text(&format!("Mirror:  {name}\nFrom:    {database}\nTo:      Iceberg {destination}"))?;
        let step = |it: &Connector| {
            format!("{} connector {}", format!("{:?}", it.action()).to_lowercase(), it.name)
        };
        out.note(&format!("Capture: {}", step(capture)))?;
        if let (Action::Create, Some(slot)) = (capture.action(), capture.config.get("slot.name")) {
            let publication = capture.text("publication.name");
            out.note(&format!(
                "         with replication slot {slot} and publication {publication}"
            ))?;
        }
        out.text(&format!("Sink:    {}\n", step(sink)))?;
        let rows = tables.iter().map(|it| (it, if it.is_new { "add" } else { "keep" }));
        let rows = rows.chain(self.missing.iter().map(|it| (it, "keep (not found)")));
        let rows = Vec::from_iter(rows.chain(self.removed.iter().map(|it| (it, "remove"))));
        out.rows(&rows, &["table", "key", "topic", "iceberg-table", "action"], |(it, action)| {
            let key = if it.key.is_empty() { "-".to_owned() } else { it.key.join(",") };
            cells([&*it.table, &key, &it.topic, &it.iceberg_table, action])
        })
    }
}

fn topic_key(copy: &str) -> String {
    format!("iceberg.table.{copy}.ottla.topic")
}

fn hides_columns(key: &str) -> bool {
    let prefixes = ["column.exclude.", "column.include.", "column.mask.", "column.truncate."];
    prefixes.iter().any(|it| key.starts_with(it))
}

pub(super) fn reject(faults: &[String]) -> Result<(), ConnectError> {
    let lines = String::from_iter(faults.iter().map(|fault| format!("\n  {}", printable(fault))));
    if lines.is_empty() { Ok(()) } else { Err(ConnectError::NotMirrored(lines)) }
}

/// A name that every catalog and engine accepts without quotes.
fn identifier(name: &str) -> String {
    name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_")
}

fn mirror_name(given: Option<&str>, database: &str) -> Result<String, Failure> {
    let name = given.map_or_else(|| identifier(database), str::to_owned);
    let is_allowed = |c| matches!(c, 'a'..='z' | '0'..='9' | '_' | '-');
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(name);
    }
    Err(Failure::usage(format!(
        "a mirror's name may have at most {MAX_NAME_BYTES} lower-case letters, digits, '_' and \
         '-'; pass such a --name"
    )))
}

/// The command checks topics and reads the lag in the cluster, so that must be the worker's.
async fn check_cluster(workers: &ConnectClient, client: &Client) -> Result<(), Failure> {
    let about: Value = workers.get("/").await?;
    client.refresh(&[], false).await?;
    if about["kafka_cluster_id"].as_str() == client.view().cluster_id.as_deref() {
        return Ok(());
    }
    Err(Failure::usage(
        "the worker belongs to another cluster than the bootstrap servers; correct --url or \
         --bootstrap-server",
    ))
}

/// Lists the captured tables. An existing capture keeps its password while that works, because a
/// new one would restart it.
async fn find_tables(
    args: &MirrorArgs,
    database: &Database,
    capture: &mut Connector,
    workers: &ConnectClient,
) -> Result<Vec<Found>, Failure> {
    let password = match &args.password_file {
        Some(file) => Some(password::read_new(Some(file))?.expose().to_owned()),
        None if args.capture_set.iter().any(|(key, _)| key == PASSWORD) => None,
        None => database.password.clone().or(std::env::var(database.password_variable()).ok()),
    };
    if capture.existing.is_some() {
        match capture.tables(workers).await {
            Err(ConnectError::Rejected { .. }) if password.is_some() => {}
            found => return Ok(found?),
        }
    }
    capture.config.extend(password.map(|password| (PASSWORD.to_owned(), password)));
    Ok(capture.tables(workers).await?)
}

/// Rejects settings with which the copy would get wrong values, and warns of those that omit changes.
fn check_settings(args: &MirrorArgs, capture: &Connector, sink: &Connector) -> Result<(), Failure> {
    // Both keys have the same default, and only PostgreSQL omits values.
    let [sent, expected] = [capture.text(CAPTURE_PLACEHOLDER), sink.text(SINK_PLACEHOLDER)];
    if sent != expected && capture.text("connector.class").contains("Postgres") {
        reject(&[format!(
            "the capture's {CAPTURE_PLACEHOLDER} differs from the sink's {SINK_PLACEHOLDER}, so it \
             would overwrite unchanged values; pass --capture-set '{CAPTURE_PLACEHOLDER}={expected}', \
             or give a new mirror the same value for both"
        )])?;
    }
    for (key, value) in args.capture_set.iter().chain(&args.sink_set) {
        let omitted = match (key.as_str(), value.trim().to_ascii_lowercase().as_str()) {
            ("skipped.operations", operations) if operations != "none" => "the skipped changes",
            ("snapshot.mode", "no_data" | "never" | "schema_only") => "the existing rows",
            ("snapshot.mode", "initial_only") => "all later changes",
            (EXACT_COPY, "false") => "the values that ALTER TABLE changes",
            ("ottla.snapshot.added.tables", "false") => "the existing rows of added tables",
            ("consumer.override.auto.offset.reset", "latest") => {
                "the rows that are captured before the sink finds their topic"
            }
            _ => continue,
        };
        warn(&format!("with {key}={value}, the Iceberg tables lack {omitted}"));
    }
    Ok(())
}

async fn load_sink(
    args: &MirrorArgs,
    name: Name,
    capture: &Connector,
    workers: &ConnectClient,
) -> Result<Connector, Failure> {
    let mut defaults = args.destination.sink_config(&name);
    defaults.extend(database::converters());
    defaults.insert(DEBEZIUM_TYPES.to_owned(), "true".to_owned());
    defaults.insert("ottla.mirror.replace.columns.enabled".to_owned(), "true".to_owned());
    // `infinity` is an ordinary value in PostgreSQL, at which a copy must not stop.
    defaults.insert("ottla.infinite.times.enabled".to_owned(), "true".to_owned());
    defaults.insert(SINK_PLACEHOLDER.to_owned(), PLACEHOLDER.to_owned());
    defaults.insert(CREATES_NAMESPACES.to_owned(), args.namespace.is_none().to_string());
    let mut sink = Connector::load(name, defaults, workers).await?;
    sink.config.insert("connector.class".to_owned(), iceberg::CLASS.to_owned());
    sink.config.insert(MIRROR.to_owned(), "true".to_owned());
    let is_exact = capture.text(EXACT_COPY).trim().eq_ignore_ascii_case("true");
    sink.config.insert(EXACT_COPY.to_owned(), is_exact.to_string());
    for (key, value) in [(URI, &args.destination.catalog), (WAREHOUSE, &args.destination.warehouse)]
    {
        sink.config.extend(value.clone().map(|value| (key.to_owned(), value)));
    }
    sink.set_millis(INTERVAL, args.commit_interval);
    sink.set_own(&args.sink_set);
    if sink.existing.is_some() && args.destination.warehouse.is_some() {
        iceberg::resolve_warehouse(workers, &mut sink.config).await;
    }
    // The topics may still have records with the former placeholder.
    sink.check_unmoved(&["connector.class", MIRROR, URI, WAREHOUSE, SINK_PLACEHOLDER])?;
    let glue = ["glue.id", "glue.region", "glue.endpoint", "client.region"];
    let glue = glue.into_iter().filter(|_| iceberg::is_glue(&sink.config));
    for key in ["type", "catalog-impl", "prefix"].into_iter().chain(glue) {
        sink.check_unmoved(&[&format!("iceberg.catalog.{key}")])?;
    }
    sink.check_still_hidden()?;
    Ok(sink)
}

/// Why the capture must not write a new table to this topic. The sink would apply older records
/// too, and the capture's settings apply only to a topic that it creates.
async fn check_topic(topic: &str, client: &Client) -> Result<Option<String>, Failure> {
    let new = NewTopic { name: topic.to_owned(), partitions: Some(1), ..NewTopic::default() };
    Ok(match client.create_topic(&new, true).await {
        Ok(_) => None,
        Err(error) if error.wire() == Some(WireError::TopicAlreadyExists) => {
            Some(format!("the topic {topic} already exists; delete it, or pass another --name"))
        }
        Err(error) if error.is_unreachable() => return Err(error.into()),
        Err(error) => Some(format!("the topic {topic} cannot be created: {error}")),
    })
}
