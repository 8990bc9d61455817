//! Parsers for PostgreSQL's text of arrays, ranges, composites, hstore, bit strings and money.

use std::borrow::Cow;

/// Text that may be null.
pub(super) type Element<'a> = Option<Cow<'a, str>>;

/// The elements of a one-dimensional array.
pub(super) fn array(text: &str) -> Option<Vec<Element<'_>>> {
    // Bounds that do not start at 1 precede the elements, as in `[0:1]={1,2}`.
    let text = if text.starts_with('[') { text.split_once('=')?.1 } else { text };
    let mut rest = text.strip_prefix('{')?.strip_suffix('}')?;
    let mut elements = Vec::new();
    while !rest.is_empty() {
        if rest.starts_with('{') {
            return None;
        }
        elements.push(element(&mut rest)?);
        rest = rest.strip_prefix(',').unwrap_or(rest);
    }
    Some(elements)
}

/// The elements of an array of any dimensions, the bounds of ranges, or a composite's attributes.
/// `opening` and `closing` have the brackets that its type quotes inside a part.
pub(super) fn parts(text: &str, opening: &str, closing: &str) -> Option<Vec<Option<String>>> {
    let mut chars = text.split_once(|it| opening.contains(it))?.1.chars().peekable();
    let mut parts = Vec::new();
    let mut part = String::new();
    let (mut is_quoted, mut has_quotes) = (false, false);
    loop {
        match chars.next() {
            Some('\\') => part.extend(chars.next()),
            Some('"') if is_quoted && chars.next_if_eq(&'"').is_some() => part.push('"'),
            Some('"') => (is_quoted, has_quotes) = (!is_quoted, true),
            Some(next) if is_quoted => part.push(next),
            end @ (Some(',') | None) => {
                // An array spells a null as NULL. Ranges and composites leave it empty.
                let is_null = part.is_empty() || (opening == "{" && part == "NULL");
                let text = std::mem::take(&mut part);
                parts.push((has_quotes || !is_null).then_some(text));
                has_quotes = false;
                if end.is_none() {
                    return Some(parts);
                }
            }
            Some(next) if opening.contains(next) || closing.contains(next) => {}
            Some(next) => part.push(next),
        }
    }
}

pub(super) fn hstore(mut rest: &str) -> Option<Vec<(Cow<'_, str>, Element<'_>)>> {
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let key = element(&mut rest)??;
        rest = rest.strip_prefix("=>")?;
        entries.push((key, element(&mut rest)?));
        rest = rest.strip_prefix(", ").unwrap_or(rest);
    }
    Some(entries)
}

/// Consumes a quoted string, or the text up to the next comma.
fn element<'a>(rest: &mut &'a str) -> Option<Element<'a>> {
    let Some(quoted) = rest.strip_prefix('"') else {
        let (word, tail) = rest.split_at(rest.find(',').unwrap_or(rest.len()));
        *rest = tail;
        return Some((word != "NULL").then_some(word.into()));
    };
    let (mut text, mut chars) = (String::new(), quoted.chars());
    loop {
        match chars.next()? {
            '"' => break,
            '\\' => text.push(chars.next()?),
            other => text.push(other),
        }
    }
    *rest = chars.as_str();
    Some(Some(text.into()))
}

/// A bit string as a little-endian number without its leading zero bytes.
pub(super) fn bits(text: &str) -> Vec<u8> {
    let byte = |bits: &[u8]| bits.iter().fold(0, |byte, bit| byte << 1 | (bit & 1));
    text.trim_start_matches('0').as_bytes().rchunks(8).map(byte).collect()
}

/// Turns money in any locale's format into a plain decimal. The currency has `scale` digits.
pub(super) fn money(text: &str, scale: usize) -> String {
    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    let digits = format!("{digits:0>width$}", width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let sign = if text.contains(['-', '(']) { "-" } else { "" };
    format!("{sign}{whole}{}{fraction}", if scale == 0 { "" } else { "." })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_quoting_and_nulls() {
        let elements = array(r#"[0:3]={a,NULL,"NULL","b\",\\"}"#).unwrap();
        let elements: Vec<_> = elements.iter().map(Option::as_deref).collect();
        assert_eq!(elements, [Some("a"), None, Some("NULL"), Some("b\",\\")]);
        assert_eq!(array("{{1},{2}}"), None);
        let entries = hstore(r#""a"=>"1, 2", "b"=>NULL"#).unwrap();
        assert_eq!(entries, [("a".into(), Some("1, 2".into())), ("b".into(), None)]);
    }

    #[test]
    fn converts_bits_and_money() {
        assert_eq!(bits("0000000001100000010"), [2, 3]);
        assert_eq!(money("-$1,234.50", 2), "-1234.50");
        assert_eq!(money("1.234,50 €", 2), "1234.50");
        assert_eq!(money("(¥12)", 0), "-12");
    }

    #[test]
    fn only_an_array_spells_a_null_and_only_without_quotes() {
        let null = || Some("NULL".to_owned());
        assert_eq!(parts(r#"{NULL,"NULL"}"#, "{", "}"), Some(vec![None, null()]));
        assert_eq!(parts(r#"(NULL,,"")"#, "(", ")"), Some(vec![null(), None, Some(String::new())]));
    }
}
