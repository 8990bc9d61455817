//! The settings of cluster links. They come from the node's file only, so that no client can read
//! the keys or allow a file.

use crate::config::{InvalidReason, NodeConfig, Value, definition::definitions};

definitions! {
    DEFINITIONS:
    "ottla.link.secret.key" as SECRET_KEY: Password = None, LinkKeys, Medium, ReadOnly,
        "Random text, equal on all nodes, that encrypts the credentials of cluster links; if unset, \
         the key is derived from ottla.cluster.secret; list the old and the new one during a \
         rotation";
    "ottla.link.allowed.files" as ALLOWED_FILES: List = Some(""), Any, Low, ReadOnly,
        "Exact paths of the files on this node that the client properties of a cluster link may name";
}

pub(in crate::config) const KEY_MIN_BYTES: usize = 32;
/// Each key adds a copy of every link's credentials to the metadata.
pub(in crate::config) const KEYS_MAX: usize = 2;

fn split_keys(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', '\n']).map(str::trim).filter(|key| !key.is_empty())
}

/// Checks a value of `ottla.link.secret.key`.
pub(in crate::config) fn check_keys(text: &str) -> Result<(), InvalidReason> {
    let is_valid = (1..=KEYS_MAX).contains(&split_keys(text).count())
        && split_keys(text).all(|key| key.len() >= KEY_MIN_BYTES);
    is_valid.then_some(()).ok_or(InvalidReason::NotLinkKeys)
}

impl NodeConfig {
    /// The keys in `ottla.link.secret.key`. Never log them.
    pub fn link_secret_keys(&self) -> impl Iterator<Item = &str> {
        self.settings.get(SECRET_KEY).into_iter().flat_map(|text| split_keys(text))
    }

    /// `ottla.link.allowed.files`.
    #[must_use]
    pub fn link_allowed_files(&self) -> Vec<String> {
        let value = self.layers(&(), &()).find(ALLOWED_FILES).value;
        value.iter().flat_map(Value::as_list).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LoadError;

    fn load(key: &str, value: &str) -> Result<NodeConfig, LoadError> {
        let settings = [("node.id", "1"), (key, value)];
        NodeConfig::from_settings(settings.map(|(key, value)| (key.into(), value.into())).into())
    }

    #[test]
    fn keys_are_separated_by_a_comma_or_a_line_break() {
        let (old, new) = ("o".repeat(32), "n".repeat(44));
        for separator in [",", " , ", "\n", "\r\n"] {
            let config = load(SECRET_KEY, &format!("{old}{separator}{new}\n")).unwrap();
            assert_eq!(config.link_secret_keys().collect::<Vec<_>>(), [&old, &new]);
            assert!(!format!("{config:?}").contains(&old));
        }
    }

    #[test]
    fn short_and_surplus_keys_are_rejected_without_being_shown() {
        let good = "hunter2-".repeat(4);
        for value in [good[1..].to_owned(), format!("{good},hunter2"), [&*good; 3].join(",")] {
            let error = load(SECRET_KEY, &value).unwrap_err().to_string();
            assert!(error.contains("at least 32") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn no_file_is_allowed_by_default() {
        assert!(load("broker.rack", "a").unwrap().link_allowed_files().is_empty());
        assert_eq!(load(ALLOWED_FILES, "/a, /b").unwrap().link_allowed_files(), ["/a", "/b"]);
    }
}
