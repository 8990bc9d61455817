//! Removes secrets from the text of a bundle.
//!
//! Nodes neither log nor describe their sensitive configs. This is a second defence, and covers
//! credentials in URLs and whatever else has written to a log file.

use std::cmp::Reverse;

use ottla_core::{
    config::{Definition, Scope, definition, nearest, properties},
    security::jaas::JaasEntry,
};
use regex::Regex;
use serde_json::Value;

use super::continuation::Continuation;

const HIDDEN: &str = "[hidden]";
const QUOTES: [char; 2] = ['"', '\''];
/// Hiding a shorter text everywhere would garble the bundle, and the context would reveal it.
const SECRET_MIN_BYTES: usize = 6;
/// Bounds the work for a line, if one secret's lines have the keys of others.
const NESTED_VALUES_MAX: usize = 8;

/// A secret's key with an equals sign, or quoted and with a colon, and then its value.
const ASSIGNMENT: &str = r#"(?i)((?:passwords?|passphrase|secret|token|jaas.config|scram.users|user\.info|(?:secret|access|account|encryption|keystore|private|api)[._-]?key)(?:\\?["']?\s*=|\\?["']\s*:)).*"#;

/// A word that a line must contain in lower case, and a pattern. All but its first group is hidden.
/// The words keep the patterns off most lines.
const RULES: [(&[&str], &str); 11] = [
    (&["://"], r#"(://)[^\s"]*@"#),
    (&["://"], r#"(://[^\s"?]*\?)[^\s"]+"#),
    (&["pass", "secret", "token", "key", "jaas", "scram", "user.info"], ASSIGNMENT),
    // A variable in YAML. `KEY_AND_COLON` covers the keys that can also start an error message.
    (
        &["_password", "_secret", "_token", "_key", "_users"],
        r"(_(?:PASSWORDS?|SECRET|TOKEN|KEY|SCRAM_USERS):\s).*",
    ),
    (&["--"], r"(--[a-z-]*(?:password|secret|token)\s|--user\s+[^\s:]+:).*"),
    // A continuation line of a JAAS entry.
    (&["user_"], r#"((?:^|\s)user_[^\s=]+\s*=\s*)\\?".*"#),
    // A URL without its scheme.
    (&["@"], r#"(:)[^\s"@,]+@[A-Za-z0-9.-]+:[0-9]+"#),
    (&["loginmodule"], r"(LoginModule\s).*=.*"),
    (&["authorization"], r"(?i)(authorization\W+(?:basic|bearer)\s).*"),
    (&["eyj"], r"()eyJ[A-Za-z0-9_-]{8,}\.[A-Za-z0-9_.-]+"),
    // The registry logs the key of a record that it cannot read.
    (&["b\"", "b\\\""], r#"(key=|"key":")b\\?".*"#),
];

/// A dotted key of a secret and a blank, which is a separator in a properties file.
const KEY_AND_BLANK: &str = r"\.(?:passwords?|passphrase|secret|token|jaas\.config|scram\.users|user\.info|(?:secret|access|account|encryption|keystore|private|api|master)\.key)(?:\s|\\t)+";
/// The end of a secret's key and a colon. A host's name and port have no blank between them.
const KEY_AND_COLON: &str = r"(?:passw(?:or)?ds?|passphrase|[._]secret|[._]token|jaas.config|scram.users|user[._]info|[._]keys?)\s*:(?:\s|\\t)*|(?:secret|token|(?:-|secret|access|account|private|api)key)\s*:(?:\s|\\t)+";
/// After such a key, these words continue a message about it.
const MESSAGE_WORDS: [&str; 14] = [
    "and", "cannot", "does", "for", "has", "in", "is", "must", "needs", "of", "on", "or", "to",
    "with",
];

pub(super) struct Redactor {
    rules: [(&'static [&'static str], Regex); RULES.len()],
    key_and_separator: Regex,
    /// All that can precede a secret, also if that starts on the next line.
    before_value: Regex,
    colour: Regex,
    /// A line of a log at DEBUG or TRACE, or an audit event, as text or JSON.
    excluded: Regex,
    /// The longest first, because one may contain another.
    secrets: Vec<String>,
}

impl Redactor {
    pub(super) fn new() -> Self {
        let compile = |pattern: &str| Regex::new(pattern).expect("the pattern is constant");
        Self {
            rules: RULES.map(|(words, pattern)| (words, compile(pattern))),
            key_and_separator: compile(&format!("(?i){KEY_AND_BLANK}|{KEY_AND_COLON}")),
            before_value: compile(&format!(
                r"(?i){}|{KEY_AND_BLANK}|{KEY_AND_COLON}|(?:secret|token|key)\s*:$",
                ASSIGNMENT.trim_end_matches(".*")
            )),
            colour: compile(r"\x1b\[[0-9;]*m"),
            excluded: compile(r#"(?:Z +|"level":")(?:DEBUG|TRACE)|ottla_broker::audit(?:: |")"#),
            secrets: Vec::new(),
        }
    }

    /// Remembers the value of a node's or a client's setting, if it is sensitive.
    pub(super) fn learn(&mut self, key: &str, value: &str) {
        let is_secret = |name: &str| {
            let name = name.to_ascii_lowercase();
            name.starts_with("user_")
                || ["password", "secret", "token", "user.info"]
                    .iter()
                    .any(|end| name.ends_with(end))
        };
        if !is_secret(key) && !definition(Scope::Broker, key).is_some_and(Definition::is_sensitive)
        {
            return;
        }
        let login = JaasEntry::parse(value);
        let parts: Vec<&str> = match &login {
            Ok(login) => login
                .options()
                .filter(|(name, _)| is_secret(name))
                .map(|(_, value)| value)
                .collect(),
            Err(_) => {
                let mut parts: Vec<&str> = value.split([',', ':', '\n']).collect();
                // The passwords in a list of NAME=PASSWORD, and in a malformed JAAS entry.
                parts.extend(value.split(',').filter_map(|user| Some(user.split_once('=')?.1)));
                if value.contains("LoginModule") {
                    parts.extend(value.split('"').skip(1).step_by(2));
                }
                parts.into_iter().chain([value]).map(str::trim).collect()
            }
        };
        let long = parts.into_iter().filter(|part| part.len() >= SECRET_MIN_BYTES);
        self.secrets.extend(long.map(str::to_owned));
        self.secrets.sort_by_key(|secret| Reverse(secret.len()));
    }

    /// Remembers the secrets in a TOML or properties file, which may be invalid. Each line is also
    /// parsed alone, because of syntax errors and repeated keys.
    pub(super) fn learn_file(&mut self, text: &str) {
        let mut values = Vec::new();
        for line in text.lines() {
            let part = line.trim_matches([' ', '\t', '\\', ',', '"', '\'']);
            if self.continues_secret(&mut values, line) && part.len() >= SECRET_MIN_BYTES {
                self.secrets.push(part.to_owned());
            }
        }
        self.secrets.sort_by_key(|secret| Reverse(secret.len()));
        for part in text.lines().chain([text]) {
            if let Ok(table) = part.parse::<toml::Table>() {
                self.learn_toml("", &toml::Value::Table(table));
            } else if let Ok(entries) = properties::parse(part.as_bytes()) {
                for (key, value) in entries.iter() {
                    let quoted = value.strip_prefix(QUOTES).and_then(|it| it.split(QUOTES).next());
                    self.learn_unchecked(&key.replace(QUOTES, ""), quoted.unwrap_or(value));
                }
            }
        }
    }

    fn learn_toml(&mut self, key: &str, value: &toml::Value) {
        match value {
            toml::Value::String(text) => self.learn_unchecked(key, text),
            toml::Value::Integer(number) => self.learn_unchecked(key, &number.to_string()),
            toml::Value::Array(items) => items.iter().for_each(|item| self.learn_toml(key, item)),
            toml::Value::Table(table) => {
                for (name, item) in table {
                    self.learn_toml(format!("{key}.{name}").trim_start_matches('.'), item);
                }
            }
            _ => {}
        }
    }

    /// The key may be misspelt, and the value may only refer to a config provider.
    fn learn_unchecked(&mut self, key: &str, value: &str) {
        if value.len() < SECRET_MIN_BYTES || value.starts_with("${") {
            return;
        }
        self.learn(key, value);
        if definition(Scope::Broker, key).is_none()
            && let Some(intended) = nearest(Scope::Broker, key)
        {
            self.learn(intended, value);
        }
    }

    /// Redacts text of any origin.
    pub(super) fn text(&self, text: &str) -> String {
        let mut values = Vec::new();
        self.lines(text, |line| self.continues_secret(&mut values, line))
    }

    /// Redacts a report of Ottla's own, which has each value on one line. The lines below a name
    /// such as `api_keys:` describe a topic.
    pub(super) fn report(&self, text: &str) -> String {
        self.lines(text, |_| false)
    }

    /// Whether `line` continues one of `values`. Adds the secrets that start in it.
    fn continues_secret(&self, values: &mut Vec<Continuation>, line: &str) -> bool {
        let mut is_secret = false;
        values.retain_mut(|value| {
            let is_part = value.covers(line);
            is_secret |= is_part == Some(true);
            is_part.is_some()
        });
        for key in self.before_value.find_iter(line) {
            let value = line[key.end()..].trim_start_matches(['=', ':']).trim();
            let word = value.split_whitespace().next().unwrap_or_default();
            if values.len() < NESTED_VALUES_MAX
                && !MESSAGE_WORDS.contains(&word)
                && !ends_in_module_path(&line[..key.start()])
            {
                values.push(Continuation::new(line, key.start(), value));
            }
        }
        is_secret
    }

    fn lines(&self, text: &str, mut is_secret: impl FnMut(&str) -> bool) -> String {
        let (mut lines, mut is_in_key) = (Vec::new(), false);
        for line in text.split('\n') {
            // Without an end marker, the key ends at the first line that does not end in Base64.
            let has_marker = line.contains("PRIVATE KEY-----");
            is_in_key = has_marker || (is_in_key && continues_key(line));
            let is_hidden = is_secret(line) || is_in_key;
            lines.push(if is_hidden { HIDDEN.to_owned() } else { self.line(line) });
            is_in_key &= !line.contains("-----END");
        }
        lines.join("\n")
    }

    /// Redacts each string, so the document stays valid.
    pub(super) fn json(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.text(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.json(item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| self.json(field)),
            _ => {}
        }
    }

    /// Removes colours, and the lines that a node does not keep for a bundle either. Returns their number.
    pub(super) fn filter_log(&self, text: &str) -> (String, usize) {
        let (mut kept, mut dropped) = (String::new(), 0);
        for line in text.split_inclusive('\n') {
            let line =
                if line.contains('\x1b') { self.colour.replace_all(line, "") } else { line.into() };
            if ["DEBUG", "TRACE", "::audit"].iter().any(|word| line.contains(word))
                && self.excluded.is_match(&line)
            {
                dropped += 1;
            } else {
                kept.push_str(&line);
            }
        }
        (kept, dropped)
    }

    fn line(&self, line: &str) -> String {
        let (lower, mut line) = (line.to_ascii_lowercase(), line.to_owned());
        for (words, pattern) in &self.rules {
            if words.iter().any(|word| lower.contains(word)) {
                line = pattern.replace_all(&line, "${1}[hidden]").into_owned();
            }
        }
        line = self.secrets.iter().fold(line, |line, secret| line.replace(secret, HIDDEN));
        let value_start = self
            .key_and_separator
            .find_iter(&line)
            .filter(|key| !ends_in_module_path(&line[..key.start()]))
            .map(|key| key.end())
            .find(|end| {
                let next = line[*end..].split_whitespace().next();
                next.is_some_and(|word| !word.starts_with("=[") && !MESSAGE_WORDS.contains(&word))
            });
        if let Some(start) = value_start {
            line.replace_range(start.., HIDDEN);
        }
        line
    }
}

/// A logger's name, such as `ottla_access::auth::token`, is also followed by a colon.
fn ends_in_module_path(text: &str) -> bool {
    text.trim_end_matches(|it: char| it.is_ascii_lowercase() || it == '_').ends_with("::")
}

/// A log can put a prefix before each line of a PEM block, and an encrypted key has headers.
fn continues_key(line: &str) -> bool {
    let last =
        line.trim_end_matches(['\\', ' ', '\r']).rsplit([' ', '\t']).next().unwrap_or_default();
    let is_base64 = last.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte));
    is_base64 || line.contains("Proc-Type:") || line.contains("DEK-Info:")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_and_other_text_is_kept() {
        let mut redactor = Redactor::new();
        redactor.learn("ssl.key.password", "planted-1");
        redactor
            .learn("sasl.jaas.config", r#"a.B required username="operator" password="planted-2";"#);
        redactor.learn("ottla.bootstrap.scram.users", "a=planted-3,b=planted=4");
        redactor.learn("sasl.jaas.config", r#"PlainLoginModule x="y" user_a="planted-5""#);
        for text in [
            "read planted-3, planted=4 and planted-5",
            "KAFKA_CLIENT_PASSWORDS=planted",
            "OTTLA_REMOTE_ACCESS_KEY: planted",
            "'database.password' = 'planted'",
            "tool --password planted",
            "ssl.keystore.password planted",
            "host start[1]: ssl.key.password \t a planted",
            "ssl.key.password is unset, ottla.cluster.secret : planted",
            "ssl.key.password: planted",
            "ssl.key.password:planted",
            "  password: a planted",
            "INFO a::token: Config { client_secret: planted }",
            "secretAccessKey: 'planted'",
            "x-api-key: planted",
            "token : planted",
            "ottla.bootstrap.scram.users: a=planted",
            "curl --user admin:planted",
            r#"  user_bob="planted";"#,
            "admin:planted@worker:8083",
            "read planted-1 and planted-2",
            "url=https://user:planted@store/bucket",
            "url=https://store/bucket?sig=planted",
            "KAFKA_SSL_KEY_PASSWORD=a planted",
            "AWS_SECRET_ACCESS_KEY=planted",
            r#""ottla.cluster.secret" = "planted""#,
            r#"{"client_secret": "planted"}"#,
            r#"PlainLoginModule required user_a="planted";"#,
            "Authorization: Bearer planted",
            "got eyJhbGciOiJub25lIn0.planted.",
            r#"skipped a record key=b"planted""#,
            r#"{"key":"b\"planted\""}"#,
            "-----BEGIN EC PRIVATE KEY-----\nhost ottla[1]: planted\n-----END EC PRIVATE KEY-----",
        ] {
            let redacted = redactor.text(&format!("{text}\nnext"));
            assert!(!redacted.contains("planted") && redacted.ends_with("\nnext"), "{redacted}");
        }
        let plain = "operator key=\"a\" PLAINTEXT://a:1\nottla.cluster.secret: must be set\n";
        assert_eq!(redactor.text(plain), plain);
        let names = "1@a:9093,2@b:9093 User:alice@EXAMPLE.COM --password-file a";
        assert_eq!(redactor.text(names), names);
        let logger = "INFO a::cluster_secret: read from secret:9092";
        assert_eq!(redactor.text(logger), logger);
        let message = "ssl.key.password is wrong; the token expired";
        assert_eq!(redactor.text(message), message);
    }

    #[test]
    fn every_line_of_a_secret_is_hidden() {
        let redactor = Redactor::new();
        for text in [
            "password: |\n  planted\n\n  planted",
            "  ssl.keystore.key: >-\r\n    planted\r\n    planted\r",
            "token:\n  planted",
            "client_secret: planted\n\tplanted",
            "passwords:\n- planted\n- planted",
            "passwords:\n  token: planted\n  alice: planted",
            "KAFKA_SSL_KEY_PASSWORD: \"planted\\\"\nplanted\nplanted\"",
            "ssl.key.password: planted\\\nplanted\\\nplanted",
            "ssl.key.password=planted\\\nplanted",
            "ottla.cluster.secret = \"\"\"\nplanted\"\nplanted\"\"\"",
            "scram.users = [\n'a=planted',\n]",
            "\"password\":\n  \"planted\"",
        ] {
            for prefix in ["", "host start[1]: "] {
                let log = format!("\n{text}\nnext:\n  kept").replace('\n', &format!("\n{prefix}"));
                let (redacted, end) = (redactor.text(&log), format!("next:\n{prefix}  kept"));
                assert!(!redacted.contains("planted") && redacted.ends_with(&end), "{redacted}");
            }
        }
        let unclosed = format!("password: 'a{}", "\nkept".repeat(201));
        assert!(redactor.text(&unclosed).ends_with("[hidden]\nkept"));
        let export = "topics:\n  api_keys:\n    partitions: 1\n";
        assert_eq!(redactor.report(export), export);
    }

    #[test]
    fn the_secrets_of_an_invalid_file_are_learnt() {
        for file in [
            "ssl.keystore.pasword=planted",
            "ssl.key.password: |\n  planted",
            "ssl.key.password: first\\\n  planted",
            "ssl.key.password planted\nssl.key.password=another",
            "[ottla.bootstrap]\nscram.users = ['a=planted']",
            "'ssl.key.password' = 'planted",
            "ottla.cluster.secret = 'planted' # short\n[broken",
        ] {
            let mut redactor = Redactor::new();
            redactor.learn_file(&format!("broker.rack = 'visible'\n{file}"));
            assert_eq!(redactor.text("visible planted"), "visible [hidden]", "{file}");
        }
    }

    #[test]
    fn a_log_loses_its_colours_audit_events_and_debug_lines() {
        let log = "00Z \x1b[34mDEBUG\x1b[0m a\n{\"level\":\"TRACE\"}\n00Z  INFO ottla_broker::audit: a\n\
                   00Z \x1b[32m INFO\x1b[0m set to DEBUG\n";
        assert_eq!(Redactor::new().filter_log(log), ("00Z  INFO set to DEBUG\n".to_owned(), 3));
    }
}
