//! Maps a client certificate to a principal with `ssl.principal.mapping.rules` (KIP-371).

use regex::Regex;
use x509_parser::{
    asn1_rs::{Tag, ToDer as _},
    prelude::{AttributeTypeAndValue, FromDer as _, X509Certificate},
};

use crate::security::Principal;

/// The attributes that RFC 2253 names. Java writes all others as numbers.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// Invalid rules, or a certificate that they do not cover.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum MappingError {
    #[error(
        "ssl.principal.mapping.rules: {0:?} is neither DEFAULT nor RULE:PATTERN/REPLACEMENT/[L|U]"
    )]
    Syntax(String),
    #[error("ssl.principal.mapping.rules has an unsupported pattern: {0}")]
    Pattern(#[from] regex::Error),
    #[error("the client's certificate is malformed")]
    Certificate,
    #[error("no rule in ssl.principal.mapping.rules gives a name for the subject {0:?}")]
    NoRule(String),
}

/// An ordered list of rules. The first one that matches the whole subject applies.
#[derive(Debug, Clone)]
pub struct PrincipalMapper(Vec<Rule>);

#[derive(Debug, Clone)]
enum Rule {
    Default,
    Replace { pattern: Regex, replacement: String, case: fn(&str) -> String },
}

impl PrincipalMapper {
    /// Parses comma-separated rules. An empty text means `DEFAULT`.
    ///
    /// # Errors
    /// If a rule is malformed, or its pattern uses look-around or back-references.
    pub fn new(rules: &str) -> Result<Self, MappingError> {
        let mut parsed = Vec::new();
        let mut rest = if rules.trim().is_empty() { "DEFAULT" } else { rules.trim() };
        while !rest.is_empty() {
            let syntax = || MappingError::Syntax(rest.to_owned());
            let after = if let Some(after) = rest.strip_prefix("DEFAULT") {
                parsed.push(Rule::Default);
                after
            } else {
                let rule = rest.strip_prefix("RULE:").ok_or_else(syntax)?;
                let (pattern, rule) = until_slash(rule).ok_or_else(syntax)?;
                let (replacement, after) = until_slash(rule).ok_or_else(syntax)?;
                let (case, after): (fn(&str) -> String, _) = match after.split_at_checked(1) {
                    Some(("L", after)) => (str::to_lowercase, after),
                    Some(("U", after)) => (str::to_uppercase, after),
                    _ => (str::to_owned, after),
                };
                // Compiled alone first, so that a stray parenthesis cannot escape the anchors.
                let groups = Regex::new(pattern)?.captures_len();
                let pattern = Regex::new(&format!("^(?:{pattern})$"))?;
                let replacement = from_java_replacement(replacement, groups);
                parsed.push(Rule::Replace { pattern, replacement, case });
                after
            };
            rest = match after.trim_start() {
                "" => "",
                after => after.strip_prefix(',').ok_or_else(syntax)?.trim_start(),
            };
        }
        Ok(Self(parsed))
    }

    /// The principal of a certificate in DER.
    ///
    /// # Errors
    /// If no rule matches its subject.
    pub fn principal(&self, certificate: &[u8]) -> Result<Principal, MappingError> {
        self.map(&distinguished_name(certificate).ok_or(MappingError::Certificate)?)
    }

    /// The principal of a distinguished name.
    ///
    /// # Errors
    /// If no rule matches it, or the result is empty.
    pub fn map(&self, subject: &str) -> Result<Principal, MappingError> {
        let name = self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace { pattern, replacement, case } => {
                let mut name = String::new();
                pattern.captures(subject)?.expand(replacement, &mut name);
                Some(case(&name))
            }
        });
        let name = name.filter(|name| !name.is_empty());
        Ok(Principal::user(&name.ok_or_else(|| MappingError::NoRule(subject.to_owned()))?))
    }
}

/// Splits at the first slash that has no backslash before it.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut chars = text.char_indices();
    loop {
        match chars.next()? {
            (at, '/') => return Some((&text[..at], &text[at + 1..])),
            (_, '\\') => drop(chars.next()),
            _ => {}
        }
    }
}

/// Translates Java's `$1` and `\x`. A reference to a missing group stays literal, as in Kafka.
fn from_java_replacement(replacement: &str, groups: usize) -> String {
    let mut translated = String::new();
    let mut chars = replacement.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some('$') => translated.push_str("$$"),
                other => translated.extend(other),
            },
            '$' if chars.peek() == Some(&'{') => translated.push('$'),
            '$' => {
                let mut group = None;
                while let Some(digit) = chars.peek().and_then(|c| c.to_digit(10)) {
                    let longer = group.unwrap_or(0) * 10 + digit as usize;
                    if longer >= groups {
                        break;
                    }
                    group = Some(longer);
                    chars.next();
                }
                translated += &group.map_or("$$".to_owned(), |group| format!("${{{group}}}"));
            }
            _ => translated.push(c),
        }
    }
    translated
}

/// A certificate's subject as Java writes it (RFC 2253), so that existing ACLs match.
#[must_use]
pub fn distinguished_name(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let names = certificate
        .subject()
        .iter_rdn()
        .map(|name| Some(name.iter().map(attribute).collect::<Option<Vec<_>>>()?.join("+")));
    let mut names = names.collect::<Option<Vec<_>>>()?;
    names.reverse();
    Some(names.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let (id, value) = (attribute.attr_type().to_id_string(), attribute.attr_value());
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == id).map(|(_, keyword)| *keyword);
    let text = match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String => {
            str::from_utf8(value.data).ok().map(str::to_owned)
        }
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let units = value.data.as_chunks().0.iter().copied().map(u16::from_be_bytes);
            char::decode_utf16(units).collect::<Result<_, _>>().ok()
        }
        _ => None,
    };
    if let (Some(keyword), Some(text)) = (keyword, text) {
        return Some(format!("{keyword}={}", escape(&text)));
    }
    let hex: String = value.to_der_vec().ok()?.iter().map(|byte| format!("{byte:02x}")).collect();
    Some(format!("{}=#{hex}", keyword.unwrap_or(&id)))
}

fn escape(text: &str) -> String {
    let inner = text.len() - text.trim_start_matches(' ').len()..text.trim_end_matches(' ').len();
    let mut escaped = String::new();
    for (at, c) in text.char_indices() {
        match c {
            '\0' => escaped.push_str("\\00"),
            _ if ",=+<>#;\"\\".contains(c) || !inner.contains(&at) => escaped.extend(['\\', c]),
            _ => escaped.push(c),
        }
    }
    escaped
}
