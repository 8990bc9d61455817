//! The JSON objects that `/ksql` returns.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::statistics;
use crate::{
    engine::{
        Activity, CommandStatus, Executed, Explanation, Outcome, Property, QueryKind, QueryListing,
        SourceDescription, TopicListing,
    },
    expression,
    functions::{self, Description},
    model::{
        Column, ErrorKind, Source, SourceKind, SqlType, WindowKind,
        ast::{Asserted, Assertion},
    },
    runtime::{Failure, PartitionProgress, QueryState},
};

/// The result of one statement. `None` if the statement returns nothing.
pub(super) fn entity(executed: &Executed, activity: &Activity) -> Option<Value> {
    let description = |it: &SourceDescription| description(it, activity);
    let explanation = |it: &Explanation| explanation(it, activity);
    let (kind, mut entity) = match &executed.outcome {
        Outcome::Done => return None,
        Outcome::Command(status) => ("currentStatus", command(status)),
        Outcome::Sources(SourceKind::Stream, all) => {
            ("streams", json!({ "streams": list(all, |it| source(it)) }))
        }
        Outcome::Sources(SourceKind::Table, all) => {
            ("tables", json!({ "tables": list(all, |it| source(it)) }))
        }
        Outcome::Description(one) => {
            ("sourceDescription", json!({ "sourceDescription": description(one) }))
        }
        Outcome::Descriptions(all) => {
            ("source_descriptions", json!({ "sourceDescriptions": list(all, description) }))
        }
        Outcome::Topics { topics, is_extended } => (
            if *is_extended { "kafka_topics_extended" } else { "kafka_topics" },
            json!({ "topics": list(topics, |it| topic(it, *is_extended)) }),
        ),
        Outcome::Queries(all) => ("queries", json!({ "queries": list(all, running_query) })),
        Outcome::Explanation(one) => {
            ("queryDescription", json!({ "queryDescription": explanation(one) }))
        }
        Outcome::Explanations(all) => {
            ("query_descriptions", json!({ "queryDescriptions": list(all, explanation) }))
        }
        Outcome::Functions(all) => {
            let name = |it: &Description| json!({ "name": it.name, "type": function_kind(it), "category": it.category });
            ("function_names", json!({ "functions": list(all, name) }))
        }
        Outcome::Function(one) => ("describe_function", function(one)),
        Outcome::Types(types) => {
            let types: Map<_, _> =
                types.iter().map(|(name, it)| (name.clone(), schema(it))).collect();
            ("type_list", json!({ "types": types }))
        }
        Outcome::Properties(all) => ("properties", properties(all)),
        Outcome::Variables(all) => {
            let all = all.iter().map(|(name, value)| json!({ "name": name, "value": value }));
            ("variables", json!({ "variables": Value::from_iter(all) }))
        }
        Outcome::Assertion(Assertion { object, exists, .. }) => match object {
            Asserted::Topic { name, .. } => {
                ("assert_topic", json!({ "topicName": name.text, "exists": exists }))
            }
            Asserted::Schema { subject, id } => {
                ("assert_schema", json!({ "subject": subject, "id": id, "exists": exists }))
            }
        },
    };
    entity["@type"] = kind.into();
    entity["statementText"] = executed.statement.as_str().into();
    entity["warnings"] = match &executed.outcome {
        Outcome::Command(status) if status.is_skipped => json!([{ "message": status.message }]),
        _ => json!([]),
    };
    Some(entity)
}

pub(super) fn command_status(status: &CommandStatus) -> Value {
    json!({ "status": "SUCCESS", "message": status.message, "queryId": status.query_id })
}

/// An entry of `GET /queries`.
pub(super) fn query_summary(query: &QueryListing) -> Value {
    let status = &query.status;
    let failure = status.failures.last().filter(|_| status.state == QueryState::Error);
    let counters = &status.counters;
    json!({
        "id": query.id,
        "kind": kind(query),
        "state": state(query),
        "statement": query.statement,
        "sinks": Value::from_iter(query.sink.iter().map(|sink| sink.name.as_str())),
        "group": query.group,
        "lag": query.lag,
        "records": if query.sink.is_some() { counters.consumed } else { counters.produced },
        "errors": counters.rejected,
        "error": failure.map(|failure| failure.error.to_string()),
    })
}

fn list<T>(items: &[T], convert: impl Fn(&T) -> Value) -> Value {
    items.iter().map(convert).collect()
}

