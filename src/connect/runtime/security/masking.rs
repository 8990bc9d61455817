//! Finds the secrets in a config, masks them, and removes them from messages.

use std::{cmp::Reverse, collections::BTreeMap, ops::Range, sync::LazyLock};

use ottla_connect_api::{KeyType, RawConfig};
use regex::Regex;

use super::Providers;
use crate::task::NamedKey;

/// What responses show in place of a secret.
pub(crate) const MASK: &str = "[hidden]";

/// An undefined key or a URL parameter is a secret if its name, without separators, has one of these.
const SECRET_WORDS: [&str; 16] = [
    "password",
    "passwd",
    "passphrase",
    "pwd",
    "secret",
    "token",
    "credential",
    "jaas",
    "apikey",
    "privatekey",
    "keystorekey",
    "accountkey",
    "accountjson",
    "userinfo",
    "authorization",
    "signature",
];
/// A key names or authenticates a destination if a word of its name starts with one of these.
const DESTINATION_WORDS: [&str; 15] = [
    "host",
    "port",
    "url",
    "uri",
    "endpoint",
    "server",
    "address",
    "region",
    "bucket",
    "proxy",
    "ssl",
    "tls",
    "https",
    "class",
    "converter",
];
const CONVERTERS: [&str; 3] = ["key.converter", "value.converter", "header.converter"];
/// A shorter secret is removed from a message only where it is a whole word.
const SHORT_BYTES: usize = 8;

/// The password in `://user:password@`. The second form has an unescaped `/`, `?` or `#`.
static USER_INFO: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"://[^/:\s?#\[]*:([^\s/?#]+|[^\s/?#@,]*[^\d\s/?#@,][^\s/?#@,]*[/?#][^\s@]*)@";
    Regex::new(pattern).expect("the pattern is valid")
});
static PARAMETER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"[?&;]([\w.-]+)=([^&;]+)").expect("the pattern is valid"));
/// In a query, a value may contain `;`.
static QUERY_PARAMETER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"[?&]([\w.-]+)=([^&]+)").expect("the pattern is valid"));

/// Knows which keys of one connector are secrets.
pub(super) struct Masker<'a> {
    providers: &'a Providers,
    is_password: BTreeMap<&'a str, bool>,
}

impl<'a> Masker<'a> {
    /// `keys` are the keys that the connector and its plugins define.
    pub(super) fn new(providers: &'a Providers, keys: &'a [NamedKey]) -> Self {
        let kinds = keys.iter().map(|it| (it.name.as_str(), it.key.kind == KeyType::Password));
        Self { providers, is_password: kinds.collect() }
    }

    /// The positions of the literal secrets in a value, in order. References are not secrets.
    pub(super) fn secrets(&self, key: &str, value: &str) -> Vec<Range<usize>> {
        // References contain the characters that separate the parts of a URL.
        let mut blanked = value.to_owned();
        for range in self.providers.references(value) {
            blanked.replace_range(range.clone(), &"\0".repeat(range.len()));
        }
        let mut found = Vec::new();
        if self.is_password.get(key).copied().unwrap_or_else(|| looks_secret(key))
            && !has_table_name(key)
        {
            found.push(0..value.len());
        } else if blanked.contains("://") || blanked.trim_start().starts_with("jdbc:") {
            let passwords = USER_INFO.captures_iter(&blanked).filter_map(|it| it.get(1));
            let parameters = (PARAMETER.captures_iter(&blanked))
                .chain(QUERY_PARAMETER.captures_iter(&blanked))
                .filter(|it| looks_secret(&it[1]) || ["key", "sig"].contains(&&it[1]))
                .filter_map(|it| it.get(2));
            let mut all: Vec<_> = passwords.chain(parameters).map(|it| it.range()).collect();
            all.sort_by_key(|range| range.start);
            found = merged(all);
        }
        found.retain(|range| blanked[range.clone()].trim().contains(|it| it != '\0'));
        found
    }

    /// The value as responses show it, or `None` if it has no secret.
    pub(super) fn mask(&self, key: &str, value: &str) -> Option<String> {
        let secrets = self.secrets(key, value);
        (!secrets.is_empty()).then(|| replace(value, &secrets))
    }

