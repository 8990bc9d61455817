//! Kafka settings as flat text, for code that brokers and clients share.

use std::{collections::BTreeMap, fmt, str::FromStr};

use super::Secret;

/// Keys and values, without defaults. `Debug` shows only the keys, because values can be secrets.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Properties(BTreeMap<String, String>);

/// A value of the wrong type. The value is left out, because it may be a misplaced secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the value of {key} is invalid: {cause}")]
pub struct PropertyError {
    key: String,
    cause: String,
}

impl Properties {
    /// The trimmed value. An empty one counts as unset.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.raw(key).map(str::trim).filter(|value| !value.is_empty())
    }

    /// The value as it was written, even if it is empty.
    #[must_use]
    pub fn raw(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// The value as it was written, unless it is empty.
    #[must_use]
    pub fn secret(&self, key: &str) -> Option<Secret> {
        self.raw(key).filter(|value| !value.is_empty()).map(Secret::new)
    }

    /// The items of a comma-separated value.
    #[must_use]
    pub fn list(&self, key: &str) -> Vec<&str> {
        let items = self.get(key).unwrap_or_default().split(',');
        items.map(str::trim).filter(|item| !item.is_empty()).collect()
    }

    /// Parses the value, if it is set.
    ///
    /// # Errors
    /// If the value is not a `T`.
    pub fn parse<T: FromStr<Err: fmt::Display>>(
        &self,
        key: &str,
    ) -> Result<Option<T>, PropertyError> {
        let invalid = |cause: T::Err| PropertyError { key: key.into(), cause: cause.to_string() };
        self.get(key).map(|value| value.parse().map_err(invalid)).transpose()
    }

    /// Sets or replaces a value.
    pub fn insert(&mut self, key: impl Into<String>, value: impl Into<String>) {
        self.0.insert(key.into(), value.into());
    }

    /// The keys and values, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }
}

impl<K: Into<String>, V: Into<String>> FromIterator<(K, V)> for Properties {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        Self(pairs.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
    }
}

impl fmt::Debug for Properties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}
