//! The names in a certificate, in the forms in which Java compares them.

use std::{fmt, net::IpAddr};

use rustls::pki_types::ServerName;
use unicode_normalization::UnicodeNormalization as _;
use x509_parser::{
    asn1_rs::{Any, Tag},
    prelude::{AttributeTypeAndValue, FromDer as _, GeneralName, X509Name},
};

use super::der::{OID, SEQUENCE, SET, each, only, shape};

/// A distinguished name. Equality ignores case, repeated spaces and Unicode's variant forms.
#[derive(Debug, Clone)]
pub(super) struct DirectoryName {
    pub(super) der: Vec<u8>,
    /// The sorted attributes of each relative name.
    parts: Vec<Vec<Attribute>>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Attribute {
    Text { id: String, folded: String },
    Binary { id: String, tag: u32, value: Vec<u8> },
}

impl DirectoryName {
    pub(super) fn new(name: &X509Name<'_>) -> Option<Self> {
        let mut parts: Vec<Vec<_>> =
            name.iter_rdn().map(|part| part.iter().map(Attribute::new).collect()).collect();
        parts.iter_mut().for_each(|part| part.sort());
        // x509-parser stops at a malformed attribute, which would give a shorter principal.
        // A value must have a universal type, whose identifier is below 0x40.
        let is_attribute = |one: &&[u8]| matches!(shape(one).as_deref(), Some([OID, 0..0x40]));
        let sizes = each(only(name.as_raw(), SEQUENCE)?, SET)?.into_iter().map(|part| {
            each(part, SEQUENCE).filter(|all| all.iter().all(is_attribute)).map(|all| all.len())
        });
        let is_complete = sizes.eq(parts.iter().map(|part| Some(part.len())));
        is_complete.then(|| Self { der: name.as_raw().to_vec(), parts })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    pub(super) fn starts_with(&self, base: &Self) -> bool {
        self.parts.starts_with(&base.parts)
    }
}

impl PartialEq for DirectoryName {
    fn eq(&self, other: &Self) -> bool {
        self.parts == other.parts
    }
}

impl Attribute {
    fn new(attribute: &AttributeTypeAndValue<'_>) -> Self {
        let (id, value) = (attribute.attr_type().to_id_string(), attribute.attr_value());
        // Java folds only the attributes that RFC 2253 names.
        let is_named = matches!(attribute.attr_type().as_bytes(), [0x55, 4, 3 | 6..=11])
            || matches!(id.strip_prefix("0.9.2342.19200300.100.1."), Some("1" | "25"));
        if !is_named || ![Tag::Utf8String, Tag::PrintableString].contains(&value.tag()) {
            return Self::Binary { id, tag: value.tag().0, value: value.data.to_vec() };
        }
        let text = text(attribute).to_uppercase().to_lowercase();
        let words = text.trim_matches(|c| c <= ' ').split(' ').filter(|word| !word.is_empty());
        Self::Text { id, folded: words.collect::<Vec<_>>().join(" ").nfkd().collect() }
    }
}

/// An alternative name or the base of a name constraint. Texts are in lower case.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Name {
    Dns(String),
    Email(String),
    Uri(String),
    /// In a constraint, the mask follows the address.
    Ip(Vec<u8>),
    Directory(DirectoryName),
    /// Another kind, by its tag.
    Other(u32),
}

impl Name {
    pub(super) fn read(value: Any<'_>) -> Option<Self> {
        let (tag, contents) = (value.tag().0, value.data);
        if value.header.is_constructed() != matches!(tag, 0 | 3..=5) {
            return None;
        }
        Some(match GeneralName::try_from(value).ok()? {
            GeneralName::DNSName(host) => Self::Dns(host.to_ascii_lowercase()),
            GeneralName::RFC822Name(address) => Self::Email(address.to_ascii_lowercase()),
            GeneralName::URI(uri) => Self::Uri(uri.to_ascii_lowercase()),
            GeneralName::IPAddress(bytes) => Self::Ip(bytes.to_vec()),
            GeneralName::DirectoryName(name) => Self::Directory(DirectoryName::new(&name)?),
            GeneralName::OtherName(..) if shape(contents)? != [OID, 0xa0] => return None,
            GeneralName::Invalid(..) => return None,
            _ => Self::Other(tag),
        })
    }

