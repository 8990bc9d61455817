//! Functions of strings. Many also take `BYTES`, and then count bytes instead of characters.
//!
//! Differs from ksqlDB: a character is a Unicode code point, not a UTF-16 code unit.

use datafusion::functions::string::{lower, upper};

use super::{
    Body, Function,
    arguments::{Arguments, Outcome, Stop, check_length, fail, integer, string},
    collections::map_of,
    pure,
};
use crate::model::{SqlType, Value};

const UNARY: &str = "text STRING -> STRING";
const PAD: &str = "text S, length INTEGER, padding S -> S";
const MASK_PART: &str = "text STRING, count INTEGER -> STRING | text STRING, count INTEGER, \
    upper STRING, lower STRING, digit STRING, other STRING -> STRING";

#[rustfmt::skip]
pub(super) const FUNCTIONS: &[Function] = &[
    pure("CHR", "code INTEGER -> STRING | escape STRING -> STRING",
        "The character with a code point, or with a \\uXXXX escape.", chr),
    pure("CONCAT", "parts S... -> S", "Joins the arguments that are not null.",
        |a| concat(a, &[], 0)),
    pure("CONCAT_WS", "separator S, parts S... -> S",
        "Joins the parts that are not null with a separator.", |a| concat(a, a.bytes(0)?, 1)),
    pure("INITCAP", UNARY, "Capitalizes each word. Whitespace separates words.", initcap),
    pure("INSTR", "text STRING, part STRING, position INTEGER?, occurrence INTEGER? -> INTEGER",
        "The position of a part, or 0. A negative position searches backward.",
        |a| Ok(integer(instr(a).unwrap_or(0)))),
    Function::new("LCASE", UNARY, "Converts to lower case.", Body::Native(lower)),
    pure("LEN", "text S -> INTEGER", "The number of characters or bytes.",
        |a| Ok(integer(Units::of(a, 0)?.count()))),
    pure("LPAD", PAD, "Pads on the left, or truncates, to a length.", |a| pad(a, true)),
    pure("MASK",
        "text STRING -> STRING \
        | text STRING, upper STRING, lower STRING, digit STRING, other STRING -> STRING",
        "Masks every character.", |a| mask(a, 1, |_| true)),
    pure("MASK_KEEP_LEFT", MASK_PART, "Masks all but the first characters.",
        |a| mask_part(a, true, false)),
    pure("MASK_KEEP_RIGHT", MASK_PART, "Masks all but the last characters.",
        |a| mask_part(a, false, false)),
    pure("MASK_LEFT", MASK_PART, "Masks the first characters.", |a| mask_part(a, true, true)),
    pure("MASK_RIGHT", MASK_PART, "Masks the last characters.", |a| mask_part(a, false, true)),
    pure("REPLACE", "text STRING, old STRING, new STRING -> STRING",
        "Replaces every occurrence of a part.", replace),
    pure("RPAD", PAD, "Pads on the right, or truncates, to a length.", |a| pad(a, false)),
    pure("SPLIT", "text S, delimiter S -> ARRAY<S>",
        "Splits at a delimiter. An empty one splits into characters or bytes.", split),
    pure("SPLIT_TO_MAP",
        "text STRING, entry_delimiter STRING, key_delimiter STRING -> MAP<STRING,STRING>",
        "Splits into entries, and each entry into a key and a value.", split_to_map),
    pure("SUBSTRING", "text S, position INTEGER, length INTEGER? -> S",
        "The part from a position. A negative position counts from the end.", substring),
    pure("TRIM", UNARY, "Removes spaces and control characters from both ends.",
        |a| Ok(a.text(0)?.trim_matches(|it| it <= ' ').into())),
    Function::new("UCASE", UNARY, "Converts to upper case.", Body::Native(upper)),
];

/// The characters of a `STRING` or the bytes of `BYTES`.
#[derive(Clone, Copy)]
struct Units<'a> {
    bytes: &'a [u8],
    is_text: bool,
}

