//! The Protobuf converter continues the subjects in `layouts.txt`.

use std::collections::BTreeSet;

use ottla_schema::{
    client::{Definition, RegistryClient},
    format::{Format, Schema as Registered},
};
use serde_json::json;

use super::{mock::Server, *};

#[derive(Default)]
struct Case {
    name: &'static str,
    settings: Vec<(&'static str, &'static str)>,
    versions: Vec<Version>,
}

#[derive(Default)]
struct Version {
    data: Data,
    ottla: &'static str,
    confluent: Option<&'static str>,
    payload: &'static str,
}

async fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (word, rest) in include_str!("layouts.txt").lines().filter_map(|it| it.split_once(' ')) {
        if word == "case" {
            cases.push(Case { name: rest, ..Case::default() });
        }
        let Some(case) = cases.last_mut() else { continue };
        match word {
            "enable" => case.settings.push((rest, "true")),
            "data" => {
                let data = create("Json", &[]).deserialize("t", Some(rest.into())).await.unwrap();
                case.versions.push(Version { data, ..Version::default() });
            }
            "ottla" => case.versions.last_mut().unwrap().ottla = rest,
            // Protobuf forbids what Confluent derives here, so the registry rejects it.
            "confluent" if case.name == "enums with the same value" => {}
            "confluent" => case.versions.last_mut().unwrap().confluent = Some(rest),
            "payload" => case.versions.last_mut().unwrap().payload = rest,
            _ => {}
        }
    }
    cases
}

fn parse(text: &str) -> Registered {
    Registered::parse(Format::Protobuf, text, &[]).unwrap_or_else(|e| panic!("{e}: {text}"))
}

#[tokio::test]
async fn a_user_who_may_only_write_continues_confluents_subject() {
    let version = cases().await.remove(0).versions.remove(0);
    let existing = version.confluent.unwrap();
    let registry = Server::start(None, move |head, body| {
        if !head.starts_with("POST /subjects/t-value/versions") {
            return (403, json!({"error_code": 40301, "message": "denied"}));
        }
        let new: Definition = serde_json::from_str(body).unwrap();
        match parse(&new.schema).incompatibilities(&parse(existing)).first() {
            Some(found) => (409, json!({"error_code": 409, "message": found.rule})),
            None => (200, json!({"id": 2})),
        }
    });
    let mut converter = with_registry("Protobuf", &registry.await.url, &[]);
    let written = converter.serialize("t", &version.data).await.unwrap().unwrap();
    assert_eq!(written, b"\0\0\0\0\x02\0\x0a\x05\x0a\x03\x0a\x01x"[..]);
}

#[tokio::test]
async fn a_subject_with_rules_keeps_the_released_layout() {
    let version = cases().await.remove(0).versions.remove(0);
    let existing = version.ottla;
    let registry = Server::start(None, move |head, body| {
        if head.starts_with("GET") {
            let rules = json!({"domainRules": [{"kind": "TRANSFORM", "type": "CEL"}]});
            let latest = json!({"subject": "t-value", "version": 1, "id": 1, "ruleSet": rules,
                "schemaType": "PROTOBUF", "schema": existing});
            return (200, latest);
        }
        let new: Definition = serde_json::from_str(body).unwrap();
        let is_same = parse(&new.schema).canonical() == parse(existing).canonical();
        match head.contains("/versions") {
            true => (200, json!({"id": if is_same { 1 } else { 2 }})),
            false => (404, json!({"error_code": 40403, "message": "Schema not found"})),
        }
    });
    let mut converter = with_registry("Protobuf", &registry.await.url, &[]);
    assert_eq!(converter.serialize("t", &version.data).await.unwrap().unwrap()[4], 1);
}

mod servers {
    use super::{super::servers::registry, *};

    /// The subjects of a new topic.
    struct Topic {
        url: String,
        client: RegistryClient,
        name: String,
    }

    impl Topic {
        fn new() -> Self {
            let (url, client, name) = registry();
            Self { url, client, name }
        }

        async fn register(&self, suffix: &str, text: &str) -> i32 {
            let definition = Definition {
                schema_type: Format::Protobuf,
                schema: text.to_owned(),
                ..Definition::default()
            };
            let subject = format!("{}-{suffix}", self.name);
            self.client
                .register(&subject, &definition, false)
                .await
                .unwrap_or_else(|e| panic!("{e}: {text}"))
        }

        /// Writes with a new converter, as after a restart. Returns the schema ID and the record.
        async fn write(
            &self,
            case: &Case,
            part: Part,
            keys: Settings<'_>,
            data: &Data,
        ) -> (i32, Bytes) {
            let keys =
                [&[("schema.registry.url", &*self.url)][..], keys, &case.settings[..]].concat();
            let mut converter = try_create("Protobuf", &keys, part, Sandbox::default()).unwrap();
            let written = converter.serialize(&self.name, data).await;
            let written = written.unwrap_or_else(|e| panic!("{}: {e}", case.name)).unwrap();
            (i32::from_be_bytes(written[1..5].try_into().unwrap()), written)
        }

        async fn read(&self, record: Bytes) -> Data {
            with_registry("Protobuf", &self.url, &[]).deserialize("t", Some(record)).await.unwrap()
        }

        async fn schema(&self, id: i32) -> Registered {
            parse(&self.client.schema("", id).await.unwrap().schema)
        }
    }

    /// Each message, and each field with its number and type.
    fn declarations(schema: &Registered) -> BTreeSet<String> {
        let mut pending = Vec::from_iter(schema.descriptor().unwrap().messages());
        let mut all = BTreeSet::new();
        while let Some(message) = pending.pop() {
            all.insert(message.full_name().to_owned());
            all.extend(
                message
                    .fields()
                    .map(|it| format!("{:?} {} {}", it.kind(), it.full_name(), it.number())),
            );
            pending.extend(message.child_messages());
        }
        all
    }

