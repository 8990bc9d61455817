//! Splits a JSON object or array into the texts of its values, and validates them.
//!
//! Most values are numbers and strings without escapes. Skipping those here is about twice as fast
//! as with `serde_json`, which gets all others.

use std::borrow::Cow;

use serde::de::IgnoredAny;

/// Visits each member's name and value. `None` unless all of `text` is one valid object.
pub(super) fn members<'a>(
    text: &'a str,
    mut visit: impl FnMut(Cow<'a, str>, &'a str),
) -> Option<()> {
    Input { text, at: 0 }.list(b'{', b'}', |input| {
        visit(input.name()?, input.value()?);
        Some(())
    })
}

/// A member's name and its colon, as most producers write them.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Label {
    /// The first 16 bytes, and which of them count.
    head: u128,
    mask: u128,
    text: Box<[u8]>,
}

impl Label {
    pub(super) fn new(name: &str) -> Self {
        let text: Box<[u8]> = format!("{}:", serde_json::Value::from(name)).into_bytes().into();
        let (mut head, mut mask, length) = ([0; 16], [0; 16], text.len().min(16));
        head[..length].copy_from_slice(&text[..length]);
        mask[..length].fill(0xff);
        Self { head: u128::from_ne_bytes(head), mask: u128::from_ne_bytes(mask), text }
    }

    #[inline]
    fn starts(&self, bytes: &[u8]) -> bool {
        match bytes.first_chunk() {
            Some(head) if self.text.len() <= 16 => {
                u128::from_ne_bytes(*head) & self.mask == self.head
            }
            _ => bytes.starts_with(&self.text),
        }
    }
}

/// Like [`members`], but visits the position of each name in `labels`, or else the name.
///
/// Records usually have their fields in one order, so it compares the label after the previous
/// member's without parsing a name. Only if that fails does it call `find`.
pub(super) fn known_members<'a>(
    text: &'a str,
    labels: &[Label],
    find: impl Fn(&str) -> Option<usize>,
    mut visit: impl FnMut(Result<usize, Cow<'a, str>>, &'a str),
) -> Option<()> {
    let mut next = 0;
    Input { text, at: 0 }.list(b'{', b'}', |input| {
        input.peek()?;
        let index = match labels.get(next) {
            Some(label) if label.starts(&text.as_bytes()[input.at..]) => {
                input.at += label.text.len();
                next
            }
            _ => {
                let name = input.name()?;
                let Some(index) = find(&name) else {
                    return input.value().map(|value| visit(Err(name), value));
                };
                index
            }
        };
        next = index + 1;
        visit(Ok(index), input.value()?);
        Some(())
    })
}

/// Visits each element. `None` unless all of `text` is one valid array.
pub(super) fn elements<'a>(text: &'a str, mut visit: impl FnMut(&'a str)) -> Option<()> {
    Input { text, at: 0 }.list(b'[', b']', |input| input.value().map(&mut visit))
}

struct Input<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Input<'a> {
    fn list(
        mut self,
        open: u8,
        close: u8,
        mut item: impl FnMut(&mut Self) -> Option<()>,
    ) -> Option<()> {
        self.expect(open)?;
        if self.expect(close).is_none() {
            item(&mut self)?;
            while self.expect(b',').is_some() {
                item(&mut self)?;
            }
            self.expect(close)?;
        }
        self.peek().is_none().then_some(())
    }

    /// The next byte after white space.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.text.as_bytes().get(self.at)? {
                b' ' | b'\t' | b'\n' | b'\r' => self.at += 1,
                byte => return Some(byte),
            }
        }
    }

    #[inline]
    fn expect(&mut self, byte: u8) -> Option<()> {
        (self.peek()? == byte).then(|| self.at += 1)
    }

    /// A member's name, which must have a colon after it.
    #[inline]
    fn name(&mut self) -> Option<Cow<'a, str>> {
        let name = match self.plain_string() {
            Some(quoted) => Cow::Borrowed(&quoted[1..quoted.len() - 1]),
            None => Cow::Owned(serde_json::from_str(self.any_value()?).ok()?),
        };
        self.expect(b':').map(|()| name)
    }

    #[inline]
    fn value(&mut self) -> Option<&'a str> {
        let common = match self.peek()? {
            b'"' => self.plain_string(),
            b'n' if self.text[self.at..].starts_with("null") => Some(self.take(self.at + 4)),
            _ => self.plain_number(),
        };
        common.or_else(|| self.any_value())
    }

    /// A string without escapes, with its quotes.
    #[inline]
    fn plain_string(&mut self) -> Option<&'a str> {
        if self.peek()? != b'"' {
            return None;
        }
        let rest = &self.text.as_bytes()[self.at + 1..];
        let length = rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | ..b' '))?;
        (rest[length] == b'"').then(|| self.take(self.at + length + 2))
    }

    /// A number without an exponent.
    #[inline]
    fn plain_number(&mut self) -> Option<&'a str> {
        let bytes = self.text.as_bytes();
        let digits_from = |start: usize| {
            let count = leading_digits(&bytes[start..]);
            (count > 0).then_some(start + count)
        };
        let start = self.at + usize::from(bytes[self.at] == b'-');
        let mut end = digits_from(start).filter(|end| bytes[start] != b'0' || *end == start + 1)?;
        if bytes.get(end) == Some(&b'.') {
            end = digits_from(end + 1)?;
        }
        (!matches!(bytes.get(end), Some(b'e' | b'E'))).then(|| self.take(end))
    }

    /// `serde_json` skips nested values in a loop, so their depth cannot overflow the stack.
    fn any_value(&mut self) -> Option<&'a str> {
        let input = serde_json::Deserializer::from_str(&self.text[self.at..]);
        let mut values = input.into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        Some(self.take(self.at + values.byte_offset()))
    }

    #[inline]
    fn take(&mut self, end: usize) -> &'a str {
        &self.text[std::mem::replace(&mut self.at, end)..end]
    }
}

