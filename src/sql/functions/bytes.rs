//! Conversions between bytes and text or numbers.

use std::fmt::Write as _;

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use md5::{Digest as _, Md5};
use uuid::Uuid;

use super::{
    Body, Function,
    arguments::{Arguments, Outcome, check_length, fail, string},
    pure,
};
use crate::model::{Error, Result, Value};

pub(super) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

#[rustfmt::skip]
pub(super) const FUNCTIONS: &[Function] = &[
    pure("BIGINT_FROM_BYTES", "bytes BYTES, byte_order STRING? -> BIGINT",
        "Reads 8 bytes, BIG_ENDIAN (the default) or LITTLE_ENDIAN.",
        |a| Ok(Value::Bigint(i64::from_be_bytes(big_endian(a)?)))),
    pure("DOUBLE_FROM_BYTES", "bytes BYTES, byte_order STRING? -> DOUBLE",
        "Reads 8 bytes, BIG_ENDIAN (the default) or LITTLE_ENDIAN.",
        |a| Ok(Value::Double(f64::from_be_bytes(big_endian(a)?)))),
    pure("ENCODE", "text STRING, from_encoding STRING, to_encoding STRING -> STRING",
        "Converts text between hex, utf8, ascii and base64.", encode),
    pure("FROM_BYTES", "bytes BYTES, encoding STRING -> STRING",
        "Converts bytes to hex, utf8, ascii or base64 text.",
        |a| Ok(string(encoding(a.text(1)?)?.text(a, a.bytes(0)?)?))),
    pure("INT_FROM_BYTES", "bytes BYTES, byte_order STRING? -> INTEGER",
        "Reads 4 bytes, BIG_ENDIAN (the default) or LITTLE_ENDIAN.",
        |a| Ok(Value::Integer(i32::from_be_bytes(big_endian(a)?)))),
    pure("MD5", "text STRING -> STRING", "The MD5 hash of the text, in lower-case hex.",
        |a| Ok(string(Encoding::Hex.text(a, &Md5::digest(a.bytes(0)?))?.to_ascii_lowercase()))),
    pure("TO_BYTES", "text STRING, encoding STRING -> BYTES",
        "Converts hex, utf8, ascii or base64 text to bytes.",
        |a| Ok(Value::Bytes(encoding(a.text(1)?)?.bytes(a, a.text(0)?)?.into()))),
    Function::new("UUID", "bytes BYTES? -> STRING", "A random UUID, or the text of 16 bytes.",
        Body::Volatile(uuid)),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    Hex,
    Utf8,
    Ascii,
    Base64,
}

pub(super) fn encoding(name: &str) -> Result<Encoding> {
    match &*name.to_ascii_lowercase() {
        "hex" => Ok(Encoding::Hex),
        "utf8" => Ok(Encoding::Utf8),
        "ascii" => Ok(Encoding::Ascii),
        "base64" => Ok(Encoding::Base64),
        _ => Err(Error::data("the encoding must be hex, utf8, ascii or base64")),
    }
}

impl Encoding {
    fn bytes(self, a: &Arguments<'_>, text: &str) -> Outcome<Vec<u8>> {
        match self {
            Self::Hex => {
                let quoted = text.strip_prefix(['x', 'X']).and_then(|it| it.strip_prefix('\''));
                let digits = match (text.strip_prefix("0x"), quoted) {
                    // A number may omit its leading zero.
                    (Some(number), _) => format!("{}{number}", "0".repeat(number.len() % 2)),
                    (_, Some(quoted)) => quoted.strip_suffix('\'').unwrap_or(text).to_owned(),
                    _ => text.to_owned(),
                };
                let digit = |byte: Option<&u8>| char::from(*byte?).to_digit(16);
                let byte =
                    |pair: &[u8]| Some((digit(pair.first())? * 16 + digit(pair.get(1))?) as u8);
                let bytes: Option<_> = digits.as_bytes().chunks(2).map(byte).collect();
                bytes.map_or_else(|| fail("the text is not pairs of hexadecimal digits"), Ok)
            }
            Self::Utf8 => Ok(text.into()),
            Self::Ascii if !text.is_ascii() && !a.matches_ksqldb => fail("the text is not ASCII"),
            Self::Ascii => {
                Ok(text.chars().map(|it| if it.is_ascii() { it as u8 } else { b'?' }).collect())
            }
            Self::Base64 => BASE64
                .decode(text.replace(['\r', '\n'], ""))
                .or_else(|_| fail("the text is not base64")),
        }
    }

    fn text(self, a: &Arguments<'_>, bytes: &[u8]) -> Outcome<String> {
        let text = match self {
            Self::Hex => bytes.iter().fold(String::new(), |mut text, byte| {
                // Writing to a string cannot fail.
                let _ = write!(text, "{byte:02X}");
                text
            }),
            Self::Utf8 => a.utf8(bytes)?,
            Self::Ascii if !bytes.is_ascii() && !a.matches_ksqldb => {
                return fail("the bytes are not ASCII");
            }
            Self::Ascii => (bytes.iter())
                .map(|it| if it.is_ascii() { char::from(*it) } else { char::REPLACEMENT_CHARACTER })
                .collect(),
            Self::Base64 => BASE64.encode(bytes),
        };
        if text.len() > bytes.len() {
            check_length(text.len())?;
        }
        Ok(text)
    }
}

fn encode(a: &mut Arguments<'_>) -> Outcome {
    let (from, to) = (encoding(a.text(1)?)?, encoding(a.text(2)?)?);
    let text = to.text(a, &from.bytes(a, a.text(0)?)?)?;
    Ok(string(if to == Encoding::Hex { text.to_ascii_lowercase() } else { text }))
}

fn exactly<const N: usize>(bytes: &[u8]) -> Outcome<[u8; N]> {
    bytes.try_into().or_else(|_| fail(format_args!("expected {N} bytes, not {}", bytes.len())))
}

fn big_endian<const N: usize>(a: &Arguments<'_>) -> Outcome<[u8; N]> {
    let mut bytes = exactly(a.bytes(0)?)?;
    match &*a.text_or(1, "BIG_ENDIAN")?.to_ascii_uppercase() {
        "BIG_ENDIAN" => {}
        "LITTLE_ENDIAN" => bytes.reverse(),
        _ => return fail("the byte order must be BIG_ENDIAN or LITTLE_ENDIAN"),
    }
    Ok(bytes)
}

fn uuid(a: &mut Arguments<'_>) -> Outcome {
    let uuid = if a.has(0) { Uuid::from_bytes(exactly(a.bytes(0)?)?) } else { Uuid::new_v4() };
    Ok(string(uuid.to_string()))
}