    /// Whether the value has the mask in place of a secret.
    pub(super) fn is_masked(&self, key: &str, value: &str) -> bool {
        let is_mask = |secret: &str| secret.split(';').any(|part| part.trim() == MASK);
        // Release 0.5.0 has stored such a key as a secret if its table's name looked like one.
        has_table_name(key) && value == MASK
            || self.secrets(key, value).into_iter().any(|range| is_mask(&value[range]))
    }
}

/// Whether a user's table, such as `api_tokens` or `address`, is part of the key. No such key has a
/// secret or a destination.
fn has_table_name(key: &str) -> bool {
    ["ottla.resync.", "iceberg.table."].iter().any(|prefix| key.starts_with(prefix))
}

fn looks_secret(name: &str) -> bool {
    let joined = name.to_ascii_lowercase().replace(['.', '_', '-'], "");
    SECRET_WORDS.iter().any(|word| joined.contains(word))
}

/// Merges ranges that overlap. They are sorted by their start.
fn merged(ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
    let mut merged: Vec<Range<usize>> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    merged
}

fn replace(text: &str, ranges: &[Range<usize>]) -> String {
    let (mut replaced, mut from) = (String::new(), 0);
    for range in ranges {
        replaced.extend([&text[from..range.start], MASK]);
        from = range.end;
    }
    replaced + &text[from..]
}

/// A key that decides where the secret of `key` is sent, and that differs between two configs.
pub(super) fn changed_destination<'a>(
    key: &str,
    old: &'a RawConfig,
    new: &'a RawConfig,
) -> Option<&'a String> {
    let section = |name: &str| CONVERTERS.into_iter().find(|prefix| name.starts_with(prefix));
    let is_destination = |name: &str| {
        let prefix = section(name).filter(|prefix| *prefix != name).unwrap_or_default();
        let name = name[prefix.len()..].to_ascii_lowercase();
        let is_other = name.ends_with("password")
            || has_table_name(&name)
            || ["transforms.", "predicates.", "topic."].iter().any(|it| name.starts_with(it));
        let mut words = name.split(['.', '_', '-']);
        !is_other && words.any(|word| DESTINATION_WORDS.iter().any(|it| word.starts_with(it)))
    };
    (old.keys().chain(new.keys())).find(|name| {
        old.get(*name) != new.get(*name) && section(name) == section(key) && is_destination(name)
    })
}

/// Removes known secrets from messages.
#[derive(Clone, Default)]
pub(crate) struct Redactor(Vec<String>);

impl Redactor {
    /// Also covers the forms in which a plugin may quote a value: trimmed, in lower case, escaped,
    /// or one item of a list.
    pub(super) fn new(secrets: impl IntoIterator<Item = String>) -> Self {
        const ITEMS_MAX: usize = 32;
        let mut forms = Vec::new();
        for secret in secrets {
            let items = secret.split([',', '\n']).take(ITEMS_MAX);
            forms.extend(items.chain([secret.as_str()]).map(|item| item.trim().to_owned()));
            forms.extend([secret.trim().to_lowercase(), secret.escape_debug().to_string()]);
        }
        forms.retain(|form| !form.is_empty() && form != MASK);
        forms.sort_by(|a, b| (Reverse(a.len()), a).cmp(&(Reverse(b.len()), b)));
        forms.dedup();
        Self(forms)
    }

    pub(crate) fn apply(&self, message: &str) -> String {
        let is_word = |range: &Range<usize>| {
            !message[..range.start].ends_with(char::is_alphanumeric)
                && !message[range.end..].starts_with(char::is_alphanumeric)
        };
        let mut found: Vec<_> = (self.0.iter())
            .flat_map(|form| message.match_indices(form).map(|(at, it)| at..at + it.len()))
            .filter(|range| range.len() >= SHORT_BYTES || is_word(range))
            .collect();
        found.sort_by_key(|range| range.start);
        replace(message, &merged(found))
    }
}

#[cfg(test)]
mod tests {
    use ottla_connect_api::Key;
    use proptest::prelude::*;

    use super::*;
    use crate::security::tests::config;