impl<'a> Units<'a> {
    fn of(a: &Arguments<'a>, index: usize) -> Outcome<Self> {
        Ok(Self { bytes: a.bytes(index)?, is_text: a.types[index] == SqlType::String })
    }

    /// The byte offset of each unit.
    fn starts(self) -> impl Iterator<Item = usize> {
        (0..self.bytes.len()).filter(move |at| !self.is_text || self.bytes[*at] & 0xC0 != 0x80)
    }

    fn count(self) -> usize {
        self.starts().count()
    }

    /// The byte offset of a unit, or the end.
    fn offset(self, index: usize) -> usize {
        self.starts().nth(index).unwrap_or(self.bytes.len())
    }
}

/// A value with the type of the first argument.
fn like_first(a: &Arguments<'_>, bytes: &[u8]) -> Value {
    match a.types[0] {
        SqlType::String => string(String::from_utf8_lossy(bytes)),
        _ => Value::Bytes(bytes.into()),
    }
}

fn chr(a: &mut Arguments<'_>) -> Outcome {
    let text = if let Ok(escapes) = a.text(0) {
        let units = escapes.strip_prefix("\\u").ok_or(Stop::Null)?.split("\\u");
        let unit = |hex: &str| u16::from_str_radix(hex, 16).ok().filter(|_| hex.len() == 4);
        String::from_utf16(&units.map(unit).collect::<Option<Vec<_>>>().ok_or(Stop::Null)?).ok()
    } else {
        u32::try_from(a.integer(0)?).ok().and_then(char::from_u32).map(String::from)
    };
    text.map(string).ok_or(Stop::Null)
}

fn concat(a: &Arguments<'_>, separator: &[u8], first: usize) -> Outcome {
    let parts: Vec<&[u8]> = (first..a.values.len()).filter_map(|at| a.bytes(at).ok()).collect();
    let separators = parts.len().saturating_sub(1) * separator.len();
    check_length(separators + parts.iter().map(|part| part.len()).sum::<usize>())?;
    Ok(like_first(a, &parts.join(separator)))
}

fn initcap(a: &mut Arguments<'_>) -> Outcome {
    let mut out = String::new();
    for word in a.text(0)?.split_inclusive(char::is_whitespace) {
        let mut characters = word.chars();
        out.extend(characters.next().into_iter().flat_map(char::to_uppercase));
        out.push_str(&characters.as_str().to_lowercase());
    }
    Ok(string(out))
}

/// Occurrences may overlap.
fn instr(a: &Arguments<'_>) -> Outcome<usize> {
    let (position, occurrence) = (a.integer_or(2, 1)?, a.integer_or(3, 1)?);
    let is_backward = position < 0;
    let oriented = |text: &str| -> String {
        if is_backward { text.chars().rev().collect() } else { text.to_owned() }
    };
    let (text, part) = (oriented(a.text(0)?), oriented(a.text(1)?));
    if position == 0 || occurrence < 1 {
        return Ok(0);
    }
    let skipped = position.unsigned_abs() as usize - 1;
    let mut from = text.char_indices().nth(skipped).ok_or(Stop::Null)?.0;
    let mut found = from;
    for _ in 0..occurrence {
        found = from + text[from..].find(&part).ok_or(Stop::Null)?;
        from = found + text[found..].chars().next().ok_or(Stop::Null)?.len_utf8();
    }
    let before = if is_backward { &text[found + part.len()..] } else { &text[..found] };
    Ok(before.chars().count() + 1)
}

fn pad(a: &mut Arguments<'_>, is_left: bool) -> Outcome {
    let (text, padding) = (Units::of(a, 0)?, Units::of(a, 2)?);
    let length = usize::try_from(a.integer(1)?).map_err(|_| Stop::Null)?;
    let missing = length.saturating_sub(text.count());
    let whole = missing.checked_div(padding.count()).ok_or(Stop::Null)?;
    let partial = &padding.bytes[..padding.offset(missing % padding.count())];
    let kept = &text.bytes[..text.offset(length)];
    check_length(kept.len() + whole * padding.bytes.len() + partial.len())?;
    let repeated = &padding.bytes.repeat(whole)[..];
    let parts = if is_left { [repeated, partial, kept] } else { [kept, repeated, partial] };
    Ok(like_first(a, &parts.concat()))
}

