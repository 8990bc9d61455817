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
        let name = match input.plain_string() {
            Some(quoted) => Cow::Borrowed(&quoted[1..quoted.len() - 1]),
            None => Cow::Owned(serde_json::from_str(input.any_value()?).ok()?),
        };
        input.expect(b':')?;
        visit(name, input.value()?);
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
            let count = bytes[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::value::RawValue;

    use super::*;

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
    }
}
