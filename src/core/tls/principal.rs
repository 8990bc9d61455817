//! Maps a client certificate to a principal with `ssl.principal.mapping.rules` (KIP-371).

use x509_parser::{
    asn1_rs::{Tag, ToDer as _},
    prelude::{AttributeTypeAndValue, FromDer as _, X509Certificate},
};

use super::pkix::dotted;
use crate::{
    base::java_regex::{Replacement, RulePattern, TooComplex},
    security::Principal,
};

pub(super) const RULES: &str = "ssl.principal.mapping.rules";
const BAD_REPLACEMENT: &str = "a $ in the replacement names no group; correct or escape it";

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
    #[error("ssl.principal.mapping.rules cannot map the subject {subject:?}: {cause}")]
    Failed { subject: String, cause: &'static str },
}

/// An ordered list of rules. The first one that matches the whole subject applies.
#[derive(Debug, Clone)]
pub struct PrincipalMapper(Vec<Rule>);

#[derive(Debug, Clone)]
enum Rule {
    Default,
    Replace(Box<Rewrite>),
}

#[derive(Debug, Clone)]
struct Rewrite {
    text: String,
    pattern: RulePattern,
    /// `None` if it is invalid. As in Kafka, the rule then loads and rejects what it matches.
    replacement: Option<Replacement>,
    change_case: fn(&str) -> String,
}

impl PrincipalMapper {
    /// Parses comma-separated rules and logs their warnings. An empty text means `DEFAULT`.
    ///
    /// # Errors
    /// If a rule or its pattern is malformed.
    pub fn new(rules: &str) -> Result<Self, MappingError> {
        let rules = parse_rules(rules)?;
        rules.iter().flat_map(Rule::warnings).for_each(|warning| tracing::warn!("{warning}"));
        Ok(Self(rules))
    }

    /// The warnings that [`Self::new`] logs.
    pub(super) fn warnings(rules: &str) -> Vec<String> {
        parse_rules(rules).iter().flatten().flat_map(Rule::warnings).collect()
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
        let name = self.0.iter().find_map(|rule| rule.apply(subject).transpose()).transpose()?;
        let name = name.filter(|name| !name.is_empty());
        Ok(Principal::user(&name.ok_or_else(|| MappingError::NoRule(subject.to_owned()))?))
    }
}

impl Rule {
    /// Parses the first rule of `text`, and returns the text after it.
    fn parse(text: &str) -> Result<(Self, &str), MappingError> {
        if let Some(after) = text.strip_prefix("DEFAULT") {
            return Ok((Self::Default, after));
        }
        let syntax = || MappingError::Syntax(text.to_owned());
        let (pattern, rest) =
            text.strip_prefix("RULE:").and_then(until_slash).ok_or_else(syntax)?;
        let (replacement, after) = until_slash(rest).ok_or_else(syntax)?;
        let (change_case, after): (fn(&str) -> String, _) = match after.split_at_checked(1) {
            Some(("L", after)) => (str::to_lowercase, after),
            Some(("U", after)) => (str::to_uppercase, after),
            _ => (str::to_owned, after),
        };
        let pattern = RulePattern::new(pattern)?;
        let replacement = parse_replacement(replacement, &pattern);
        let text = text[..text.len() - after.len()].to_owned();
        Ok((Self::Replace(Box::new(Rewrite { text, pattern, replacement, change_case })), after))
    }

    /// As in Kafka, a rule that matches the whole subject then replaces every match in it. That
    /// search can find other matches: `CN=(.*?)` finds only `CN=`.
    fn apply(&self, subject: &str) -> Result<Option<String>, MappingError> {
        let Self::Replace(rule) = self else { return Ok(Some(subject.to_owned())) };
        let failed = |cause| MappingError::Failed { subject: subject.to_owned(), cause };
        let too_complex = |TooComplex| failed("a pattern backtracks too much; simplify it");
        if !rule.pattern.matches(subject).map_err(too_complex)? {
            return Ok(None);
        }
        let replacement = rule.replacement.as_ref().ok_or_else(|| failed(BAD_REPLACEMENT))?;
        let name = rule.pattern.replace(subject, replacement, usize::MAX).map_err(too_complex)?;
        Ok(Some((rule.change_case)(&name)))
    }

    fn warnings(&self) -> Vec<String> {
        let Self::Replace(rule) = self else { return Vec::new() };
        let (text, mut warnings) = (&rule.text, Vec::from_iter(rule.pattern.warning(RULES)));
        if rule.replacement.is_none() {
            warnings.push(format!(
                "{RULES}: '{text}' rejects every subject that it matches: {BAD_REPLACEMENT}"
            ));
        }
        warnings
    }
}

/// Skips empty rules, as Kafka does.
fn parse_rules(text: &str) -> Result<Vec<Rule>, MappingError> {
    let is_separator = |c: char| c == ',' || c.is_whitespace();
    let mut rest = if text.trim().is_empty() { "DEFAULT" } else { text.trim_matches(is_separator) };
    let mut rules = Vec::new();
    loop {
        let (rule, after) = Rule::parse(rest)?;
        rules.push(rule);
        rest = match after.trim_start() {
            "" => return Ok(rules),
            after if after.starts_with(',') => after.trim_start_matches(is_separator),
            _ => return Err(MappingError::Syntax(rest.to_owned())),
        };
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

/// If the pattern has groups, Kafka escapes one reference to a missing group. It fails on a second.
fn parse_replacement(text: &str, pattern: &RulePattern) -> Option<Replacement> {
    let groups = pattern.names().len() - 1;
    let mut missing = text.match_indices('$').map(|(at, _)| at).filter(|at| {
        let digit = text[at + 1..].chars().next().and_then(|c| c.to_digit(10));
        groups > 0 && digit.is_some_and(|digit| digit as usize > groups)
    });
    let mut escaped = text.to_owned();
    if let Some(at) = missing.next() {
        escaped.insert(at, '\\');
    }
    Replacement::parse(&escaped, pattern.names()).ok().filter(|_| missing.next().is_none())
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
    let (id, value) = (dotted(attribute.attr_type().as_bytes()), attribute.attr_value());
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == id).map(|(_, keyword)| *keyword);
    let text = match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String => {
            str::from_utf8(value.data).ok().map(str::to_owned)
        }
        Tag::T61String | Tag::GeneralString => {
            Some(value.data.iter().copied().map(char::from).collect())
        }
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
    let blank = [' ', '\r'];
    let inner =
        text.len() - text.trim_start_matches(blank).len()..text.trim_end_matches(blank).len();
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