/// Counts eight bytes at a time, because a branch for each digit is hard to predict.
#[inline]
fn leading_digits(bytes: &[u8]) -> usize {
    const EACH: u64 = u64::MAX / 0xff;
    let mut count = 0;
    while let Some(word) = bytes[count..].first_chunk() {
        // A digit becomes 0 to 9, which are the only bytes that stay below 0x80 if 0x76 is added. A
        // carry only reaches the bytes after one that is not a digit.
        let word = u64::from_le_bytes(*word) ^ (EACH * 0x30);
        let others = (word | word.wrapping_add(EACH * 0x76)) & (EACH * 0x80);
        if others != 0 {
            return count + others.trailing_zeros() as usize / 8;
        }
        count += 8;
    }
    count + bytes[count..].iter().take_while(|byte| byte.is_ascii_digit()).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::value::RawValue;

    use super::*;

    const NAME: &str = r#" ?"(ab?|\\u0061|\\?"|é|abcdefghijklm(no?|x)?)""#;
    const VALUE: &str = r#" ?(-?[01]{0,2}(\.[05]?)?([eE]-?2?)?|nul{1,3}|true|"(é|\\|\\n|\t|"){0,2}"|\[1?,?\]|\{\}) ?"#;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn it_accepts_what_serde_json_does(first in VALUE, second in VALUE, end in "[ ,x]?") {
            let array = format!("[{first},{second}]{end}");
            let wanted = serde_json::from_str::<Vec<&RawValue>>(&array).ok();
            let mut found = Vec::new();
            let found = elements(&array, |it| found.push(it)).map(|()| found);
            prop_assert_eq!(found, wanted.map(|it| it.into_iter().map(RawValue::get).collect()));

            let object = format!(" {{{first}:{second}{end}}}");
            let wanted = serde_json::from_str::<std::collections::BTreeMap<String, &RawValue>>(&object);
            let mut found = Vec::new();
            let found = members(&object, |name, it| found.push((name.into_owned(), it))).map(|()| found);
            let wanted = wanted.ok().map(|it| it.into_iter().map(|(name, it)| (name, it.get())).collect());
            prop_assert_eq!(found, wanted);
        }

        #[test]
        fn labels_do_not_change_the_members(
            items in prop::collection::vec((NAME, " ?:{1,2}", VALUE), 0..4),
            end in " {0,16}",
        ) {
            let names = ["a", "ab", "\"", "é", "abcdefghijklm", "abcdefghijklmn", "abcdefghijklmno"];
            let items = Vec::from_iter(items.iter().map(|(name, colon, it)| format!("{name}{colon}{it}")));
            let object = format!("{{{}}}{end}", items.join(","));
            let mut wanted = Vec::new();
            let wanted = members(&object, |name, it| wanted.push((name, it))).map(|()| wanted);
            for start in 0..names.len() {
                let (names, mut found) = (&names[start..], Vec::new());
                let labels = Vec::from_iter(names.iter().map(|name| Label::new(name)));
                let find = |name: &str| names.iter().position(|it| *it == name);
                let split = known_members(&object, &labels, find, |field, it| {
                    found.push((field.map_or_else(|name| name, |index| names[index].into()), it));
                });
                prop_assert_eq!(&split.map(|()| found), &wanted);
            }
        }
    }

    #[test]
    fn digits_end_at_any_other_byte() {
        for (length, byte) in (0..20).flat_map(|length| (0..=255).map(move |byte| (length, byte))) {
            let mut bytes = *b"01234567899876543210";
            bytes[length] = byte;
            assert_eq!(leading_digits(&bytes), if byte.is_ascii_digit() { 20 } else { length });
        }
    }
}
