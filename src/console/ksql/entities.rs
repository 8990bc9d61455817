//! Turns the objects that `/ksql` returns into text and tables.

use serde::Serialize;
use serde_json::{Value, json};

/// The statements whose results [`sources`] reads.
pub const SOURCES: &str = "DESCRIBE STREAMS; DESCRIBE TABLES;";

/// A part of a statement's result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Block {
    /// It may have several lines.
    Text(String),
    Table {
        columns: Vec<&'static str>,
        rows: Vec<Vec<String>>,
    },
}

/// A stream or a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Source {
    pub name: String,
    /// `STREAM` or `TABLE`.
    pub kind: String,
    pub topic: String,
    pub format: String,
    pub columns: Vec<super::Column>,
}

/// Each column's header, and the field that it shows.
type Fields = &'static [(&'static str, &'static str)];

const SOURCE_FIELDS: Fields = &[
    ("NAME", "name"),
    ("TOPIC", "topic"),
    ("KEY FORMAT", "keyFormat"),
    ("VALUE FORMAT", "valueFormat"),
    ("WINDOWED", "isWindowed"),
];
const QUERY_FIELDS: Fields = &[
    ("QUERY ID", "id"),
    ("TYPE", "queryType"),
    ("STATE", "state"),
    ("SINK", "sinks"),
    ("STATEMENT", "queryString"),
];

/// The streams and tables in the results of [`SOURCES`].
#[must_use]
pub fn sources(entities: &[Value]) -> Vec<Source> {
    let source = |it: &Value| Source {
        name: plain(&it["name"]),
        kind: plain(&it["type"]),
        topic: plain(&it["topic"]),
        format: plain(&it["valueFormat"]),
        columns: items(&it["fields"]).map(column).collect(),
    };
    entities.iter().flat_map(|it| items(&it["sourceDescriptions"])).map(source).collect()
}

/// An unknown kind of object is shown as JSON.
#[must_use]
pub fn blocks(entity: &Value) -> Vec<Block> {
    // A statement that was skipped repeats its status as a warning.
    let warnings = items(&entity["warnings"])
        .map(|warning| &warning["message"])
        .filter(|message| **message != entity["commandStatus"]["message"])
        .map(|message| Block::Text(format!("Warning: {}", plain(message))));
    contents(entity).into_iter().chain(warnings).collect()
}

