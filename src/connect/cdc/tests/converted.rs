//! Passes a real capture's records through every converter, for the tests of its types.

use std::{collections::BTreeSet, sync::Arc};

use axum::{
    Router,
    extract::State,
    http::{Method, StatusCode, Uri},
};
use ottla_connect_api::{loss_rule, *};
use ottla_core::base::SystemClock;
use ottla_data::converter::{find, plugins};
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use tokio::net::TcpListener;

use super::support::after;

const JSON: &str = "JsonConverter";

/// Checks that each event and each of its columns is read as it was written, or is a bad record.
/// Returns the columns that a converter with schemas rejects, as `converter type`. `types` names the
/// columns after the ID.
pub(crate) async fn rejected_columns(records: &[Record], types: &[&str]) -> Vec<String> {
    let url = serve_registry().await;
    let classes = plugins().map(|plugin| plugin.classes[0].rsplit('.').next().unwrap());
    let variants = [(JSON, ("decimal.format", "NUMERIC")), (JSON, ("schemas.enable", "false"))];
    let configs = classes.map(|class| (class, ("schema.registry.url", &*url))).chain(variants);
    let mut rejected = BTreeSet::new();
    for (class, setting) in configs {
        let mut pair = [(); 2].map(|()| create(class, setting));
        let has_structs = ["Json", "Avro", "Protobuf"].iter().any(|name| class.starts_with(name));
        for record in records {
            let columns = after(record).1.into_iter().enumerate();
            // Only the first row has a null in every column.
            let is_first = std::ptr::eq(record, &records[0]);
            for (index, (value, schema)) in columns.filter(|it| is_first || !it.1.0.is_null()) {
                let data = match has_structs {
                    true => with_one_column(&record.value, index + 1),
                    false => Data::new(schema.clone(), value.clone()),
                };
                if !is_passed(class, &mut pair, &data).await && has_structs {
                    let null = if value.is_null() { " null" } else { "" };
                    rejected.insert(format!("{class} {}{null}", types[index]));
                }
            }
            if has_structs {
                assert!(is_passed(class, &mut pair, &record.key).await, "{class}");
                is_passed(class, &mut pair, &record.value).await;
            }
        }
    }
    rejected.into_iter().collect()
}

/// The schema that a sink reads from each converter that has schemas.
pub(crate) async fn schemas_after_conversion(data: &Data) -> Vec<(&'static str, SchemaRef)> {
    let (url, mut schemas) = (serve_registry().await, Vec::new());
    for class in [JSON, "AvroConverter", "ProtobufConverter", "JsonSchemaConverter"] {
        let [mut writer, mut reader] =
            [(); 2].map(|()| create(class, ("schema.registry.url", &url)));
        let written = writer.serialize("t", data).await.expect(class);
        schemas.push((class, reader.deserialize("t", written).await.unwrap().schema.unwrap()));
    }
    schemas
}

fn create(class: &str, (key, value): (&str, &str)) -> Box<dyn Converter> {
    let plugin = find(class).unwrap();
    let config = (plugin.definition)().parse([(key.to_owned(), value.to_owned())].into()).unwrap();
    let environment = Environment { sandbox: Arc::default(), clock: Arc::new(SystemClock) };
    let mut converter = (plugin.create)(&config, Part::Value, &environment).unwrap();
    converter.check_losses(loss_rule(LossyModes::default()));
    converter
}

/// False for a bad record. Panics if the reader gets another value than was written.
async fn is_passed(
    class: &str,
    [writer, reader]: &mut [Box<dyn Converter>; 2],
    data: &Data,
) -> bool {
    let written = match writer.serialize("t", data).await {
        Err(Error::Data(_)) => return false,
        written => written.unwrap(),
    };
    let mut read = reader.deserialize("t", written.clone()).await.expect(class);
    if ["StringConverter", "SimpleHeaderConverter"].contains(&class) {
        // Text has no types, so only the text can be compared.
        assert_eq!(writer.serialize("t", &read).await, Ok(written), "{class}");
        return true;
    }
    if class == JSON && read.schema.is_none() {
        read = with_schema_of(data, &writer.serialize("t", &read).await.unwrap().unwrap()).await;
    }
    // As text, a NaN equals itself, and -0.0 differs from 0.0.
    let [mut read, written] = [&read, data].map(|data| format!("{:?}", significant_part(data)));
    // Protobuf empties the null `extensions` of a geometry.
    if class == "ProtobufConverter" && format!("{:?}", data.schema).contains("geometry.Geometry") {
        read = read.replace("Map([])", "Null");
    }
    assert_eq!(read, written, "{class}");
    true
}

/// An event's new row, or else the whole value. A null in `source.snapshot` becomes its default.
fn significant_part(data: &Data) -> &Value {
    data.value.field(data.schema.as_deref(), "after").map_or(&data.value, |(_, row)| row)
}

/// Reads JSON without a schema as a consumer does that knows the schema of `original`.
async fn with_schema_of(original: &Data, payload: &[u8]) -> Data {
    let mut converter = create(JSON, ("schemas.enable", "true"));
    let envelope = converter.serialize("t", original).await.unwrap().unwrap();
    let schema = &serde_json::from_slice::<Json>(&envelope).unwrap()["schema"];
    let text = format!(r#"{{"schema":{schema},"payload":{}}}"#, str::from_utf8(payload).unwrap());
    converter.deserialize("t", Some(text.into())).await.unwrap()
}

/// The event of a table that has only the column at `index`, so that no other makes it a bad record.
fn with_one_column(event: &Data, index: usize) -> Data {
    let (mut schema, mut value) =
        (Schema::clone(event.schema.as_ref().unwrap()), event.value.clone());
    let (Type::Struct(fields), Value::Struct(values)) = (&mut schema.kind, &mut value) else {
        panic!("{event:?} is no event");
    };
    // `before` and `after`.
    for (image, row) in fields.iter_mut().zip(values).take(2) {
        let kind = Type::Struct(vec![image.schema.fields()[index].clone()]);
        image.schema = Schema { kind, ..Schema::clone(&image.schema) }.into();
        if let Value::Struct(columns) = row {
            *columns = vec![columns[index].clone()];
        }
    }
    Data::new(schema, value)
}

/// Starts a Schema Registry that accepts every schema, and returns its URL.
async fn serve_registry() -> String {
    type Schemas = State<Arc<Mutex<Vec<String>>>>;
    let respond = async |schemas: Schemas, method: Method, uri: Uri, body: String| {
        let mut schemas = schemas.lock();
        if method == Method::POST {
            schemas.push(body);
            return (StatusCode::OK, json!({"id": schemas.len()}).to_string());
        }
        match uri.path().strip_prefix("/schemas/ids/").map(str::parse::<usize>) {
            Some(id) => (StatusCode::OK, schemas[id.unwrap() - 1].clone()),
            None => {
                let error = json!({"error_code": 40401, "message": "Subject not found"});
                (StatusCode::NOT_FOUND, error.to_string())
            }
        }
    };
    let router = Router::new().fallback(respond);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, router.with_state(Arc::default())).into_future());
    url
}