fn mask_part(a: &mut Arguments<'_>, is_left: bool, masks_part: bool) -> Outcome {
    let length = a.text(0)?.chars().count();
    let count = usize::try_from(a.integer(1)?).or_else(|_| fail("the count is negative"))?;
    mask(a, 2, |index| {
        (if is_left { index < count } else { index + count >= length }) == masks_part
    })
}

/// The four replacements start at argument `first`. A null one leaves its characters unmasked.
fn mask(a: &Arguments<'_>, first: usize, is_masked: impl Fn(usize) -> bool) -> Outcome {
    let [upper, lower, digit, other] = [(0, "X"), (1, "x"), (2, "n"), (3, "-")]
        .map(|(index, default)| a.text_or(first + index, default).ok()?.chars().next());
    let masked = a.text(0)?.chars().enumerate().map(|(index, character)| {
        let replacement = match character {
            _ if !is_masked(index) => None,
            _ if character.is_uppercase() => upper,
            _ if character.is_lowercase() => lower,
            _ if character.is_numeric() => digit,
            _ => other,
        };
        replacement.unwrap_or(character)
    });
    Ok(string(masked.collect::<String>()))
}

fn replace(a: &mut Arguments<'_>) -> Outcome {
    let (text, old, new) = (a.text(0)?, a.text(1)?, a.text(2)?);
    if new.len() > old.len() {
        check_length(text.len() + text.matches(old).count() * (new.len() - old.len()))?;
    }
    Ok(string(text.replace(old, new)))
}

fn split(a: &mut Arguments<'_>) -> Outcome {
    let (units, delimiter) = (Units::of(a, 0)?, a.bytes(1)?);
    // Latin-1 maps each byte to one character, so that bytes get the same linear-time search.
    let as_text = |bytes: &[u8]| -> String {
        if units.is_text {
            String::from_utf8_lossy(bytes).into_owned()
        } else {
            bytes.iter().map(|byte| char::from(*byte)).collect()
        }
    };
    let (text, delimiter) = (as_text(units.bytes), as_text(delimiter));
    let value = |part: &str| {
        if units.is_text {
            part.into()
        } else {
            Value::Bytes(part.chars().map(|it| it as u8).collect())
        }
    };
    let parts: Vec<&str> = match (&*text, &*delimiter) {
        ("", _) => vec![""],
        (_, "") => text.split_inclusive(|_| true).collect(),
        _ => text.split(&delimiter).collect(),
    };
    check_length(parts.len())?;
    Ok(Value::Array(parts.into_iter().map(value).collect()))
}

fn split_to_map(a: &mut Arguments<'_>) -> Outcome {
    let (text, between, within) = (a.text(0)?, a.text(1)?, a.text(2)?);
    if between.is_empty() || within.is_empty() || between == within {
        return Ok(Value::Null);
    }
    let entry = |entry: &str| {
        let mut parts = entry.split(within).map(Value::from);
        parts.next().zip(parts.next())
    };
    let entries: Vec<_> = text.split(between).filter_map(entry).collect();
    Ok(map_of(entries.iter().map(|(key, value)| (key, value))))
}

fn substring(a: &mut Arguments<'_>) -> Outcome {
    let (text, position) = (Units::of(a, 0)?, a.integer(1)?);
    let start = if position < 0 { text.count() as i64 + position } else { position - 1 };
    let start = start.max(0) as usize;
    let length = a.integer_or(2, i32::MAX.into())?.max(0) as usize;
    Ok(like_first(a, &text.bytes[text.offset(start)..text.offset(start + length)]))
}