    async fn confluents_subjects_keep_their_layout_and_follow_the_data(cases: &[Case]) {
        for case in cases {
            for (start, first) in case.versions.iter().enumerate() {
                let (topic, new) = (Topic::new(), Topic::new());
                // Types that Confluent's converter rejects can still be added to its subject.
                topic
                    .register("value", first.confluent.unwrap_or("syntax = 'proto3'; message R {}"))
                    .await;
                for Version { data, confluent, .. } in &case.versions[start..] {
                    let (id, record) = topic.write(case, Part::Value, &[], data).await;
                    if let Some(confluent) = confluent {
                        let actual = declarations(&topic.schema(id).await);
                        assert_eq!(actual, declarations(&parse(confluent)), "{}", case.name);
                    }
                    assert_eq!(topic.write(case, Part::Value, &[], data).await.1, record);
                    let (_, flat) = new.write(case, Part::Value, &[], data).await;
                    let (nested, flat) = (topic.read(record).await, new.read(flat).await);
                    assert_eq!(nested.value, flat.value, "{}", case.name);
                    if !case.settings.contains(&("scrub.invalid.names", "true")) {
                        assert_eq!(nested.schema, flat.schema, "{}", case.name);
                    }
                }
            }
        }
    }

    async fn released_and_new_subjects_have_the_released_schemas(cases: &[Case]) {
        for case in cases {
            for existing in 0..=case.versions.len() {
                let topic = Topic::new();
                for version in &case.versions[..existing] {
                    topic.register("value", version.ottla).await;
                }
                for Version { data, ottla, .. } in &case.versions {
                    let (id, _) = topic.write(case, Part::Value, &[], data).await;
                    assert_eq!(topic.schema(id).await.canonical(), parse(ottla).canonical());
                }
            }
        }
    }

    #[tokio::test]
    #[ignore = "needs a Schema Registry"]
    async fn a_subject_that_a_release_took_over_keeps_that_layout() {
        let (topic, case) = (Topic::new(), cases().await.remove(1));
        topic.register("key", case.versions[0].confluent.unwrap()).await;
        for version in [&case.versions[0], &case.versions[2]] {
            let id = topic.register("key", version.ottla).await;
            assert_eq!(topic.write(&case, Part::Key, &[], &version.data).await.0, id);
        }
        let (id, _) = topic.write(&case, Part::Key, &[], &case.versions[3].data).await;
        assert_eq!(topic.schema(id).await.canonical(), parse(case.versions[3].ottla).canonical());
    }

    async fn keys_and_converters_that_do_not_register_write_confluents_bytes(cases: &[Case]) {
        let keys = [("optional.for.nullables", "false"), ("auto.register.schemas", "false")];
        for case in cases {
            let topic = Topic::new();
            for Version { data, confluent, payload, .. } in &case.versions {
                let Some(confluent) = confluent else { continue };
                for (part, suffix, keys) in
                    [(Part::Key, "key", &keys[..1]), (Part::Value, "value", &keys[..])]
                {
                    let expected = topic.register(suffix, confluent).await;
                    let (id, record) = topic.write(case, part, keys, data).await;
                    let hex = Vec::from_iter(record[5..].iter().map(|byte| format!("{byte:02x}")));
                    assert_eq!((id, &*hex.concat()), (expected, *payload), "{}", case.name);
                }
            }
        }
    }

    #[tokio::test]
    #[ignore = "needs a Schema Registry"]
    async fn a_key_that_the_latest_version_cannot_hold_gets_a_new_one() {
        for (schema, value) in
            [(optional(Type::Int32), Value::Null), (required(Type::Int64), Value::Int64(1 << 40))]
        {
            let topic = Topic::new();
            topic.register("key", "syntax = 'proto3'; message Key { int32 id = 1; }").await;
            let data =
                Data::new(structure([("id", schema)]).with_name("Key"), Value::Struct(vec![value]));
            let (_, record) = topic.write(&Case::default(), Part::Key, &[], &data).await;
            assert_eq!(topic.read(record).await, data);
        }
    }

    #[tokio::test]
    #[ignore = "needs a Schema Registry"]
    async fn common_types_continue_in_both_layouts() {
        let names = ["a struct in a struct", "unnamed structs in a named one", "a primitive"];
        let mut cases = cases().await;
        cases.retain(|case| names.contains(&case.name));
        assert_eq!(cases.len(), names.len());
        confluents_subjects_keep_their_layout_and_follow_the_data(&cases).await;
        released_and_new_subjects_have_the_released_schemas(&cases).await;
        keys_and_converters_that_do_not_register_write_confluents_bytes(&cases).await;
    }

    mod long {
        #[tokio::test]
        #[ignore = "needs a Schema Registry"]
        async fn confluents_subjects_keep_their_layout_and_follow_the_data() {
            super::confluents_subjects_keep_their_layout_and_follow_the_data(&super::cases().await)
                .await;
        }

        #[tokio::test]
        #[ignore = "needs a Schema Registry"]
        async fn released_and_new_subjects_have_the_released_schemas() {
            super::released_and_new_subjects_have_the_released_schemas(&super::cases().await).await;
        }

        #[tokio::test]
        #[ignore = "needs a Schema Registry"]
        async fn keys_and_converters_that_do_not_register_write_confluents_bytes() {
            super::keys_and_converters_that_do_not_register_write_confluents_bytes(
                &super::cases().await,
            )
            .await;
        }
    }
}
