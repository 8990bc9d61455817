//! Shows Protobuf without a schema, as JSON whose member names are field numbers.
//!
//! The wire format has no types. Integers are shown unsigned. Length-delimited data is shown as
//! text if it is printable, else as a message if it parses as one, else as hexadecimal.
//!
//! Reference: "Encoding" in the Protocol Buffers documentation.

use std::collections::BTreeMap;

use ottla_core::base::varint;
use ottla_search::{hex, json::quote};

const DEPTH: usize = 16;
const FIELDS: usize = 100_000;

pub(super) fn to_json(data: &[u8]) -> Option<String> {
    message(data, DEPTH, &mut { FIELDS })
}

fn message(mut data: &[u8], depth: usize, fields_left: &mut usize) -> Option<String> {
    let mut fields = BTreeMap::<u64, Vec<String>>::new();
    while !data.is_empty() {
        *fields_left = fields_left.checked_sub(1)?;
        let tag = varint::read(&mut data).ok()?;
        let number = Some(tag >> 3).filter(|number| (1..1 << 29).contains(number))?;
        let value = match tag & 7 {
            0 => varint::read(&mut data).ok()?.to_string(),
            1 => u64::from_le_bytes(data.split_off(..8)?.try_into().ok()?).to_string(),
            5 => u32::from_le_bytes(data.split_off(..4)?.try_into().ok()?).to_string(),
            2 => {
                let length = usize::try_from(varint::read(&mut data).ok()?).ok()?;
                delimited(data.split_off(..length)?, depth, fields_left)
            }
            _ => return None,
        };
        fields.entry(number).or_default().push(value);
    }
    let members = fields.iter().map(|(number, values)| match values.as_slice() {
        [value] => format!("\"{number}\":{value}"),
        values => format!("\"{number}\":[{}]", values.join(",")),
    });
    Some(format!("{{{}}}", members.collect::<Vec<_>>().join(",")))
}

fn delimited(data: &[u8], depth: usize, fields_left: &mut usize) -> String {
    let text = std::str::from_utf8(data).ok();
    if let Some(text) = text.filter(|text| !text.contains(char::is_control)) {
        return quote(text);
    }
    let nested = depth.checked_sub(1).and_then(|depth| message(data, depth, fields_left));
    nested.or_else(|| text.map(quote)).unwrap_or_else(|| format!("\"0x{}\"", hex(data)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_shown_by_number() {
        let data = b"\x08\x96\x01\x12\x02hi\x1a\x02\x08\x01\x08\x02\x22\x01\xff";
        let json = r#"{"1":[150,2],"2":"hi","3":{"1":1},"4":"0xff"}"#;
        assert_eq!(to_json(data).as_deref(), Some(json));
    }

    #[test]
    fn malformed_data_is_rejected() {
        for data in [&b"\x12\x05hi"[..], b"\x00\x00", b"\x08\xff", b"\x0b", b"\x09\x01"] {
            assert_eq!(to_json(data), None);
        }
    }
}
