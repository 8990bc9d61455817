//! Keeps a sink from storing the stand-in for an unchanged TOAST value as that value. No I/O.
//!
//! Inside a whole change event, the placeholder is the format's notation for "unchanged", so a log of
//! events may store it. In a row, it would pass for the column's value. So would the null or the
//! zero that stands in for a type without a placeholder, even inside an event.

use std::sync::LazyLock;

use ottla_connect_api::{
    Data, Lossy, LossyModes, OnUnchanged, Record, Result, Value, field_values,
    headers::{SEND_UNCHANGED, missing_field},
    placeholder::Placeholder,
};

/// For the records without headers: those of Debezium, and those that a query has derived.
static PLACEHOLDER: LazyLock<Placeholder> = LazyLock::new(Placeholder::default);

/// Fails if the sink would store a stand-in, unless the config allows that.
pub(super) fn check(record: &Record, sink: OnUnchanged, modes: LossyModes) -> Result<()> {
    let Some(field) = stored_stand_in(record, sink) else { return Ok(()) };
    let cause = format_args!(
        "the update left the large (TOAST) value of field '{field:.100}' unchanged, so the record \
         lacks it, and this sink would store a stand-in; {SEND_UNCHANGED}"
    );
    modes.require(Lossy::DropFields, cause)
}

fn stored_stand_in(Record { headers, value, .. }: &Record, sink: OnUnchanged) -> Option<&str> {
    let mut missing = headers.iter().filter_map(missing_field);
    match sink {
        OnUnchanged::ResolvesEvents => None,
        OnUnchanged::ResolvesRows => {
            missing.find(|name| value.value.field(value.schema.as_deref(), name).is_none())
        }
        OnUnchanged::Stores => missing.next().or_else(|| field_with_placeholder(value)),
    }
}

/// Runs for every record, so it reads the names of a struct's fields only after a match.
fn field_with_placeholder(row: &Data) -> Option<&str> {
    let placeholder = &*PLACEHOLDER;
    let Some(schema) = &row.schema else {
        return field_values(row).find(|(_, it)| placeholder.matches_untyped(it)).map(|it| it.0);
    };
    let Value::Struct(values) = &row.value else {
        return field_values(row).find(|(_, it)| placeholder.matches(it)).map(|it| it.0);
    };
    let index = values.iter().position(|value| placeholder.matches(value))?;
    Some(&schema.fields().get(index)?.name)
}

#[cfg(test)]
mod tests {
    use ottla_connect_api::{
        Error,
        headers::{missing, unchanged},
    };
    use ottla_data::converter::json;

    use super::{OnUnchanged::*, *};

    #[test]
    fn only_a_placeholder_inside_an_event_may_be_stored() {
        let lossy = LossyModes::new(&[(LossyModes::KEY.into(), "drop_fields".into())].into());
        for (value, header, rejecting) in [
            (r#"{"after": {"big": "~"}}"#, Some(unchanged("big")), &[][..]),
            (r#"{"after": {"big": "~"}}"#, None, &[]),
            (r#"{"after": {"big": null}}"#, Some(missing("big")), &[Stores, ResolvesRows]),
            (r#""an event that is not parsed""#, Some(unchanged("big")), &[]),
            (r#""a row that is not parsed""#, Some(missing("big")), &[Stores, ResolvesRows]),
            (r#"{"big": "another placeholder"}"#, Some(missing("big")), &[Stores]),
            (r#"{"big": "~"}"#, None, &[Stores]),
            (r#"{"big": "a value"}"#, None, &[]),
        ] {
            let text = value.replace('~', "__debezium_unavailable_value");
            let value = Data::schemaless(json::parse(text.as_bytes()).unwrap());
            let record = Record { value, headers: Vec::from_iter(header), ..Record::default() };
            for sink in [Stores, ResolvesRows, ResolvesEvents] {
                let result = check(&record, sink, LossyModes::default());
                let is_rejected = matches!(&result, Err(Error::Data(cause))
                    if cause.contains("'big'") && cause.contains("REPLICA IDENTITY FULL"));
                assert_eq!(is_rejected, rejecting.contains(&sink), "{text} {sink:?}");
                assert_eq!(check(&record, sink, lossy), Ok(()));
            }
        }
    }
}
