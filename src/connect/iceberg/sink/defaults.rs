//! Reads a column's `write-default`, which is in the specification's JSON single-value serialization.

use ottla_connect_api::{Value, placeholder::from_hex};
use serde_json::Value as Json;

use crate::spec::Type;

/// The default as a record without a schema would have it. `None` if it is malformed.
pub(super) fn parse(json: &Json, kind: &Type) -> Option<Value> {
    let all = |json: &Json, kind: &Type| -> Option<Vec<Value>> {
        json.as_array()?.iter().map(|item| parse(item, kind)).collect()
    };
    Some(match (json, kind) {
        (Json::Null, _) => Value::Null,
        (Json::Object(members), Type::Struct(fields)) => {
            let given = fields.iter().filter_map(|it| Some((it, members.get(&it.id.to_string())?)));
            let entries =
                given.map(|(field, it)| Some(((&*field.name).into(), parse(it, &field.kind)?)));
            Value::Map(entries.collect::<Option<_>>()?)
        }
        (_, Type::List(element)) => Value::Array(all(json, &element.kind)?),
        (_, Type::Map(key, value)) => {
            let keys = all(&json["keys"], &key.kind)?.into_iter();
            Value::Map(keys.zip(all(&json["values"], &value.kind)?).collect())
        }
        (Json::String(text), Type::Binary | Type::Fixed(_)) => Value::Bytes(from_hex(text)?.into()),
        (Json::String(text), _) => text.as_str().into(),
        (Json::Bool(flag), _) => Value::Boolean(*flag),
        (Json::Number(number), Type::Float) => Value::Float32(number.as_f64()? as f32),
        (Json::Number(number), Type::Double) => Value::Float64(number.as_f64()?),
        (Json::Number(number), _) => Value::Int64(number.as_i64()?),
        _ => return None,
    })
}
