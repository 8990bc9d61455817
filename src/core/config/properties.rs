//! Reads and writes Java properties files, such as Kafka's `client.properties`.
//!
//! The syntax is that of `java.util.Properties.load`. Errors never quote the file, because any line
//! may hold a password.
//!
//! Differs from Kafka: Java reads every file as Latin-1. Here a file is Latin-1 only if it is not
//! valid UTF-8, and a byte order mark selects UTF-8 or UTF-16.

use std::{
    fmt::Write as _,
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use crate::{
    base::text::{Encoding, decode_file},
    security::Properties,
};

/// The largest file that is accepted. It leaves space for inline PEM trust stores.
pub const MAX_BYTES: usize = 4 << 20;

/// The warning about a value that Java reads differently.
pub(super) const NOT_ASCII: &str = "Ottla reads the non-ASCII characters as UTF-8, but Java reads \
                                    them as Latin-1; write each as \\uXXXX, here and in the \
                                    settings of Java clients";

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// Why a properties file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PropertiesError {
    /// The file cannot be read or decoded.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is larger than [`MAX_BYTES`].
    #[error("the file is larger than {} MiB, the limit for a properties file", MAX_BYTES >> 20)]
    TooLarge,
    /// The file contains a NUL character.
    #[error("the file is binary; expected lines of the form KEY=VALUE")]
    Binary,
    /// A `\u` escape is incomplete or is half of a surrogate pair.
    #[error(r"line {line} has an invalid \uXXXX escape; write a literal backslash as \\")]
    Escape {
        /// The first line of the entry, from 1.
        line: usize,
    },
}

/// Reads the file at `path`, which may be a pipe.
///
/// # Errors
/// See [`PropertiesError`].
pub fn read(path: &Path) -> Result<Properties, PropertiesError> {
    parse(&read_bytes(path)?)
}

/// Like [`read`], with a warning for each security value that a Java client would read differently.
///
/// # Errors
/// See [`PropertiesError`].
pub fn read_client(path: &Path) -> Result<(Properties, Vec<String>), PropertiesError> {
    let bytes = read_bytes(path)?;
    let is_security = |key: &str| {
        let words = ["auth", "password", "sasl", "secret", "ssl"];
        // Java reads neither of these, and librdkafka has no escapes.
        !["sasl.username", "sasl.password"].contains(&key)
            && key.contains('.')
            && key.split('.').any(|word| words.contains(&word))
    };
    let misread = misread_by_java(&bytes).into_iter().filter(|(_, key)| is_security(key));
    let warn = |(line, key): (usize, String)| {
        format!("{}, line {line}: {}: {NOT_ASCII}", path.display(), key.escape_debug())
    };
    Ok((parse(&bytes)?, misread.map(warn).collect()))
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The line and the key of each entry of a UTF-8 file whose value has unescaped non-ASCII text.
pub(super) fn misread_by_java(bytes: &[u8]) -> Vec<(usize, String)> {
    let Some(text) = str::from_utf8(bytes).ok().filter(|text| !text.is_ascii()) else {
        return Vec::new();
    };
    // Only such a value changes if those characters are replaced.
    let ascii = text.trim_start_matches('\u{feff}').replace(|it: char| !it.is_ascii(), "?");
    let entries = |bytes| parse_lines(bytes).unwrap_or_default();
    let pairs = entries(bytes).into_iter().zip(entries(ascii.as_bytes()));
    pairs.filter(|(own, other)| own.2 != other.2).map(|((line, key, _), _)| (line, key)).collect()
}

/// Parses the contents of a file. If a key is repeated, its last value applies.
///
/// # Errors
/// See [`PropertiesError`].
pub fn parse(bytes: &[u8]) -> Result<Properties, PropertiesError> {
    Ok(parse_lines(bytes)?.into_iter().map(|(_, key, value)| (key, value)).collect())
}

/// The first line, the key and the value of each entry, in the order of the file.
pub(super) fn parse_lines(bytes: &[u8]) -> Result<Vec<(usize, String, String)>, PropertiesError> {
    let text = decode(bytes)?.replace("\r\n", "\n");
    let mut lines = text.split(['\n', '\r']).map(|line| line.trim_start_matches(BLANKS)).zip(1..);
    let mut entries = Vec::new();
    while let Some((first, line)) = lines.next() {
        // A comment does not continue, even if it ends with a backslash.
        if first.starts_with(['#', '!']) {
            continue;
        }
        let entry = join_continued(first, || Some(lines.next()?.0));
        if !entry.is_empty() {
            let (key, value) = split(&entry);
            let pair = unescape(key).zip(unescape(value));
            let (key, value) = pair.ok_or(PropertiesError::Escape { line })?;
            entries.push((line, key, value));
        }
    }
    Ok(entries)
}

/// A text that was read as the value of an entry.
pub(super) struct Unescaped {
    pub(super) text: String,
    /// Whether a line break lacked its backslash. It is kept, but Java would end the value there.
    pub(super) has_more_lines: bool,
}

/// Applies the escapes and continuation lines of a value. Returns `None` for an invalid `\u`.
pub(super) fn unescape_value(text: &str) -> Option<Unescaped> {
    let text = text.replace("\r\n", "\n");
    let (mut lines, mut joined) = (text.split(['\n', '\r']), Vec::new());
    while let Some(first) = lines.next() {
        joined.push(unescape(&join_continued(first, || lines.next()))?);
    }
    let has_more_lines = joined.iter().skip(1).any(|line| !line.trim().is_empty());
    Some(Unescaped { text: joined.join("\n"), has_more_lines })
}

/// Appends the `next` line for as long as a line ends with an unescaped backslash.
fn join_continued<'a>(mut line: &'a str, mut next: impl FnMut() -> Option<&'a str>) -> String {
    let mut joined = String::new();
    while (line.len() - line.trim_end_matches('\\').len()) % 2 == 1 {
        joined.push_str(&line[..line.len() - 1]);
        line = next().unwrap_or_default().trim_start_matches(BLANKS);
    }
    joined + line
}

