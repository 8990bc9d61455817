//! A JSON tree that keeps the order of members and the digits of numbers, on which fields and
//! decimals depend.

use std::borrow::Cow;

use indexmap::IndexMap;
use ottla_schema::json::{self, Document, Parsed, SyntaxError, Tree};

use super::write_string;
use crate::{
    api::{Error, Loss, Losses, MAX_DEPTH, Result},
    converter::{Tracker, limits::MAX_VALUES},
};

/// One level of a Connect schema takes up to four levels of JSON.
pub(crate) const MAX_NESTING: usize = 4 * MAX_DEPTH + 5;

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Json<'a> {
    Null,
    Boolean(bool),
    /// As written.
    Number(Cow<'a, str>),
    String(Cow<'a, str>),
    Array(Vec<Self>),
    /// The names are distinct.
    Object(Vec<(Cow<'a, str>, Self)>),
}

impl<'a> Json<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self> {
        Self::parse_payload(bytes, &Tracker::default())
    }

    /// Like [`parse`](Self::parse), and reports a repeated name, and an escape that becomes U+FFFD.
    pub(crate) fn parse_payload(bytes: &'a [u8], tracker: &Tracker) -> Result<Self> {
        let text = str::from_utf8(bytes).map_err(|error| {
            Error::data(format!("invalid JSON at byte {}: it is not UTF-8", error.valid_up_to()))
        })?;
        if tracker.is_exact() && has_half_surrogate(text) {
            tracker.lose(Loss::ReplacedText, "a JSON string has half of a surrogate pair")?;
        }
        let Document { root, repeated_name } =
            json::parse(text.strip_prefix('\u{feff}').unwrap_or(text), MAX_NESTING).map_err(
                |SyntaxError { offset, problem }| {
                    Error::data(format!("invalid JSON at byte {offset}: {problem}"))
                },
            )?;
        let has_repeated_name = repeated_name.is_some();
        tracker.losses.set(Losses { has_repeated_name, ..Losses::default() });
        if has_repeated_name {
            tracker.lose(Loss::DroppedField, "a JSON object has two members with the same name")?;
        }
        Ok(root)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Self> {
        self.members().iter().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    /// The string in the member `name`.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.get(name)?.as_str()
    }

    /// The number in the member `name`.
    pub(crate) fn number<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        match self.get(name)? {
            Self::Number(digits) => digits.parse().ok(),
            _ => None,
        }
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    /// Empty unless this is an object.
    pub(crate) fn members(&self) -> &[(Cow<'a, str>, Self)] {
        match self {
            Self::Object(members) => members,
            _ => &[],
        }
    }

    /// Empty unless this is an array.
    pub(crate) fn items(&self) -> &[Self] {
        match self {
            Self::Array(items) => items,
            _ => &[],
        }
    }

    /// The members of the object in the member `name` whose values are strings.
    pub(crate) fn strings(&self, name: &str) -> impl Iterator<Item = (String, String)> {
        let members = self.get(name).map_or(&[][..], Self::members).iter();
        members.filter_map(|(key, value)| Some((key.to_string(), value.as_str()?.to_owned())))
    }

    pub(crate) const fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean(_) => "boolean",
            Self::Number(_) => "number",
            Self::String(_) => "string",
            Self::Array(_) => "array",
            Self::Object(_) => "object",
        }
    }

    pub(crate) fn into_owned(self) -> Json<'static> {
        let own = |text: Cow<'_, str>| Cow::Owned(text.into_owned());
        match self {
            Self::Null => Json::Null,
            Self::Boolean(flag) => Json::Boolean(flag),
            Self::Number(digits) => Json::Number(own(digits)),
            Self::String(text) => Json::String(own(text)),
            Self::Array(items) => Json::Array(items.into_iter().map(Self::into_owned).collect()),
            Self::Object(members) => Json::Object(
                members.into_iter().map(|(name, value)| (own(name), value.into_owned())).collect(),
            ),
        }
    }

    /// The text without white space.
    pub(crate) fn to_text(&self) -> String {
        let mut out = Vec::new();
        self.write(&mut out);
        String::from_utf8_lossy(&out).into_owned()
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.extend_from_slice(b"null"),
            Self::Boolean(flag) => out.extend_from_slice(if *flag { b"true" } else { b"false" }),
            Self::Number(digits) => out.extend_from_slice(digits.as_bytes()),
            Self::String(text) => write_string(out, text),
            Self::Array(items) => {
                out.push(b'[');
                for (index, item) in items.iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    item.write(out);
                }
                out.push(b']');
            }
            Self::Object(members) => {
                out.push(b'{');
                for (index, (name, value)) in members.iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    write_string(out, name);
                    out.push(b':');
                    value.write(out);
                }
                out.push(b'}');
            }
        }
    }
}

fn has_half_surrogate(mut json: &str) -> bool {
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    while let Some(start) = json.find('\\') {
        let escape = &json[start..];
        let length = match unit(escape) {
            Some(0xd800..0xdc00) if matches!(unit(&escape[6..]), Some(0xdc00..0xe000)) => 12,
            Some(0xd800..0xe000) => return true,
            _ => 2,
        };
        json = escape.get(length..).unwrap_or_default();
    }
    false
}

impl<'a> Tree<'a> for Json<'a> {
    const IS_SCHEMA: bool = false;
    const MAX_VALUES: usize = MAX_VALUES;

    #[inline]
    fn new(_offset: usize, value: Parsed<'a, Self>) -> Self {
        match value {
            Parsed::Null => Self::Null,
            Parsed::Boolean(flag) => Self::Boolean(flag),
            Parsed::Number(digits) => Self::Number(digits.into()),
            Parsed::String(text) => Self::String(text),
            Parsed::Array(items) => Self::Array(items),
            Parsed::Object(members) => Self::Object(members),
        }
    }
}

impl From<&str> for Json<'static> {
    fn from(text: &str) -> Self {
        Self::String(text.to_owned().into())
    }
}

impl From<bool> for Json<'static> {
    fn from(flag: bool) -> Self {
        Self::Boolean(flag)
    }
}

impl From<i64> for Json<'static> {
    fn from(number: i64) -> Self {
        Self::Number(number.to_string().into())
    }
}

impl From<Vec<Self>> for Json<'static> {
    fn from(items: Vec<Self>) -> Self {
        Self::Array(items)
    }
}

impl From<&IndexMap<String, String>> for Json<'static> {
    fn from(strings: &IndexMap<String, String>) -> Self {
        let add = |object: Object, (name, text): (&String, &String)| object.with(name, &**text);
        strings.iter().fold(Object::default(), add).into()
    }
}

impl From<Object> for Json<'static> {
    fn from(object: Object) -> Self {
        Self::Object(object.0)
    }
}

/// Builds a JSON object.
#[derive(Default)]
pub(crate) struct Object(Vec<(Cow<'static, str>, Json<'static>)>);

impl Object {
    /// An object whose first member is `type`.
    pub(crate) fn of_type(name: &str) -> Self {
        Self::default().with("type", name)
    }

    pub(crate) fn with(mut self, name: &str, value: impl Into<Json<'static>>) -> Self {
        self.0.push((name.to_owned().into(), value.into()));
        self
    }

    pub(crate) fn with_some(self, name: &str, value: Option<impl Into<Json<'static>>>) -> Self {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }
}