    pub(super) fn host(host: &ServerName<'_>) -> Self {
        match host {
            ServerName::IpAddress(ip) => Self::ip((*ip).into()),
            _ => Self::Dns(host.to_str().trim_end_matches('.').to_ascii_lowercase()),
        }
    }

    fn ip(address: IpAddr) -> Self {
        Self::Ip(match address.to_canonical() {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        })
    }

    /// The address or host name for which Java takes a common name.
    fn from_common_name(text: &str) -> Option<Self> {
        let is_number = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        let is_short_address = text.split('.').count() <= 4
            && text.split('.').all(|part| is_number(part) && part.parse::<u8>().is_ok());
        if let Ok(address) = text.parse() {
            Some(Self::ip(address))
        } else if is_number(text) && text.len() <= 15 && text.parse::<u32>().is_ok() {
            None
        } else if is_short_address && text.len() <= 15 {
            // Such as 10.1 or 010.0.0.1. No constraint on addresses permits an empty one.
            Some(Self::Ip(Vec::new()))
        } else {
            is_host_name(&text.replace('*', "x")).then(|| Self::Dns(text.to_owned()))
        }
    }

    /// The tag of its kind in RFC 5280.
    pub(super) const fn kind(&self) -> u32 {
        match self {
            Self::Email(_) => 1,
            Self::Dns(_) => 2,
            Self::Directory(_) => 4,
            Self::Uri(_) => 6,
            Self::Ip(_) => 7,
            Self::Other(tag) => *tag,
        }
    }

    /// Whether Java can parse it as an alternative name.
    pub(super) fn is_well_formed(&self) -> bool {
        match self {
            Self::Email(address) => !["", "."].contains(&after_at_sign(address)),
            Self::Uri(uri) => is_uri(uri),
            Self::Ip(bytes) => [4, 16].contains(&bytes.len()),
            // An X.400 address or an EDI party.
            Self::Other(3 | 5) => false,
            _ => true,
        }
    }
}

/// In OpenSSL's notation.
impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dns(host) => write!(f, "DNS:{host}"),
            Self::Email(address) => write!(f, "email:{address}"),
            Self::Uri(uri) => write!(f, "URI:{uri}"),
            Self::Ip(bytes) => {
                let v4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
                match v4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)) {
                    Ok(address) => write!(f, "IP:{address}"),
                    Err(_) => f.write_str("IP:malformed"),
                }
            }
            Self::Directory(name) => {
                let parsed = X509Name::from_der(&name.der);
                write!(
                    f,
                    "dirName:{}",
                    parsed.map(|(_, name)| name.to_string()).unwrap_or_default()
                )
            }
            Self::Other(_) => f.write_str("otherName"),
        }
    }
}

/// All names of a certificate's owner.
#[derive(Debug)]
pub(super) struct Names {
    pub(super) subject: DirectoryName,
    pub(super) alternative: Vec<Name>,
    common_names: Vec<String>,
    emails: Vec<String>,
}

impl Names {
    pub(super) fn new(subject: &X509Name<'_>) -> Option<Self> {
        let lower = |attribute| text(attribute).to_ascii_lowercase();
        Some(Self {
            subject: DirectoryName::new(subject)?,
            alternative: Vec::new(),
            common_names: subject.iter_common_name().map(lower).collect(),
            emails: subject.iter_email().map(lower).collect(),
        })
    }

    pub(super) fn are_well_formed(&self) -> bool {
        self.alternative.iter().all(Name::is_well_formed)
    }

    /// Java ignores all alternative names if one is malformed.
    fn effective(&self) -> &[Name] {
        if self.are_well_formed() { &self.alternative } else { &[] }
    }

    /// The subject and the alternative names.
    pub(super) fn explicit(&self) -> Vec<Name> {
        let subject = (!self.subject.is_empty()).then(|| Name::Directory(self.subject.clone()));
        subject.into_iter().chain(self.alternative.iter().cloned()).collect()
    }

