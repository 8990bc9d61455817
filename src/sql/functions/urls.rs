//! Functions of URLs. They split by RFC 3986 and normalize nothing, unlike the `url` crate's parser.

use url::form_urlencoded;

use super::{
    Function,
    arguments::{Arguments, Outcome, Stop, check_length, fail, string},
    pure,
};
use crate::model::Value;

const PART: &str = "url STRING -> STRING";

#[rustfmt::skip]
pub(super) const FUNCTIONS: &[Function] = &[
    pure("URL_DECODE_PARAM", "text STRING -> STRING", "Decodes a form-encoded parameter.",
        |a| decode(a, Some(&a.text(0)?.replace('+', " ")))),
    pure("URL_ENCODE_PARAM", "text STRING -> STRING", "Form-encodes a parameter.", encode),
    pure("URL_EXTRACT_FRAGMENT", PART, "The fragment of a URL.", |a| decode(a, Url::of(a)?.fragment)),
    pure("URL_EXTRACT_HOST", PART, "The host of a URL.", |a| Ok(Url::of(a)?.address()?.0.into())),
    pure("URL_EXTRACT_PARAMETER", "url STRING, name STRING -> STRING",
        "The first value of a query parameter.", parameter),
    pure("URL_EXTRACT_PATH", PART, "The path of a URL.", |a| decode(a, Url::of(a)?.path)),
    pure("URL_EXTRACT_PORT", "url STRING -> INTEGER", "The port that a URL states.",
        |a| Url::of(a)?.address()?.1.map(Value::Integer).ok_or(Stop::Null)),
    pure("URL_EXTRACT_PROTOCOL", PART, "The scheme of a URL.", |a| decode(a, Url::of(a)?.scheme)),
    pure("URL_EXTRACT_QUERY", PART, "The query of a URL.", |a| decode(a, Url::of(a)?.query)),
];

#[derive(Default)]
struct Url<'a> {
    scheme: Option<&'a str>,
    authority: Option<&'a str>,
    path: Option<&'a str>,
    query: Option<&'a str>,
    fragment: Option<&'a str>,
}

/// The text before the first `separator`, and the text after it.
fn split(text: &str, separator: char) -> (&str, Option<&str>) {
    text.split_once(separator).map_or((text, None), |(before, after)| (before, Some(after)))
}

impl<'a> Url<'a> {
    fn of(a: &Arguments<'a>) -> Outcome<Self> {
        let text = a.text(0)?;
        if text.contains(|it: char| {
            it.is_whitespace() || it.is_control() || "\"<>\\^`{|}".contains(it)
        }) {
            return fail("the URL has a character that must be percent-encoded");
        }
        let (rest, fragment) = split(text, '#');
        let scheme = rest.split_once(':').filter(|(scheme, _)| !scheme.contains(['/', '?']));
        let (scheme, rest) = scheme.map_or((None, rest), |(scheme, rest)| (Some(scheme), rest));
        if let Some(scheme) = scheme {
            let is_allowed = |it: char| it.is_ascii_alphanumeric() || "+-.".contains(it);
            if !scheme.starts_with(char::is_alphabetic) || !scheme.chars().all(is_allowed) {
                return fail("the URL has an invalid scheme");
            }
            // An opaque URL, such as `mailto:a@b`, has no further parts.
            if !rest.starts_with('/') {
                return Ok(Self { scheme: Some(scheme), fragment, ..Self::default() });
            }
        }
        let (rest, query) = split(rest, '?');
        let (authority, path) = rest.strip_prefix("//").map_or((None, rest), |rest| {
            let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            (Some(authority), path)
        });
        Ok(Self { scheme, authority, path: Some(path), query, fragment })
    }

    /// The host and the port.
    fn address(&self) -> Outcome<(&'a str, Option<i32>)> {
        let address = self.authority.and_then(|it| it.rsplit('@').next()).ok_or(Stop::Null)?;
        let parts = address.rsplit_once(':').filter(|_| !address.ends_with(']'));
        let (host, port) = parts.unwrap_or((address, ""));
        if host.is_empty() || !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(Stop::Null);
        }
        Ok((host, port.parse().ok()))
    }
}

fn decode(a: &Arguments<'_>, text: Option<&str>) -> Outcome {
    Ok(string(a.utf8(&unescape(text.ok_or(Stop::Null)?)?)?))
}

/// Decodes percent escapes.
fn unescape(text: &str) -> Outcome<Vec<u8>> {
    let mut input = text.bytes();
    let mut out = Vec::new();
    while let Some(byte) = input.next() {
        let mut digit = || char::from(input.next()?).to_digit(16);
        match (byte == b'%').then(|| digit().zip(digit())) {
            None => out.push(byte),
            Some(Some((high, low))) => out.push((high * 16 + low) as u8),
            Some(None) => return fail("a % is not followed by two hexadecimal digits"),
        }
    }
    Ok(out)
}

fn encode(a: &mut Arguments<'_>) -> Outcome {
    let encoded: String = form_urlencoded::byte_serialize(a.bytes(0)?).collect();
    check_length(encoded.len())?;
    Ok(string(encoded))
}

fn parameter(a: &mut Arguments<'_>) -> Outcome {
    let (query, name) = (Url::of(a)?.query.ok_or(Stop::Null)?, a.bytes(1)?);
    for (key, value) in query.split('&').map(|pair| split(pair, '=')) {
        if unescape(key)? == name {
            return decode(a, value.or(Some("")));
        }
    }
    Ok(Value::Null)
}