fn command(status: &CommandStatus) -> Value {
    json!({
        "commandId": status.id,
        "commandStatus": command_status(status),
        "commandSequenceNumber": status.sequence,
    })
}

const fn source_type(source: &Source) -> &'static str {
    match source.kind {
        SourceKind::Stream => "STREAM",
        SourceKind::Table => "TABLE",
    }
}

const fn window_type(kind: WindowKind) -> &'static str {
    match kind {
        WindowKind::Tumbling { .. } => "TUMBLING",
        WindowKind::Hopping { .. } => "HOPPING",
        WindowKind::Session { .. } => "SESSION",
    }
}

fn source(source: &Source) -> Value {
    json!({
        "type": source_type(source),
        "name": source.name,
        "topic": source.topic,
        "keyFormat": source.key_format.name(),
        "valueFormat": source.value_format.name(),
        "isWindowed": source.window.is_some(),
    })
}

fn schema(sql_type: &SqlType) -> Value {
    let mut json = json!({ "type": sql_type.base_name(), "fields": null, "memberSchema": null });
    match sql_type {
        SqlType::Decimal { precision, scale } => {
            json["parameters"] = json!({ "precision": precision, "scale": scale });
        }
        SqlType::Array(member) | SqlType::Map(_, member) => json["memberSchema"] = schema(member),
        SqlType::Struct(fields) => json["fields"] = list(fields, field),
        _ => {}
    }
    json
}

fn field(column: &Column) -> Value {
    json!({ "name": column.name, "schema": schema(&column.sql_type) })
}

fn fields(keys: &[Column], values: &[Column]) -> Vec<Value> {
    let key = |column| {
        let mut key = field(column);
        key["type"] = "KEY".into();
        key
    };
    keys.iter().map(key).chain(values.iter().map(field)).collect()
}

fn description(described: &SourceDescription, activity: &Activity) -> Value {
    let SourceDescription { source, readers, writers, details } = described;
    let mut fields = fields(&source.keys, &source.values);
    for header in &source.headers {
        let mut field = field(&header.column);
        field["type"] = "HEADER".into();
        field["headerKey"] = header.header.as_deref().into();
        fields.push(field);
    }
    let [traffic, errors] = statistics::of_source(described, activity);
    let offsets = details.iter().flat_map(|details| &details.progress);
    let dependents = readers.iter().filter_map(|query| query.sink.as_ref());
    json!({
        "name": source.name,
        "type": source_type(source),
        "windowType": source.window.map(|window| window_type(window.kind)),
        "readQueries": list(readers, running_query),
        "writeQueries": list(writers, running_query),
        "fields": fields,
        "timestamp": source.timestamp.as_ref().map_or("", |column| column.name.as_str()),
        "statistics": traffic.text,
        "errorStats": errors.text,
        "extended": details.is_some(),
        "keyFormat": source.key_format.name(),
        "valueFormat": source.value_format.name(),
        "topic": source.topic,
        "partitions": details.as_ref().map_or(0, |details| details.partitions),
        "replication": details.as_ref().map_or(0, |details| details.replication_factor),
        "statement": source.statement,
        "queryOffsetSummaries": Value::from_iter(offsets.map(|(group, it)| group_offsets(group, it))),
        "sourceConstraints": Value::from_iter(dependents.map(|sink| sink.name.as_str())),
        "clusterStatistics": traffic.list,
        "clusterErrorStats": errors.list,
    })
}

fn group_offsets(group: &str, partitions: &[PartitionProgress]) -> Value {
    let mut topics = BTreeMap::<&str, Vec<Value>>::new();
    for progress in partitions {
        topics.entry(&progress.topic).or_default().push(json!({
            "partition": progress.partition,
            "logStartOffset": progress.start_offset,
            "logEndOffset": progress.end_offset,
            "consumerOffset": progress.committed_offset.unwrap_or(0),
        }));
    }
    let topics = topics.iter().map(|(topic, it)| json!({ "kafkaTopic": topic, "offsets": it }));
    json!({ "groupId": group, "topicSummaries": Value::from_iter(topics) })
}

fn topic(topic: &TopicListing, is_extended: bool) -> Value {
    let mut json = json!({ "name": topic.name, "replicaInfo": topic.replicas });
    if is_extended {
        json["consumerCount"] = topic.consumers.into();
        json["consumerGroupCount"] = topic.groups.into();
    }
    json
}