/// The text of a file with these properties. It is ASCII, so Java reads the same values.
#[must_use]
pub fn format(properties: &Properties) -> String {
    let mut text = String::new();
    for (key, value) in properties.iter() {
        escape(&mut text, key, |_, character| " =:#!".contains(character));
        text.push('=');
        escape(&mut text, value, |index, character| index == 0 && character == ' ');
        text.push('\n');
    }
    text
}

fn decode(bytes: &[u8]) -> Result<String, PropertiesError> {
    if bytes.len() > MAX_BYTES {
        return Err(PropertiesError::TooLarge);
    }
    let text = match decode_file(bytes) {
        Err(_) if Encoding::detect(bytes) == Ok((Encoding::Utf8, 0)) => {
            bytes.iter().copied().map(char::from).collect()
        }
        decoded => decoded?,
    };
    if text.contains('\0') { Err(PropertiesError::Binary) } else { Ok(text) }
}

/// Splits an entry at its first unescaped `=`, `:` or blank.
fn split(entry: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = entry.find(|character| {
        let ends_key =
            !is_escaped && (matches!(character, '=' | ':') || BLANKS.contains(&character));
        is_escaped = !is_escaped && character == '\\';
        ends_key
    });
    let (key, rest) = entry.split_at(end.unwrap_or(entry.len()));
    let rest = rest.trim_start_matches(BLANKS);
    (key, rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(BLANKS))
}

fn unescape(text: &str) -> Option<String> {
    // Escapes are UTF-16 code units, so one character may take two of them.
    let mut units = Vec::with_capacity(text.len());
    let mut characters = text.chars();
    while let Some(mut character) = characters.next() {
        if character == '\\' {
            character = match characters.next() {
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\x0c',
                Some('u') => {
                    let add = |unit: u32, _: u8| Some(unit * 16 + characters.next()?.to_digit(16)?);
                    units.push(u16::try_from((0..4).try_fold(0, add)?).ok()?);
                    continue;
                }
                Some(other) => other,
                None => break,
            };
        }
        units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).ok()
}