fn contents(entity: &Value) -> Vec<Block> {
    match entity["@type"].as_str().unwrap_or_default() {
        "currentStatus" => vec![Block::Text(plain(&entity["commandStatus"]["message"]))],
        kind @ ("streams" | "tables") => vec![table(&entity[kind], SOURCE_FIELDS)],
        "queries" => vec![table(&entity["queries"], QUERY_FIELDS)],
        kind @ ("kafka_topics" | "kafka_topics_extended") => {
            vec![topics(&entity["topics"], kind != "kafka_topics")]
        }
        "sourceDescription" => description(&entity["sourceDescription"]),
        "source_descriptions" => {
            items(&entity["sourceDescriptions"]).flat_map(description).collect()
        }
        "queryDescription" => explanation(&entity["queryDescription"]),
        "query_descriptions" => items(&entity["queryDescriptions"]).flat_map(explanation).collect(),
        "function_names" => vec![table(
            &entity["functions"],
            &[("NAME", "name"), ("TYPE", "type"), ("CATEGORY", "category")],
        )],
        "describe_function" => function(entity),
        "type_list" => {
            let types = entity["types"].as_object().into_iter().flatten();
            let rows = types.map(|(name, it)| vec![name.clone(), type_name(it)]).collect();
            vec![Block::Table { columns: vec!["NAME", "TYPE"], rows }]
        }
        "properties" => vec![table(
            &entity["properties"],
            &[("PROPERTY", "name"), ("LEVEL", "level"), ("VALUE", "value")],
        )],
        "variables" => vec![table(&entity["variables"], &[("NAME", "name"), ("VALUE", "value")])],
        "assert_topic" | "assert_schema" => vec![Block::Text("The assertion holds.".to_owned())],
        "connector_info" => {
            vec![Block::Text(format!("Created connector {}", plain(&entity["info"]["name"])))]
        }
        "drop_connector" => {
            vec![Block::Text(format!("Dropped connector {}", plain(&entity["connectorName"])))]
        }
        "warning_entity" => vec![Block::Text(plain(&entity["message"]))],
        "connector_list" => vec![table(
            &entity["connectors"],
            &[("NAME", "name"), ("TYPE", "type"), ("CLASS", "className"), ("STATE", "state")],
        )],
        "connector_plugins_list" => vec![table(
            &entity["connectorsPlugins"],
            &[("CLASS", "className"), ("TYPE", "type"), ("VERSION", "version")],
        )],
        "connector_description" => connector(entity),
        _ => vec![Block::Text(format!("{entity:#}"))],
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn plain(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(all) => Vec::from_iter(all.iter().map(plain)).join(", "),
        other => other.to_string(),
    }
}

/// A listed query has a `kind`, which tells an ad-hoc query from a push query.
fn shown(object: &Value, field: &str) -> String {
    let has_kind = field == "queryType" && object["kind"].is_string();
    plain(&object[if has_kind { "kind" } else { field }])
}

fn table(list: &Value, fields: Fields) -> Block {
    let cell = |item: &Value, field: &str| match field {
        // These may have several lines.
        "queryString" | "trace" => Vec::from_iter(plain(&item[field]).split_whitespace()).join(" "),
        _ => shown(item, field),
    };
    let row = |item| fields.iter().map(|(_, field)| cell(item, field)).collect();
    Block::Table {
        columns: fields.iter().map(|(header, _)| *header).collect(),
        rows: items(list).map(row).collect(),
    }
}

/// A line for each field that has a value.
fn facts(object: &Value, fields: Fields) -> Block {
    let width = fields.iter().map(|(label, _)| label.len() + 2).max().unwrap_or(0);
    let lines = fields.iter().filter_map(|(label, field)| {
        let (label, value) = (format!("{label}:"), shown(object, field));
        (!value.is_empty()).then(|| format!("{label:width$}{value}"))
    });
    Block::Text(Vec::from_iter(lines).join("\n"))
}

fn topics(list: &Value, is_extended: bool) -> Block {
    let mut columns = vec!["TOPIC", "PARTITIONS", "REPLICAS", "CONSUMERS", "GROUPS"];
    columns.truncate(if is_extended { 5 } else { 3 });
    let row = |topic: &Value| {
        let replicas = &topic["replicaInfo"];
        let cells = [
            plain(&topic["name"]),
            items(replicas).count().to_string(),
            plain(&replicas[0]),
            plain(&topic["consumerCount"]),
            plain(&topic["consumerGroupCount"]),
        ];
        cells.into_iter().take(columns.len()).collect()
    };
    Block::Table { rows: items(list).map(row).collect(), columns }
}

fn type_name(schema: &Value) -> String {
    let member = || type_name(&schema["memberSchema"]);
    match schema["type"].as_str().unwrap_or_default() {
        "ARRAY" => format!("ARRAY<{}>", member()),
        "MAP" => format!("MAP<STRING, {}>", member()),
        "STRUCT" => {
            let fields = items(&schema["fields"]).map(column);
            let fields = fields.map(|it| format!("{} {}", it.name, it.sql_type));
            format!("STRUCT<{}>", Vec::from_iter(fields).join(", "))
        }
        "DECIMAL" => {
            let parameters = &schema["parameters"];
            format!("DECIMAL({}, {})", parameters["precision"], parameters["scale"])
        }
        name => name.to_owned(),
    }
}

/// The type is followed by `KEY` or `HEADER` if the column is one.
fn column(field: &Value) -> super::Column {
    let sql_type = format!("{} {}", type_name(&field["schema"]), plain(&field["type"]));
    super::Column { name: plain(&field["name"]), sql_type: sql_type.trim_end().to_owned() }
}

fn column_table(fields: &Value) -> Block {
    let rows = items(fields).map(column).map(|it| vec![it.name, it.sql_type]).collect();
    Block::Table { columns: vec!["COLUMN", "TYPE"], rows }
}

fn description(source: &Value) -> Vec<Block> {
    const FACTS: Fields = &[
        ("Name", "name"),
        ("Type", "type"),
        ("Topic", "topic"),
        ("Key format", "keyFormat"),
        ("Value format", "valueFormat"),
        ("Window", "windowType"),
        ("Timestamp", "timestamp"),
    ];
    const DETAILS: Fields = &[
        ("Partitions", "partitions"),
        ("Replicas", "replication"),
        ("Records", "statistics"),
        ("Errors", "errorStats"),
        ("Needed by", "sourceConstraints"),
        ("Statement", "statement"),
    ];
    const OFFSETS: Fields = &[
        ("PARTITION", "partition"),
        ("START", "logStartOffset"),
        ("END", "logEndOffset"),
        ("COMMITTED", "consumerOffset"),
    ];
    let mut blocks = vec![facts(source, FACTS), column_table(&source["fields"])];
    if source["extended"] != true {
        return blocks;
    }
    blocks.push(facts(source, DETAILS));
    for (title, field) in [("Read by:", "readQueries"), ("Written by:", "writeQueries")] {
        if items(&source[field]).next().is_some() {
            blocks.extend([Block::Text(title.to_owned()), table(&source[field], QUERY_FIELDS)]);
        }
    }
    for group in items(&source["queryOffsetSummaries"]) {
        for topic in items(&group["topicSummaries"]) {
            let (group, name) = (plain(&group["groupId"]), plain(&topic["kafkaTopic"]));
            let title = Block::Text(format!("Group {group} in topic {name}:"));
            blocks.extend([title, table(&topic["offsets"], OFFSETS)]);
        }
    }
    blocks
}

fn explanation(query: &Value) -> Vec<Block> {
    const FACTS: Fields = &[
        ("ID", "id"),
        ("Type", "queryType"),
        ("State", "state"),
        ("Group", "consumerGroupId"),
        ("Sources", "sources"),
        ("Sink", "sinks"),
        ("Statement", "statementText"),
    ];
    let plan = Block::Text(plain(&query["executionPlan"]));
    let mut blocks = vec![facts(query, FACTS), column_table(&query["fields"]), plan];
    if items(&query["queryErrors"]).next().is_some() {
        let fields = &[("TIME", "timestamp"), ("CAUSE", "type"), ("ERROR", "errorMessage")];
        blocks.push(table(&query["queryErrors"], fields));
    }
    blocks
}

fn connector(entity: &Value) -> Vec<Block> {
    const FACTS: Fields = &[
        ("Name", "name"),
        ("Class", "class"),
        ("Type", "type"),
        ("State", "state"),
        ("Worker", "worker"),
        ("Topics", "topics"),
        ("Error", "trace"),
    ];
    const TASKS: Fields =
        &[("TASK", "id"), ("STATE", "state"), ("WORKER", "worker_id"), ("ERROR", "trace")];
    let (status, own) = (&entity["status"], &entity["status"]["connector"]);
    let summary = json!({
        "name": status["name"],
        "class": entity["connectorClass"],
        "type": status["type"],
        "state": own["state"],
        "worker": own["worker_id"],
        "topics": entity["topics"],
        "trace": own["trace"],
    });
    let mut blocks = vec![facts(&summary, FACTS), table(&status["tasks"], TASKS)];
    if items(&entity["sources"]).next().is_some() {
        let fields = &[("NAME", "name"), ("TYPE", "type"), ("TOPIC", "topic")];
        blocks.push(table(&entity["sources"], fields));
    }
    blocks
}

fn function(function: &Value) -> Vec<Block> {
    let argument = |it: &Value| {
        let more = if it["isVariadic"] == true { "..." } else { "" };
        format!("{} {}{more}", plain(&it["name"]), plain(&it["type"]))
    };
    let row = |variant: &Value| {
        let arguments = Vec::from_iter(items(&variant["arguments"]).map(argument)).join(", ");
        vec![format!("{}({arguments})", plain(&function["name"])), plain(&variant["returnType"])]
    };
    let rows = items(&function["functions"]).map(row).collect();
    vec![
        facts(function, &[("Name", "name"), ("Type", "type"), ("Description", "description")]),
        Block::Table { columns: vec!["CALL", "RESULT"], rows },
    ]
}
