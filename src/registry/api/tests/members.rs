//! A member of a request acts, or a `Warning` header names it.

use super::*;

const REGISTER: &str = "/subjects/s/versions";
const LOOK_UP: &str = "/subjects/s";
const CHECK: &str = "/compatibility/subjects/s/versions";

impl Api {
    /// The end of each warning.
    async fn warned(&self, path: &str, body: &Value, status: u16) -> Vec<String> {
        let response = self.server.send("POST", path, &[], &body.to_string()).await;
        assert_eq!(response.status, status, "{path} {body}: {}", response.body);
        let warnings = response.head.lines().filter_map(|it| it.strip_prefix("warning: 299 - "));
        warnings.map(|it| it.rsplit(": ").next().unwrap().trim_matches('"').to_owned()).collect()
    }
}

#[tokio::test]
async fn unknown_members_are_named_at_every_level() {
    let api = Api::start().await;
    api.register("r", schema(&[])).await;
    let mut body = referring("r", 1);
    body["normalize"] = true.into();
    body["unset"] = Value::Null;
    body["é\r\nx"] = 1.into();
    body["references"][0]["context"] = ".c".into();
    body["metadata"] = json!({ "properties": { "a": 1 }, "tags": {}, "owner": "me" });
    body["ruleSet"] = json!({ "domainRules": [{ "name": "a", "expression": "true" }] });
    for path in [REGISTER, LOOK_UP, CHECK] {
        let warned = api.warned(path, &body, 200).await.concat();
        let mut names: Vec<_> = warned.split(", ").collect();
        names.sort_unstable();
        let expected = "???x metadata.owner normalize references.context \
                        ruleSet.domainRules.expression";
        assert_eq!(names.join(" "), expected, "{path}");
    }

    let entity = json!({ "entityType": "sr_field", "entityPath": "R.a" });
    let tags = json!([{ "schemaEntity": entity, "tags": ["PII"], "scope": "all" }]);
    let tagged = with(schema(&["a"]), "schemaTagsToAdd", tags);
    assert_eq!(api.warned("/subjects/t/versions", &tagged, 200).await, ["schemaTagsToAdd.scope"]);
    let misspelled = json!({ "schema": "message M {}", "type": "PROTOBUF" });
    assert_eq!(api.warned(REGISTER, &misspelled, 422).await, ["type"]);
    let ignored = api.warned("/subjects/r?referenceFormat=qualified", &schema(&[]), 200).await;
    assert_eq!(ignored, ["The parameter referenceFormat is not supported, and is ignored"]);
}

#[tokio::test]
async fn members_that_identify_a_version_are_named_unless_they_are_true() {
    let api = Api::start().await;
    let defaults =
        json!({ "schema": text(&[]), "id": -1, "version": 0, "subject": "", "guid": null });
    for path in [REGISTER, LOOK_UP, CHECK] {
        assert_eq!(api.warned(path, &defaults, 200).await, [""; 0]);
    }
    let whole = api.extended("GET", "/subjects/s/versions/1", &Value::Null).await;
    assert_eq!(api.warned(LOOK_UP, &whole, 200).await, [""; 0]);
    for (name, value) in [
        ("subject", json!("other")),
        ("guid", json!("00000000-0000-0000-0000-000000000001")),
        ("deleted", json!(true)),
        ("ts", json!(5)),
    ] {
        for path in [REGISTER, LOOK_UP, CHECK] {
            assert_eq!(
                api.warned(path, &with(schema(&[]), name, value.clone()), 200).await,
                [name]
            );
        }
    }
    for (path, name) in [(LOOK_UP, "id"), (LOOK_UP, "version"), (CHECK, "id")] {
        assert_eq!(api.warned(path, &with(schema(&[]), name, json!("7")), 200).await, [name]);
    }
}
