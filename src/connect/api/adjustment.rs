//! Debezium's ways to adapt the names of schemas and fields to Avro.

/// `schema.name.adjustment.mode` or `field.name.adjustment.mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Adjustment {
    None,
    Avro,
    AvroUnicode,
}

impl Adjustment {
    /// The key's choices, with the default first.
    pub const NAMES: &[&str] = &["none", "avro", "avro_unicode"];

    pub fn named(choice: &str) -> Self {
        match choice {
            "avro" => Self::Avro,
            "avro_unicode" => Self::AvroUnicode,
            _ => Self::None,
        }
    }

    pub fn schema(self, name: &str) -> String {
        self.apply(name, true)
    }

    pub fn field(self, name: &str) -> String {
        self.apply(name, false)
    }

    fn apply(self, name: &str, allows_dots: bool) -> String {
        if self == Self::None {
            return name.to_owned();
        }
        let mut adjusted = String::new();
        for (index, unit) in name.encode_utf16().enumerate() {
            // As in Java, a surrogate counts as an invalid character of its own.
            let c = char::from_u32(unit.into()).unwrap_or('?');
            let is_valid_later = c.is_ascii_digit() || (c == '.' && allows_dots);
            if c.is_ascii_alphabetic() || (index > 0 && is_valid_later) {
                adjusted.push(c);
            } else if self == Self::Avro {
                adjusted.push('_');
                adjusted.extend(c.is_ascii_digit().then_some(c));
            } else {
                adjusted += &format!("_u{}{unit:x}", if unit < 0x100 { "00" } else { "" });
            }
        }
        adjusted
    }
}
