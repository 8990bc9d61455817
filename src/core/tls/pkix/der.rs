//! Strict access to DER values. x509-parser tolerates encodings that Java rejects, and with those a
//! name could read differently as a principal than in a name constraint.

use x509_parser::asn1_rs::{Any, Class, FromDer as _, Tag};

/// The limit on nested values.
const DEPTH_MAX: usize = 16;
pub(super) const BOOLEAN: u8 = 1;
pub(super) const INTEGER: u8 = 2;
pub(super) const BIT_STRING: u8 = 3;
pub(super) const OCTET_STRING: u8 = 4;
pub(super) const OID: u8 = 6;
const UTF8_STRING: u8 = 12;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;

/// Whether `der` is one value in which all lengths add up, and each type has its proper form.
pub(super) fn is_strict(der: &[u8]) -> bool {
    matches!(elements(der).as_deref(), Some([value]) if has_proper_form(value, DEPTH_MAX))
}

fn has_proper_form(value: &Any<'_>, depth_left: usize) -> bool {
    let is_nested = value.header.is_constructed();
    if value.class() == Class::Universal
        && is_nested != [Tag::Sequence, Tag::Set].contains(&value.tag())
    {
        return false;
    }
    match identifier(value) {
        None => false,
        Some(_) if is_nested => {
            let is_proper = |inner: &Any<'_>| has_proper_form(inner, depth_left - 1);
            depth_left > 0 && elements(value.data).is_some_and(|all| all.iter().all(is_proper))
        }
        Some(OID) => {
            let mut arcs = value.data.split_inclusive(|byte| *byte < 0x80);
            matches!(value.data, [.., 0..0x80]) && arcs.all(|arc| arc[0] != 0x80)
        }
        Some(UTF8_STRING) => str::from_utf8(value.data).is_ok(),
        Some(_) => value.tag() != Tag::BmpString || value.data.len().is_multiple_of(2),
    }
}

/// The byte with the class, the form and the tag.
pub(super) fn identifier(value: &Any<'_>) -> Option<u8> {
    value.header.raw_tag()?.try_into().ok().map(u8::from_be_bytes)
}

/// The identifiers of the elements in `contents`.
pub(super) fn shape(contents: &[u8]) -> Option<Vec<u8>> {
    elements(contents)?.iter().map(identifier).collect()
}

/// The first byte of a bit string, without its padding.
pub(super) fn first_bits(der: &[u8]) -> Option<u8> {
    match only(der, BIT_STRING)? {
        [0] => Some(0),
        [padding @ 0..8, byte] => Some(byte & (0xff << padding)),
        [0..8, byte, ..] => Some(*byte),
        _ => None,
    }
}

/// The contents of `der`, if it is exactly one value with this identifier.
pub(super) fn only(der: &[u8], expected: u8) -> Option<&[u8]> {
    let (rest, value) = Any::from_der(der).ok()?;
    (rest.is_empty() && identifier(&value) == Some(expected)).then_some(value.data)
}

/// The elements of a sequence.
pub(super) fn sequence(der: &[u8]) -> Option<Vec<Any<'_>>> {
    elements(only(der, SEQUENCE)?)
}

/// The elements in the contents of a constructed value.
pub(super) fn elements(mut contents: &[u8]) -> Option<Vec<Any<'_>>> {
    let mut elements = Vec::new();
    while !contents.is_empty() {
        let (rest, element) = Any::from_der(contents).ok()?;
        elements.push(element);
        contents = rest;
    }
    Some(elements)
}

/// The contents of the elements in `contents`, if all have this identifier.
pub(super) fn each(contents: &[u8], expected: u8) -> Option<Vec<&[u8]>> {
    let all = elements(contents)?.into_iter();
    all.map(|one| (identifier(&one) == Some(expected)).then_some(one.data)).collect()
}

/// The contents of an OID in dotted decimal, as Java writes it. x509-parser writes another text if the
/// OID starts with 2.40 or more, or has an arc of over 64 bits. Arcs above 128 bits are written in
/// hexadecimal after `#`, so that different OIDs never have the same text.
pub(crate) fn dotted(contents: &[u8]) -> String {
    let arcs =
        contents.split_inclusive(|byte| *byte < 0x80).enumerate().map(|(position, bytes)| {
            let add = |sum: u128, byte: &u8| Some(sum.checked_mul(128)? | u128::from(byte & 0x7f));
            match (position, bytes.iter().try_fold(0, add)) {
                (0, Some(both @ ..80)) => format!("{}.{}", both / 40, both % 40),
                (0, Some(both)) => format!("2.{}", both - 80),
                (_, Some(arc)) => arc.to_string(),
                (_, None) => bytes.iter().map(|byte| format!("#{byte:02x}")).collect(),
            }
        });
    arcs.collect::<Vec<_>>().join(".")
}