fn escape(out: &mut String, text: &str, is_special: impl Fn(usize, char) -> bool) {
    for (index, character) in text.char_indices() {
        match character {
            '\n' => out.push_str(r"\n"),
            _ if character == '\\' || is_special(index, character) => out.extend(['\\', character]),
            ' '..='~' => out.push(character),
            _ => {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    // Writing to a string cannot fail.
                    let _ = write!(out, r"\u{unit:04X}");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn entries(bytes: impl AsRef<[u8]>) -> BTreeMap<String, String> {
        let properties = parse(bytes.as_ref()).unwrap();
        properties.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    fn one(key: &str, value: &str) -> BTreeMap<String, String> {
        [(key.to_owned(), value.to_owned())].into()
    }

    #[test]
    fn entries_follow_javas_syntax() {
        for (text, key, value) in [
            ("a=b", "a", "b"),
            (" \ta \x0c= \tb ", "a", "b "),
            ("a:b=c", "a", "b=c"),
            ("a b", "a", "b"),
            ("a = = b", "a", "= b"),
            ("a", "a", ""),
            ("a=1\na=2", "a", "2"),
            ("# x=y\n  ! z\n\n  \na=b # c", "a", "b # c"),
            ("# comment \\\na=b", "a", "b"),
            ("a=one \\\r\n    two\\\r\t#three", "a", "one two#three"),
            ("a=b\\\\\n", "a", "b\\"),
            ("a=b\\", "a", "b"),
            ("a=b\\\n\n", "a", "b"),
            (r"a\ b\=c\:d=\ e", "a b=c:d", " e"),
            (r"a\\=b", "a\\", "b"),
            (r"a=\t\n\r\f\q\u00e9\uD83D\uDE00", "a", "\t\n\r\x0cq\u{e9}\u{1f600}"),
        ] {
            assert_eq!(entries(text), one(key, value), "{text:?}");
        }
    }

    #[test]
    fn every_encoding_gives_the_same_values() {
        let marked = "\u{feff}a=caf\u{e9}\r\n";
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [marked.as_bytes(), &marked.as_bytes()[3..], &utf16, b"a=caf\xe9\n"] {
            assert_eq!(entries(bytes), one("a", "caf\u{e9}"));
        }
    }

    #[test]
    fn a_client_is_warned_of_security_values_that_java_reads_differently() {
        let directory = tempfile::TempDir::new().unwrap();
        let path = directory.path().join("client.properties");
        let warnings = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            read_client(&path).unwrap().1
        };
        let text = "\u{feff}# \u{e4}\nclient.id=\u{e4}\nssl.key.password=\\u00e4\n\
                    sasl.password=\u{e4}\nsasl.jaas.config=a \\\n hunter2\u{e4}";
        let [warning] = &warnings(text.as_bytes())[..] else { panic!() };
        assert!(warning.contains("line 5: sasl.jaas.config") && warning.contains(r"\uXXXX"));
        assert!(!warning.contains("hunter2"));
        assert_eq!(warnings(b"ssl.key.password=\xe4"), [""; 0]);
    }

    #[test]
    fn errors_name_the_cause_and_quote_nothing() {
        for (bytes, expected) in [
            (&b"a=b\r\n\r\npassword=hunter2\\user"[..], "line 3 has an invalid"),
            (b"a=hunter2\\uD83D", "line 1 has an invalid"),
            (b"a=\\u+123", "line 1 has an invalid"),
            (b"0\x82\x0a\x00hunter2", "binary"),
            (b"\xef\xbb\xbfa=hunter2\xe9", "not valid UTF-8"),
            (&vec![b'#'; MAX_BYTES + 1], "larger than 4 MiB"),
        ] {
            let message = parse(bytes).unwrap_err().to_string();
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        }
    }

    proptest! {
        #[test]
        fn formatted_properties_parse_to_themselves(
            map in prop::collection::btree_map("[a-z =:#!\\\\\u{e9}]{1,8}", "(?s).{0,12}", 0..6),
        ) {
            let text = format(&map.clone().into_iter().collect());
            prop_assert!(text.is_ascii());
            prop_assert_eq!(entries(text), map);
        }

        #[test]
        fn whatever_parses_survives_a_round_trip(
            bytes in prop::collection::vec(
                prop_oneof![any::<u8>(), prop::sample::select(&b"\\\\uD80=: #\r\n"[..])],
                0..64,
            ),
        ) {
            if let Ok(parsed) = parse(&bytes) {
                prop_assert_eq!(entries(format(&parsed)), entries(bytes));
            }
        }
    }
}
