//! Reads Java's JKS files. JCEKS has the same layout, but only its certificates are read.

use std::collections::BTreeMap;

use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY as SHA1, SHA1_OUTPUT_LEN};

use super::{
    ber::Element,
    contents::{Contents, KeyEntry, MAX_ENTRIES, StoreError, StoredKey},
};

const JKS_MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const JCEKS_MAGIC: [u8; 4] = [0xce; 4];
/// JKS's algorithm for the protection of keys.
const KEY_PROTECTOR: &str = "1.3.6.1.4.1.42.2.17.1.1";

const PRIVATE_KEY_ENTRY: u32 = 1;
const CERTIFICATE_ENTRY: u32 = 2;
const SECRET_KEY_ENTRY: u32 = 3;

const TRUNCATED: StoreError = StoreError::Damaged("it is truncated, or a length in it is wrong");

pub(super) fn has_magic(file: &[u8]) -> bool {
    file.starts_with(&JKS_MAGIC) || file.starts_with(&JCEKS_MAGIC)
}

/// As in Java, the checksum is verified only if there is a password, and bytes may follow it.
pub(super) fn parse(file: &[u8], password: Option<&str>) -> Result<Contents, StoreError> {
    let mut reader = Reader(file);
    let (magic, version, count) = (reader.take(4)?, reader.number()?, reader.number()?);
    if !matches!(version, 1 | 2) {
        return Err(StoreError::Damaged("its JKS version is unknown"));
    }
    if count as usize > MAX_ENTRIES {
        return Err(StoreError::TooManyEntries);
    }
    let mut contents = Contents::default();
    // Java trusts the first certificate of each entry, and keeps the last entry of each alias.
    let mut trusted = BTreeMap::new();
    for _ in 0..count {
        let (tag, alias, _created) = (reader.number()?, reader.text()?, reader.take(8)?);
        let (key, certificates) = match tag {
            PRIVATE_KEY_ENTRY => (Some(StoredKey::Jks(reader.bytes()?.to_vec())), reader.number()?),
            CERTIFICATE_ENTRY => (None, 1),
            SECRET_KEY_ENTRY if magic == JCEKS_MAGIC => return Err(StoreError::JceksKey),
            _ => return Err(StoreError::Damaged("one of its entries has an unknown type")),
        };
        let start = contents.certificates.len();
        // Each iteration consumes input, so the file's size bounds the loop.
        for _ in 0..certificates {
            if version > 1 {
                let _type = reader.text()?;
            }
            contents.add_certificate(reader.bytes()?.to_vec())?;
        }
        let leaf = (certificates > 0).then_some(start);
        let chain = Some(start..contents.certificates.len());
        trusted.insert(alias, leaf);
        contents.keys.extend(key.map(|key| KeyEntry { key, leaf, chain }));
    }
    contents.trusted = trusted.into_values().flatten().collect();

    let body = &file[..file.len() - reader.0.len()];
    let checksum = reader.take(SHA1_OUTPUT_LEN as u32)?;
    if password.is_some_and(|text| sha1(text, &[b"Mighty Aphrodite", body]) != checksum) {
        return Err(StoreError::Password);
    }
    Ok(contents)
}

/// Decrypts an `EncryptedPrivateKeyInfo` that holds a salt, the masked key and the key's checksum.
pub(super) fn decrypt_key(protected: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let [algorithm, encrypted] = Element::parse(protected)?.fields()?;
    if algorithm.inner()?.identifier()? != KEY_PROTECTOR {
        return Err(StoreError::JceksKey);
    }
    let encrypted = encrypted.bytes()?;
    let (salt, rest) = encrypted.split_first_chunk::<SHA1_OUTPUT_LEN>().ok_or(TRUNCATED)?;
    let (masked, checksum) = rest.split_last_chunk::<SHA1_OUTPUT_LEN>().ok_or(TRUNCATED)?;
    let (mut key, mut mask) = (Vec::new(), salt.to_vec());
    for block in masked.chunks(SHA1_OUTPUT_LEN) {
        mask = sha1(password, &[&mask]);
        key.extend(block.iter().zip(&mask).map(|(byte, mask)| byte ^ mask));
    }
    if sha1(password, &[&key]) == checksum { Ok(key) } else { Err(StoreError::Password) }
}

fn sha1(password: &str, parts: &[&[u8]]) -> Vec<u8> {
    let mut context = Context::new(&SHA1);
    password.encode_utf16().for_each(|unit| context.update(&unit.to_be_bytes()));
    parts.iter().for_each(|part| context.update(part));
    context.finish().as_ref().to_vec()
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: u32) -> Result<&'a [u8], StoreError> {
        self.0.split_off(..length as usize).ok_or(TRUNCATED)
    }

    fn big_endian(&mut self, width: u32) -> Result<u32, StoreError> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | u32::from(*byte)))
    }

    fn number(&mut self) -> Result<u32, StoreError> {
        self.big_endian(4)
    }

    fn bytes(&mut self) -> Result<&'a [u8], StoreError> {
        self.number().and_then(|length| self.take(length))
    }

    fn text(&mut self) -> Result<&'a [u8], StoreError> {
        self.big_endian(2).and_then(|length| self.take(length))
    }
}
