//! Derives a mirror's tables and both configs from the options and from what exists, and checks
//! them. It changes nothing.

use std::fmt;

use ottla_client::{Client, NewTopic, WireError};
use serde::Serialize;
use serde_json::Value;

use super::{
    MirrorArgs,
    columns::{self, ExtraColumns},
    connector::{Action, Connector},
    database::{Database, IDENTITY, RETENTION},
    patterns::{self, NAMESPACE, Pattern},
    removal,
    request::Request,
    settings::{check_settings, find_tables, load_sink},
};
use crate::{
    common::{
        failure::Failure,
        output::{Out, printable, warn},
    },
    connect::{
        ConnectError,
        client::ConnectClient,
        configs::{self, Problem},
        iceberg::{self, TABLES},
        resync,
        tables::Found,
    },
};

/// With `ottla_` before it and `_ottla_inserts` after it, the name is a PostgreSQL identifier.
const MAX_NAME_BYTES: usize = 43;

#[derive(Default, Serialize)]
pub(super) struct Table {
    pub(super) table: String,
    pub(super) key: Vec<String>,
    /// The database's own estimate, which is 0 if it has none.
    pub(super) estimated_rows: u64,
    pub(super) topic: String,
    pub(super) iceberg_table: String,
    pub(super) is_new: bool,
    pub(super) is_resynced: bool,
    /// The rows in the Iceberg table's files, including deleted ones, if the plan has read them.
    pub(super) iceberg_rows: Option<u64>,
}

/// A table that matches a pattern, and has no copy that follows it.
#[derive(Serialize)]
pub(super) struct LeftOut {
    table: String,
    /// Continues a sentence after the table's name.
    reason: String,
    /// Whether the capture's config omits it.
    pub(super) is_excluded: bool,
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.table, self.reason)
    }
}

#[derive(Serialize)]
pub(super) struct Plan {
    pub(super) name: String,
    pub(super) database: String,
    pub(super) tables: Vec<Table>,
    /// The sink's tables whose source the capture does not find.
    pub(super) missing: Vec<Table>,
    pub(super) removed: Vec<Table>,
    pub(super) patterns: Vec<String>,
    pub(super) left_out: Vec<LeftOut>,
    pub(super) extra_columns: ExtraColumns,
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
        let mut request = Request::parse(args, &database)?;
        check_cluster(workers, client).await?;
        let [capture, sink] = super::connectors(&name)?;
        let mut capture =
            Connector::load(capture, database.capture_defaults(&name), workers).await?;
        capture.config.extend(database.login());
        capture.set_millis(RETENTION, args.retention);
        capture.set_own(&args.capture_set);
        capture.check_unmoved(&IDENTITY)?;
        capture.check_still_hidden()?;
        let is_creation = request.adds_tables() && args.resync.is_empty();
        if capture.existing.is_none() && !is_creation {
            if workers.config(&sink).await?.is_some() {
                return Err(super::incomplete(&name, false).into());
            }
            let step = match args.resync.is_empty() {
                true => "name its tables with --table, --schema or --table-pattern",
                false => "check --name, or omit --resync",
            };
            return Err(Failure::usage(format!("there is no mirror {name} yet; {step}")));
        }
        request.include(&mut capture)?;
        let mut found = find_tables(args, &database, &mut capture, workers).await?;
        let mut sink = load_sink(args, sink, &capture, workers).await?;
        check_settings(args, &capture, &sink)?;
        patterns::adopt(&mut sink, &found, workers).await?;
        // The sink must not follow a pattern that a user has written into the capture's config.
        let has_patterns = request.has_patterns() || sink.config.contains_key(NAMESPACE);
        let mut patterns = if has_patterns { Pattern::of(&capture) } else { Vec::new() };
        let mut plan = Self {
            name,
            database: database.to_string(),
            tables: Vec::new(),
            missing: removal::missing(&capture, &sink, &found),
            removed: Vec::new(),
            patterns: Vec::new(),
            left_out: Vec::new(),
            extra_columns: ExtraColumns::default(),
            capture,
            sink,
            warnings: Vec::new(),
        };
        // Before a removal, which may take the table that shows it.
        let namespace = plan.namespace(args);
        removal::remove(&mut plan, &request.unwanted, &patterns, &mut found, workers).await?;