/// ksqlDB reports a query that rebalances or restores as running.
const fn state(query: &QueryListing) -> &'static str {
    match query.status.state {
        QueryState::Rebalancing | QueryState::Restoring | QueryState::Running => "RUNNING",
        QueryState::Paused => "PAUSED",
        QueryState::Error => "ERROR",
    }
}

fn kind(query: &QueryListing) -> &'static str {
    if query.is_ad_hoc() { "AD_HOC" } else { query_type(query) }
}

/// ksqlDB lists no other type, so its clients may reject one.
const fn query_type(query: &QueryListing) -> &'static str {
    if query.sink.is_some() { "PERSISTENT" } else { "PUSH" }
}

fn running_query(query: &QueryListing) -> Value {
    json!({
        "id": query.id,
        "queryString": query.statement,
        "sinks": Value::from_iter(query.sink.iter().map(|sink| sink.name.as_str())),
        "sinkKafkaTopics": Value::from_iter(query.sink.iter().map(|sink| sink.topic.as_str())),
        "statusCount": { state(query): 1 },
        "queryType": query_type(query),
        "kind": kind(query),
        "state": state(query),
    })
}

fn explanation(explanation: &Explanation, activity: &Activity) -> Value {
    let query = explanation.query.as_ref();
    let progress = query.and_then(|query| activity.progress.get(query.group.as_ref()?));
    let failures = query.map_or(&[][..], |query| &query.status.failures);
    let failure = |failure: &Failure| {
        let kind = if failure.error.kind == ErrorKind::Retriable { "SYSTEM" } else { "USER" };
        let message = failure.error.to_string();
        json!({ "timestamp": failure.timestamp_ms, "errorMessage": message, "type": kind })
    };
    json!({
        "id": query.map_or("", |query| query.id.as_str()),
        "statementText": explanation.statement,
        "windowType": explanation.window.map(window_type),
        "fields": fields(&explanation.keys, &explanation.values),
        "sources": explanation.sources,
        "sinks": explanation.sink.as_slice(),
        "topology": explanation.plan,
        "executionPlan": explanation.plan,
        "overriddenProperties": explanation.properties,
        "ksqlHostQueryStatus": Map::from_iter(query.map(|it| (activity.host.clone(), state(it).into()))),
        "queryType": match explanation.kind {
            QueryKind::Persistent => "PERSISTENT",
            QueryKind::Push | QueryKind::Print => "PUSH",
            QueryKind::Pull | QueryKind::AdHoc => "PULL",
        },
        "kind": query.map(kind),
        "queryErrors": list(failures, failure),
        "tasksMetadata": statistics::tasks(progress.map_or(&[], Vec::as_slice)),
        "consumerGroupId": query.and_then(|query| query.group.as_deref()).unwrap_or(""),
        "state": query.map(state),
    })
}

fn function_kind(function: &Description) -> &'static str {
    if expression::is_aggregate(function.name) {
        "AGGREGATE"
    } else if function.kind == functions::Kind::Table {
        "TABLE"
    } else {
        "SCALAR"
    }
}

fn function(function: &Description) -> Value {
    let variant = |variant: &functions::Variant| {
        let arguments = variant.parameters.iter().enumerate().map(|(index, (name, sql_type))| {
            let is_variadic = variant.is_variadic && index + 1 == variant.parameters.len();
            json!({ "name": name, "type": sql_type, "description": "", "isVariadic": is_variadic })
        });
        json!({
            "arguments": Value::from_iter(arguments),
            "returnType": variant.result,
            "description": function.summary,
        })
    };
    json!({
        "name": function.name,
        "description": function.summary,
        "author": "Ottla",
        "version": "",
        "path": "internal",
        "functions": list(&function.variants, variant),
        "type": function_kind(function),
    })
}

fn properties(all: &[Property]) -> Value {
    let property = |property: &Property| {
        json!({
            "name": property.name,
            "scope": "KSQL",
            "value": property.value,
            "editable": property.is_editable,
            "level": if property.is_editable { "QUERY" } else { "SERVER" },
        })
    };
    let names = |matches: fn(&Property) -> bool| {
        Value::from_iter(all.iter().filter(|it| matches(it)).map(|it| it.name.as_str()))
    };
    json!({
        "properties": list(all, property),
        "overwrittenProperties": names(|it| it.is_overridden),
        "defaultProperties": names(|it| it.is_default),
    })
}
