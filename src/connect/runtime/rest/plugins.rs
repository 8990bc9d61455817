//! The endpoints that list plugins and their keys, and that validate a config.

use axum::{Json, response::IntoResponse as _};
use indexmap::{IndexMap, IndexSet};
use ottla_connect_api::{
    ConfigDef, ConnectorKind, Key, KeyType, LossyModes, Plugin, Problem, RawConfig,
};
use serde_json::{Value, json};

use super::{
    ApiError, Reply, VERSION,
    call::Call,
    configs::{Posted, find},
};
use crate::{
    security::MASK,
    task::{NamedKey, changed_defaults, former_value, sink_definition, source_definition},
};

pub(super) const fn kind_name(kind: &ConnectorKind) -> &'static str {
    match kind {
        ConnectorKind::Source(_) => "source",
        ConnectorKind::Sink(_) => "sink",
    }
}

fn classes<'a, T: ?Sized>(
    plugins: &'a [Plugin<T>],
    kind: &'static str,
) -> impl Iterator<Item = (&'static [&'static str], &'static str)> + use<'a, T> {
    plugins.iter().map(move |plugin| (plugin.classes, kind))
}

pub(super) async fn list(call: Call) -> Reply {
    let catalog = &call.app.catalog;
    let connectors = catalog.connectors.iter().map(|it| (it.connector().classes(), kind_name(it)));
    let mut all: Vec<_> = connectors.collect();
    all.sort_by_key(|(classes, kind)| (*kind, *classes));
    if call.flag("connectorsOnly") == Some(false) {
        all.extend(classes(&catalog.transforms, "transformation"));
        all.extend(classes(&catalog.predicates, "predicate"));
        all.extend(classes(&catalog.converters, "converter"));
        all.extend(classes(&catalog.converters, "header_converter"));
    }
    let describe = |(classes, kind): (&[&str], &str)| json!({ "class": classes.first(), "type": kind, "version": VERSION });
    Ok(Json(Value::from_iter(all.into_iter().map(describe))).into_response())
}

/// Kafka's `ConfigKeyInfo` for each key. `order` counts within a group, from 1.
fn definitions(keys: &[NamedKey]) -> Vec<Value> {
    let mut counts = IndexMap::<&str, i32>::new();
    let mut all = Vec::new();
    for NamedKey { name, group, key } in keys {
        let count = counts.entry(group).or_default();
        *count += 1;
        let (group, order) = if group.is_empty() { (None, -1) } else { (Some(group), *count) };
        let default = key.default.map(|it| if key.kind == KeyType::Password { MASK } else { it });
        all.push(json!({
            "name": name,
            "type": format!("{:?}", key.kind).to_uppercase(),
            "required": key.required,
            "default_value": default,
            "importance": format!("{:?}", key.importance).to_uppercase(),
            "documentation": key.doc,
            "group": group,
            "width": "NONE",
            "display_name": name,
            "dependents": [],
            "order_in_group": order,
        }));
    }
    all
}

/// KIP-769.
pub(super) async fn keys(call: Call) -> Reply {
    let (catalog, name) = (&call.app.catalog, call.segment("plugin"));
    let of_connector = |kind: &ConnectorKind| match kind {
        ConnectorKind::Source(source) => source_definition().merge(source.definition()),
        ConnectorKind::Sink(sink) => sink_definition().merge(sink.definition()),
    };
    let definition: ConfigDef = (catalog.connector(name).map(of_connector))
        .or_else(|| catalog.converter(name).map(|plugin| (plugin.definition)()))
        .or_else(|| catalog.transform(name).map(|plugin| (plugin.definition)()))
        .or_else(|| catalog.predicate(name).map(|plugin| (plugin.definition)()))
        .ok_or_else(|| ApiError::not_found(format!("Unknown plugin {name}.")))?;
    let named = |key: Key| NamedKey { name: key.name.into(), group: key.group.into(), key };
    let keys: Vec<_> = definition.keys.into_iter().map(named).collect();
    Ok(Json(definitions(&distinct(keys))).into_response())
}

/// Keeps the first definition of each name, which is the one that validation uses.
fn distinct(mut keys: Vec<NamedKey>) -> Vec<NamedKey> {
    let mut seen = IndexSet::new();
    keys.retain(|key| seen.insert(key.name.clone()));
    keys
}

/// Kafka's `ConfigValueInfo`.
fn value(name: &str, key: Option<&Key>, masked: &RawConfig, errors: &[Problem]) -> Value {
    let errors = errors.iter().filter(|error| error.key == name).map(|error| &error.message);
    json!({
        "name": name,
        "value": masked.get(name).map(String::as_str).or_else(|| key?.default),
        "recommended_values": key.map_or(&[][..], |key| key.choices),
        "errors": Vec::from_iter(errors),
        "visible": true,
    })
}

pub(super) async fn validate(call: Call) -> Reply {
    let (catalog, requested) = (&call.app.catalog, call.segment("plugin"));
    let posted = Posted::parse(call.object()?)?;
    let class = posted.values.get("connector.class").cloned().unwrap_or_default();
    let [included, in_path] = [class.trim(), requested]
        .map(|name| catalog.connector(name).map(|kind| kind.connector().classes()));
    if included.is_some() && included != in_path {
        return Err(ApiError::bad_request(format!(
            "Included connector type {class} does not match request type {requested}"
        )));
    }
    // A form that edits a connector sends its masks back, and a connector may retain a lossy mode.
    let mut previous = None;
    if let Some(name) = posted.values.get("name")
        && (posted.values.values().any(|value| value.contains(MASK))
            || changed_defaults(catalog, &posted.values).contains_key(LossyModes::KEY))
    {
        previous = find(&call.app.herder().await?, name).await?.map(|info| info.config);
    }
    let (submission, checked) = posted.validate(&call, previous.as_ref()).await?;
    let (keys, masked, errors) =
        (distinct(checked.keys), &submission.masked, &checked.validation.errors);

    let defined = keys.iter().zip(definitions(&keys)).map(|(named, definition)| {
        let value = value(&named.name, Some(&named.key), masked, errors);
        json!({ "definition": definition, "value": value })
    });
    let mut others: IndexSet<_> = errors.iter().map(|error| &error.key).collect();
    others.retain(|name| keys.iter().all(|key| key.name != **name));
    let undefined = (others.into_iter())
        .map(|name| json!({ "definition": null, "value": value(name, None, masked, errors) }));
    let groups: IndexSet<_> =
        keys.iter().map(|key| &key.group).filter(|it| !it.is_empty()).collect();
    let warnings = (checked.validation.warnings.iter())
        .map(|warning| json!({ "name": warning.key, "message": warning.message }));
    let differences =
        changed_defaults(catalog, &submission.resolved).into_iter().map(|(key, it)| {
            let former = former_value(&submission.resolved, &it);
            let message = format!("{}; for the other result, set {key}={former}", it.effect);
            json!({ "name": key, "message": message })
        });
    let body = json!({
        "name": class,
        "error_count": errors.len(),
        "groups": Vec::from_iter(groups),
        "configs": Value::from_iter(defined.chain(undefined)),
        "warnings": Value::from_iter(warnings),
        "differences": Value::from_iter(differences),
    });
    Ok(Json(body).into_response())
}