        let mut faults =
            plan.capture.check_copies(args, &found, &request.resynced, workers).await?;
        faults.extend(request.check_found(&found));
        plan.note_excluded(&patterns);
        for table in &found {
            faults.extend(plan.take(table, &request, &patterns, &namespace, client).await?);
        }
        faults.extend(plan.check_other_topics(&request, client).await?);
        if plan.tables.is_empty() && faults.is_empty() && request.has_patterns() {
            faults.extend(plan.left_out.iter().map(LeftOut::to_string));
            faults.push(
                "no table would be mirrored; check the pattern and the user's grants".to_owned(),
            );
        }
        removal::remove_patterns(&mut plan, &request.unwanted_patterns);
        patterns.retain(|pattern| !request.unwanted_patterns.contains(pattern));
        patterns::subscribe(&mut plan.sink, &plan.capture, &patterns, &namespace)?;
        plan.patterns = patterns.iter().map(Pattern::to_string).collect();
        // Rows show that the missing connector was deleted. A new capture would miss deletes.
        let has_capture = plan.capture.existing.is_some();
        if has_capture != plan.sink.existing.is_some()
            && (args.status || plan.sink.tables(workers).await?.iter().any(|table| table.rows > 0))
        {
            return Err(super::incomplete(&plan.name, has_capture).into());
        }
        if args.status {
            faults.iter().for_each(|fault| warn(fault));
            plan.read_copies(args, &found, client, workers).await?;
            return Ok(plan);
        }
        reject(&faults)?;
        for table in &request.resynced {
            plan.resync(table)?;
        }
        plan.validate(workers, client, out).await?;
        plan.read_copies(args, &found, client, workers).await?;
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
        let stored = self.sink.config.get(NAMESPACE).map(String::as_str);
        let given = args.namespace.as_deref().or(stored).or(first.map(|(namespace, _)| namespace));
        given.map_or_else(|| identifier(&self.name), str::to_owned)
    }

    fn note_excluded(&mut self, patterns: &[Pattern]) {
        for table in patterns::excluded(&self.capture) {
            if patterns::any_matches(patterns, &table)
                && self.removed.iter().all(|it| it.table != table)
            {
                let reason = "is excluded; --table adds it".to_owned();
                self.left_out.push(LeftOut { table, reason, is_excluded: true });
            }
        }
    }

    /// Mirrors a captured table, or leaves it out. Returns why it can do neither.
    async fn take(
        &mut self,
        found: &Found,
        request: &Request<'_>,
        patterns: &[Pattern],
        namespace: &str,
        client: &Client,
    ) -> Result<Vec<String>, Failure> {
        let Found { name: table, topic, obstacle, warning, .. } = found;
        let (is_added, is_resynced) = (request.is_added(table), request.resynced.contains(table));
        let is_listed = self.sink.copy_of(topic).is_some();
        if let Some(obstacle) = obstacle.as_ref().filter(|_| !is_listed || is_added || is_resynced)
        {
            if is_resynced || request.names(table) || !patterns::any_matches(patterns, table) {
                return Ok(vec![format!("{table} {obstacle}")]);
            }
            // A later table stays captured, so that it is mirrored as soon as it is corrected.
            let mut reason = obstacle.clone();
            if is_added {
                patterns::exclude(&mut self.capture, table);
                reason += ". Then add it with --table";
                if found.columns.iter().any(|column| column.is_hidden) {
                    reason += ", and run 'ottla connect review' if a column is still hidden";
                }
            }
            self.left_out.push(LeftOut { table: table.clone(), reason, is_excluded: is_added });
            return Ok(Vec::new());
        }
        warning.iter().for_each(|warning| warn(&format!("{table} {warning}")));
        // A resync supersedes the older records of a table that returns.
        let topic_fault = match is_added && !is_resynced {
            true => self.check_topic(table, topic, client).await?,
            false => None,
        };
        let is_new = !is_listed || request.was_excluded(table);
        let name_fault = self.add(found, request.copy(table), namespace, is_new).err();
        Ok(topic_fault.into_iter().chain(name_fault).collect())
    }

    /// Adds a table to the plan, and to the sink if that lacks it.
    fn add(
        &mut self,
        found: &Found,
        copy: Option<&str>,
        namespace: &str,
        is_new: bool,
    ) -> Result<(), String> {
        let Found { name: table, topic, key, rows, .. } = found;
        if let Some(Table { table: other, .. }) = self.tables.iter().find(|it| it.topic == *topic) {
            return Err(format!(
                "{table} would share the topic {topic} with {other}; mirror it under another --name"
            ));
        }
        let listed = self.sink.items(TABLES);
        let chosen = match copy {
            Some(copy) if copy.contains(',') || copy.split('.').any(str::is_empty) => {
                return Err(format!("'{copy}' cannot name an Iceberg table; write {table}=NAME"));
            }
            Some(copy) if copy.contains('.') => copy.to_owned(),
            Some(copy) => format!("{namespace}.{copy}"),
            None => {
                let own = table.split_once('.').map_or(table.as_str(), |(_, own)| own);
                format!("{namespace}.{}", identifier(own))
            }
        };
        let iceberg_table = match self.sink.copy_of(topic) {
            Some(known) if copy.is_some() && known != chosen => {
                return Err(format!("{table} is already mirrored to {known}; omit '=NAME'"));
            }
            Some(known) => known.to_owned(),
            // Several catalogs and engines ignore case.
            None if listed.iter().any(|other| other.eq_ignore_ascii_case(&chosen)) => {
                return Err(format!(
                    "{table} would share the Iceberg table {chosen} with another table; pass \
                     --table {table}=NAME"
                ));
            }
            None => {
                self.sink.append("topics", topic);
                self.sink.list(&chosen, topic);
                chosen
            }
        };
        let (table, topic, key, estimated_rows) =
            (table.clone(), topic.clone(), key.clone(), *rows);
        let table =
            Table { table, key, estimated_rows, topic, iceberg_table, is_new, ..Table::default() };
        self.tables.push(table);
        Ok(())
    }

    /// Makes the capture replace the copy of one of the plan's tables.
    pub(super) fn resync(&mut self, table: &str) -> Result<(), ConnectError> {
        let Connector { name, config, .. } = &mut self.capture;
        resync::check_exact(name, config)?;
        config.extend([resync::request(config, table)]);
        self.tables.iter_mut().filter(|it| it.table == table).for_each(|it| it.is_resynced = true);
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
            let matched = patterns::matched_column_lists(it, workers).await?;
            let remarks = configs::validate(workers, &it.name, &it.config, &matched, out).await?;
            self.warnings.extend(remarks.warnings);
        }
        iceberg::check_group(client, workers, &self.sink.name, &self.sink.config, "--sink-set")
            .await
    }

    /// Completes the plan with what the catalog knows. Without a table to change, the plan does not
    /// need the catalog, and the status reports its failure.
    async fn read_copies(
        &mut self,
        args: &MirrorArgs,
        found: &[Found],
        client: &Client,
        workers: &ConnectClient,
    ) -> Result<(), Failure> {
        let changes_tables = !args.status
            && (args.drop_columns.is_some()
                || self.tables.iter().any(|it| it.is_new || it.is_resynced));
        let copies = match self.sink.tables(workers).await {
            Err(_) if !changes_tables => return Ok(()),
            copies => copies?,
        };
        if changes_tables {
            self.check_destinations(&copies, client).await?;
        }
        self.extra_columns = ExtraColumns::find(&self.capture, &self.sink, found, &copies);
        args.drop_columns.as_ref().map_or(Ok(()), |digest| columns::confirm(self, digest))
    }

    /// Notes the rows of each copy. Fails if an added table would get another's rows or records.
    async fn check_destinations(
        &mut self,
        copies: &[Found],
        client: &Client,
    ) -> Result<(), Failure> {
        let copy_of = |table: &Table| copies.iter().find(|copy| copy.name == table.iceberg_table);
        self.tables.iter_mut().for_each(|it| it.iceberg_rows = copy_of(it).map(|copy| copy.rows));
        let mut faults = Vec::new();
        for added in self.tables.iter().filter(|table| table.is_new) {
            let Table { table, topic, iceberg_table, is_resynced, .. } = added;
            let is_returning = self.capture.existing.is_some()
                && copy_of(added).is_some_and(|copy| copy.topics.contains(topic));
            match (is_returning, is_resynced) {
                (true, true) => {}
                (true, false) => faults.push(format!(
                    "the Iceberg table {iceberg_table} already has rows of {table}, and lacks its \
                     later changes; add --resync {table}"
                )),
                (false, _) if added.iceberg_rows > Some(0) => faults.push(format!(
                    "the Iceberg table {iceberg_table} already has rows, which the mirror would \
                     replace or keep as extra rows; drop it, or pass --namespace or --table TABLE=NAME"
                )),
                (false, true) => faults.extend(self.check_topic(table, topic, client).await?),
                (false, false) => {}
            }
        }
        Ok(reject(&faults)?)
    }

    /// The sink would copy every topic that an added pattern matches, also one that a deleted mirror
    /// has left.
    async fn check_other_topics(
        &self,
        request: &Request<'_>,
        client: &Client,
    ) -> Result<Vec<String>, Failure> {
        let (patterns, prefix) = (request.added_patterns(), self.capture.text("topic.prefix"));
        if patterns.is_empty() {
            return Ok(Vec::new());
        }
        client.refresh_all().await?;
        let fault = |topic: &str| {
            let is_unlisted = topic.starts_with(prefix) && self.sink.copy_of(topic).is_none();
            let pattern =
                patterns.iter().find(|it| is_unlisted && it.matches_topic(prefix, topic))?;
            Some(format!(
                "the topic {topic} matches {pattern}, but no mirrored table has it; delete it, or \
                 pass another --name or a narrower pattern"
            ))
        };
        Ok(client.view().topics.keys().filter_map(|topic| fault(topic)).collect())
    }

    /// Why the capture must not write an added table to this topic. The sink would apply older records
    /// too, and the capture's settings apply only to a topic that it creates.
    async fn check_topic(
        &self,
        table: &str,
        topic: &str,
        client: &Client,
    ) -> Result<Option<String>, Failure> {
        let new = NewTopic { name: topic.to_owned(), partitions: Some(1), ..NewTopic::default() };
        Ok(match client.create_topic(&new, true).await {
            Ok(_) => None,
            Err(error) if error.wire() == Some(WireError::TopicAlreadyExists) => {
                let step = match self.capture.existing {
                    Some(_) => format!(
                        "if {table} returns to its Iceberg table, add --resync {table}. Otherwise, delete the topic"
                    ),
                    None => "delete it, or pass another --name".to_owned(),
                };
                Some(format!("the topic {topic} already exists; {step}"))
            }
            Err(error) if error.is_unreachable() => return Err(error.into()),
            Err(error) => Some(format!("the topic {topic} cannot be created: {error}")),
        })
    }
}

pub(super) fn reject(faults: &[String]) -> Result<(), ConnectError> {
    let lines = String::from_iter(faults.iter().map(|fault| format!("\n  {}", printable(fault))));
    if lines.is_empty() { Ok(()) } else { Err(ConnectError::NotMirrored(lines)) }
}

/// A name that every catalog and engine accepts without quotes.
pub(super) fn identifier(name: &str) -> String {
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
