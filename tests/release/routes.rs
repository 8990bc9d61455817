//! Released HTTP routes must still be served, and the console must still describe its released API.

use serde_json::Value;

use crate::{cluster::eventually, scenario::Scenario, snapshot::Snapshot};

#[test]
fn console_and_registry_routes_are_served() {
    let scenario = Scenario::start("");
    check_routes(&scenario, "node", "http-routes-console.txt");
    check_routes(&scenario, "registry", "http-routes-registry.txt");
}

/// A route is served unless its response is a 405 or that of an unknown path.
pub(crate) fn check_routes(scenario: &Scenario, service: &str, snapshot: &str) {
    let send = |route: &str| {
        // No object has this name, and the body is not JSON.
        let parts = route.split('/').map(|part| if part.starts_with('{') { "99" } else { part });
        let route = format!("{service} {}", parts.collect::<Vec<_>>().join("/"));
        eventually(|| scenario.request(&route, "invalid"))
    };
    let unknown = ["GET /unknown", "GET /api/v1/unknown"].map(send);
    let is_served = |route: &str| {
        let response = send(route);
        response.0 != 405 && !unknown.contains(&response)
    };
    for route in ["GET /other", "POST /other/{id}", "DELETE /api/v1/other", "PATCH /"] {
        assert!(!is_served(route), "{service} {route}: {:?}", send(route));
    }
    Snapshot::check_each(snapshot, is_served);
}

/// The browser tests check the console's responses against this description.
#[test]
fn console_api_is_described() {
    let scenario = Scenario::start("");
    let document = &eventually(|| scenario.step("node GET /api/v1/openapi.json 200"))[0];
    let mut snapshot = Snapshot::load("console-api.txt");
    for (name, schema) in members(&document["components"]["schemas"]) {
        insert_schema(&mut snapshot, name, schema);
    }
    for (path, operations) in members(&document["paths"]) {
        for (method, operation) in members(operations) {
            let route = format!("{} {path}", method.to_uppercase());
            for parameter in items(&operation["parameters"]).filter(|it| it["in"] == "query") {
                let name = format!("{route} ?{}", parameter["name"].as_str().unwrap());
                insert_schema(&mut snapshot, &name, &parameter["schema"]);
            }
            let request = ("request", &operation["requestBody"]);
            for (name, body) in members(&operation["responses"]).chain([request]) {
                for (_, content) in members(&body["content"]) {
                    insert_schema(&mut snapshot, &format!("{route} {name}"), &content["schema"]);
                }
            }
        }
    }
    snapshot.finish();
}

/// An entry is a field with one of its types or values.
fn insert_schema(snapshot: &mut Snapshot, path: &str, schema: &Value) {
    let types = items(&schema["type"]).chain([&schema["type"], &schema["$ref"]]);
    for name in types.filter_map(Value::as_str).filter(|name| *name != "null") {
        snapshot.insert(format!("{path}: {}", name.trim_start_matches("#/components/schemas/")));
    }
    for value in items(&schema["enum"]).chain(schema.get("const")) {
        snapshot.insert(format!("{path}: {value}"));
    }
    for (name, field) in members(&schema["properties"]) {
        insert_schema(snapshot, &format!("{path}.{name}"), field);
    }
    for element in ["items", "additionalProperties"].iter().filter_map(|key| schema.get(key)) {
        insert_schema(snapshot, &format!("{path}[]"), element);
    }
    for part in ["allOf", "anyOf", "oneOf"].iter().flat_map(|key| items(&schema[key])) {
        insert_schema(snapshot, path, part);
    }
}

fn members(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    object.as_object().into_iter().flatten().map(|(name, value)| (name.as_str(), value))
}

pub(crate) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