    /// The attributes of the subject that stand in for missing alternative names. Java checks one
    /// common name, but which one depends on its version, and a mapping rule can select any.
    pub(super) fn implied(&self) -> Vec<Name> {
        let mut kinds: Vec<_> = self.effective().iter().map(Name::kind).collect();
        kinds.sort_unstable();
        let hosts = self.common_names.iter().filter_map(|one| Name::from_common_name(one));
        let emails = self.emails.iter().filter(|_| kinds.is_empty()).cloned().map(Name::Email);
        hosts.filter(|one| kinds.binary_search(&one.kind()).is_err()).chain(emails).collect()
    }

    /// The hosts that a server may serve. Without DNS names, its last common name is one.
    pub(super) fn hosts(&self) -> Vec<Name> {
        let mut hosts = self.effective().to_vec();
        hosts.retain(|one| matches!(one, Name::Dns(_) | Name::Ip(_)));
        if !hosts.iter().any(|one| matches!(one, Name::Dns(_))) {
            hosts.extend(self.common_names.last().cloned().map(Name::Dns));
        }
        hosts
    }
}

/// Whether `host` matches `pattern`, whose first label may contain one `*`.
pub(super) fn matches_host(pattern: &str, host: &str) -> bool {
    let by_wildcard = || {
        let ((first, domain), (label, rest)) = (pattern.split_once('.')?, host.split_once('.')?);
        let (prefix, suffix) = first.split_once('*')?;
        Some(domain == rest && label.strip_prefix(prefix)?.ends_with(suffix))
    };
    pattern == host || by_wildcard() == Some(true)
}

pub(super) fn is_host_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    text.split('.').all(|label| !label.is_empty() && label.bytes().all(is_allowed))
}

/// The host of an email address or of a URI's authority.
pub(super) fn after_at_sign(text: &str) -> &str {
    text.split_once('@').map_or(text, |(_, host)| host)
}

/// The host of a URI, without its port. `None` if it has no authority or an invalid port.
pub(super) fn uri_host(uri: &str) -> Option<&str> {
    let authority = uri.split_once(':')?.1.strip_prefix("//")?.split(['/', '?', '#']).next()?;
    let host = after_at_sign(authority);
    match host.rsplit_once(':').filter(|_| !host.ends_with(']')) {
        Some((host, port)) => port.bytes().all(|byte| byte.is_ascii_digit()).then_some(host),
        None => Some(host),
    }
}

fn is_uri(text: &str) -> bool {
    let Some((scheme, rest)) = text.split_once(':') else { return false };
    let consists_of = |text: &str, marks: &str| {
        text.chars().all(|c| c.is_ascii_alphanumeric() || marks.contains(c))
    };
    let host = uri_host(text).unwrap_or_default();
    let literal = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let has_ipv6 = literal.is_some_and(|one| one.parse::<std::net::Ipv6Addr>().is_ok());
    let rest = rest.replacen(host, "host", usize::from(has_ipv6));
    let is_escape = |after: &str| after.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let (body, fragment) = rest.split_once('#').unwrap_or((&rest, ""));
    scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && consists_of(scheme, "+-.")
        && !["", "//"].contains(&body)
        && !host.ends_with('.')
        && [body, fragment].iter().all(|part| consists_of(part, "-._~:/?@!$&'()*+,;=%"))
        && rest.split('%').skip(1).all(is_escape)
}

/// Empty if Java does not take the value for a string.
fn text(attribute: &AttributeTypeAndValue<'_>) -> String {
    let value = attribute.attr_value();
    let width = match value.tag() {
        Tag::Utf8String => return String::from_utf8_lossy(value.data).into_owned(),
        Tag::BmpString => 2,
        Tag::UniversalString => 4,
        Tag::PrintableString | Tag::T61String | Tag::Ia5String | Tag::GeneralString => 1,
        _ => return String::new(),
    };
    let code = |unit: &[u8]| unit.iter().fold(0, |code, byte| (code << 8) | u32::from(*byte));
    let decode = |unit| char::from_u32(code(unit)).unwrap_or(char::REPLACEMENT_CHARACTER);
    value.data.chunks(width).map(decode).collect()
}