    fn mask(key: &str, value: &str) -> String {
        let keys = [("pin", KeyType::Password), ("credentials.source", KeyType::String)];
        let keys = keys.map(|(name, kind)| NamedKey {
            name: name.to_owned(),
            group: String::new(),
            key: Key::new(name, kind, ""),
        });
        Masker::new(&Providers::default(), &keys).mask(key, value).unwrap_or_else(|| value.into())
    }

    #[test]
    fn password_keys_and_undefined_keys_with_secret_names_are_masked() {
        for key in [
            "pin",
            "db.PASSWORD",
            "x.api_key",
            "service-account-json",
            "producer.override.sasl.jaas.config",
        ] {
            assert_eq!(mask(key, "hunter2"), MASK, "{key}");
        }
        assert_eq!(mask("pin", "a${env:PIN}"), MASK);
        for (key, value) in [
            ("credentials.source", "URL"),
            ("key.converter", "a"),
            ("iceberg.table.n.api_tokens.ottla.topic", "m.s.api_tokens"),
            ("ottla.resync.public.passwords", "1"),
            ("pin", ""),
            ("pin", "${env:P}"),
        ] {
            assert_eq!(mask(key, value), value);
        }
    }

    #[test]
    fn only_the_secret_parts_of_a_url_are_masked() {
        for (url, expected) in [
            ("https://a:hunter2@h/x", "https://a:[hidden]@h/x"),
            ("https://a@b.c:p@ss@h:1/x", "https://a@b.c:[hidden]@h:1/x"),
            ("https://a:p/s#s@h/x", "https://a:[hidden]@h/x"),
            ("http://h:1,http://a:b@i:2", "http://h:1,http://a:[hidden]@i:2"),
            (
                "jdbc:postgresql://h/d?password=a b&ssl=1",
                "jdbc:postgresql://h/d?password=[hidden]&ssl=1",
            ),
            (
                "jdbc:postgresql:d?user=a&sslpassword=b",
                "jdbc:postgresql:d?user=a&sslpassword=[hidden]",
            ),
            ("jdbc:postgresql:d?password=a;b&ssl=1", "jdbc:postgresql:d?password=[hidden]&ssl=1"),
            ("x://h?user=a;password=b;ssl=1", "x://h?user=a;password=[hidden];ssl=1"),
            ("http://h:80/x?mail=a@b.c", ""),
            ("http://[::1]:80/a@b", ""),
            ("http://${env:U}:${file:/a:b}@h/?token=${env:T}", ""),
        ] {
            assert_eq!(mask("url", url), if expected.is_empty() { url } else { expected });
        }
    }

    #[test]
    fn a_destination_belongs_to_the_connector_or_to_one_converter() {
        let old = config(&[("database.hostname", "a"), ("value.converter.registry.url", "a")]);
        let changed = |secret, key: &str| {
            let mut new = old.clone();
            new.insert(key.to_owned(), "b".to_owned());
            changed_destination(secret, &old, &new).is_some()
        };
        for key in ["database.hostname", "database.port", "database.sslmode", "connector.class"] {
            assert!(changed("database.password", key), "{key}");
            assert!(!changed("value.converter.user.info", key), "{key}");
        }
        assert!(!changed("database.password", "ottla.resync.public.address"));
        for key in ["value.converter", "value.converter.registry.url"] {
            assert!(changed("value.converter.user.info", key) && !changed("password", key));
        }
        for key in ["tasks.max", "transforms.host.type", "ssl.key.password", "value.converter.x"] {
            assert!(!changed("password", key) && !changed("value.converter.user.info", key));
        }
    }

    #[test]
    fn messages_lose_every_form_of_a_secret() {
        let redactor = Redactor::new(["Hunter\"2000\n", "a", "t1, t2"].map(str::to_owned));
        let message = r#"Hunter"2000, hunter"2000, "Hunter\"2000\n", table t2 has a name"#;
        let expected = r#"[hidden], [hidden], "[hidden]", table [hidden] has [hidden] name"#;
        assert_eq!(redactor.apply(message), expected);
    }

    proptest! {
        #[test]
        fn masking_any_value_twice_changes_nothing_more(value in r"(://|\$\{env:|\?pwd=|[}:@/aé1&]){0,12}") {
            let once = mask("url", &value);
            prop_assert!(once == value || once.contains(MASK));
            prop_assert_eq!(mask("pin", &mask("pin", &value)), mask("pin", &value));
        }
    }
}
