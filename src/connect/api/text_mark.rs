//! Marks the bytes that are the text of a type which a capture does not know, such as a composite.
//!
//! The mark is a parameter of the field's schema, or of its elements'. No record key has it, because
//! another schema would change the key's bytes, and so its partition.

use super::{Schema, SchemaRef, Type};

/// A stored format.
const PARAMETER: &str = "__ottla.text";

/// Whether the value or its elements are the bytes of a text.
pub fn is_text(schema: &Schema) -> bool {
    match &schema.kind {
        Type::Array(element) => is_text(element),
        kind => *kind == Type::Bytes && schema.parameters.contains_key(PARAMETER),
    }
}

pub fn with_mark(schema: &Schema) -> Schema {
    match &schema.kind {
        Type::Array(element) => with_element(schema, with_mark(element).into()),
        _ => schema.clone().with_parameter(PARAMETER, "true"),
    }
}

/// The schema of a value's field, for a record key.
pub fn without_mark(schema: SchemaRef) -> SchemaRef {
    match &schema.kind {
        _ if !is_text(&schema) => schema,
        Type::Array(element) => with_element(&schema, without_mark(element.clone())).into(),
        _ => {
            let mut plain = Schema::clone(&schema);
            plain.parameters.retain(|name, _| name != PARAMETER);
            plain.into()
        }
    }
}

fn with_element(array: &Schema, element: SchemaRef) -> Schema {
    Schema { kind: Type::Array(element), ..array.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_the_mark_restores_the_schema() {
        let bytes = Schema::new(Type::Bytes).with_parameter("other", "kept");
        for schema in [Schema::new(Type::Array(bytes.clone().into())), bytes] {
            let marked = with_mark(&schema);
            assert!(is_text(&marked) && !is_text(&schema));
            assert_eq!(*without_mark(marked.into()), schema);
        }
    }
}
