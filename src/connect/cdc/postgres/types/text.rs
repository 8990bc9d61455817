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
    let (mut parts, mut is_quoted) = (vec![None], false);
    while let Some(next) = chars.next() {
        let literal = match next {
            '\\' => chars.next(),
            '"' if is_quoted && chars.next_if_eq(&'"').is_some() => Some('"'),
            '"' => {
                is_quoted = !is_quoted;
                None
            }
            _ if is_quoted => Some(next),
            ',' => {
                parts.push(None);
                continue;
            }
            _ if opening.contains(next) || closing.contains(next) => continue,
            _ => Some(next),
        };
        parts.last_mut()?.get_or_insert_with(String::new).extend(literal);
    }
    // An array spells a null this way.
    Some(parts.into_iter().map(|part| part.filter(|text| text != "NULL")).collect())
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
}
