//! Reads PKCS#12 files (RFC 7292), and groups their bags into the entries that Java sees.
//!
//! Java trusts a certificate that has keytool's attribute, and the certificate of each key entry.
//! The other certificates only complete chains.

use std::collections::BTreeMap;

use rustls::pki_types::PrivateKeyDer;

use super::{
    ber::Element,
    contents::{Contents, KeyEntry, MAX_ENTRIES, StoreError, StoredKey},
    encryption::Password,
};

const DATA: &str = "1.2.840.113549.1.7.1";
const ENCRYPTED_DATA: &str = "1.2.840.113549.1.7.6";

const PLAIN_KEY_BAG: &str = "1.2.840.113549.1.12.10.1.1";
const ENCRYPTED_KEY_BAG: &str = "1.2.840.113549.1.12.10.1.2";
const CERTIFICATE_BAG: &str = "1.2.840.113549.1.12.10.1.3";
const SECRET_BAG: &str = "1.2.840.113549.1.12.10.1.5";

const FRIENDLY_NAME: &str = "1.2.840.113549.1.9.20";
const LOCAL_KEY_ID: &str = "1.2.840.113549.1.9.21";
const TRUSTED_KEY_USAGE: &str = "2.16.840.1.113894.746875.1.1";

/// The ID that Java assumes for a file's first key and for the certificate after it.
const IMPLIED_KEY_ID: &[u8] = b"01";

/// As in Java, the MAC is verified only if there is a password.
pub(super) fn parse(file: &[u8], password: Option<&str>) -> Result<Contents, StoreError> {
    let archive = Element::parse(file)?;
    let [version, body] = archive.fields()?;
    if version.number() != Ok(3) {
        return Err(StoreError::Damaged("it is another kind of ASN.1 file, such as a certificate"));
    }
    let mut password = password.map(Password::new);
    let body = content(body, None)?;
    if let (Some(mac), Some(password)) = (archive.children()?.get(2), &mut password) {
        password.verify(*mac, &body)?;
    }
    let mut bags = Bags::default();
    for section in Element::parse(&body)?.children()? {
        let section = content(section, password.as_mut())?;
        for (position, bag) in Element::parse(&section)?.children()?.into_iter().enumerate() {
            bags.add(bag, position)?;
        }
    }
    Ok(bags.into_contents())
}

/// The plaintext of a `ContentInfo`.
fn content(info: Element<'_>, password: Option<&mut Password<'_>>) -> Result<Vec<u8>, StoreError> {
    let [kind, content] = info.fields()?;
    match kind.identifier()?.as_str() {
        DATA => content.inner()?.bytes(),
        ENCRYPTED_DATA => {
            let [_version, encrypted] = content.inner()?.fields()?;
            let [_kind, algorithm, data] = encrypted.fields()?;
            // Differs from Kafka, which skips the section without a password and trusts no one.
            password.ok_or(StoreError::Password)?.decrypt(algorithm, &data.bytes()?)
        }
        other => Err(StoreError::Algorithm(other.to_owned())),
    }
}

#[derive(Default)]
struct Bags {
    contents: Contents,
    /// By alias. A later entry replaces an earlier one.
    entries: BTreeMap<String, Entry>,
    /// The certificates that may belong to a key, with their indexes.
    unmarked: Vec<(usize, Attributes)>,
    count: usize,
    encrypted_keys: usize,
    unnamed_entries: usize,
}

enum Entry {
    Key { index: usize, id: Vec<u8> },
    Trusted { index: usize },
    Secret,
}

impl Bags {
    fn add(&mut self, bag: Element<'_>, position: usize) -> Result<(), StoreError> {
        self.count += 1;
        if self.count > MAX_ENTRIES {
            return Err(StoreError::TooManyEntries);
        }
        let [kind, value] = bag.fields()?;
        let (value, mut attributes) = (value.inner()?, Attributes::of(bag)?);
        let entry = match kind.identifier()?.as_str() {
            // Java ignores such a key, so it does not make its certificate trusted.
            PLAIN_KEY_BAG => {
                self.add_key(StoredKey::Plain(PrivateKeyDer::Pkcs8(value.encoded.to_vec().into())));
                return Ok(());
            }
            ENCRYPTED_KEY_BAG => {
                self.encrypted_keys += 1;
                let index = self.add_key(StoredKey::Encrypted(value.encoded.to_vec()));
                let Some(id) = attributes.key_id.or(self.implied_key_id()) else { return Ok(()) };
                Entry::Key { index, id }
            }
            CERTIFICATE_BAG => {
                let [_kind, certificate] = value.fields()?;
                let index = self.contents.add_certificate(certificate.inner()?.bytes()?)?;
                if !attributes.is_trusted {
                    let implied = self.implied_key_id().filter(|_| position == 0);
                    attributes.key_id = attributes.key_id.or(implied);
                    self.unmarked.push((index, attributes));
                    return Ok(());
                }
                Entry::Trusted { index }
            }
            SECRET_BAG => Entry::Secret,
            _ => return Ok(()),
        };
        let alias = attributes.alias.unwrap_or_else(|| {
            self.unnamed_entries += 1;
            self.unnamed_entries.to_string()
        });
        self.entries.insert(alias, entry);
        Ok(())
    }

    fn add_key(&mut self, key: StoredKey) -> usize {
        self.contents.keys.push(KeyEntry { key, leaf: None, chain: None });
        self.contents.keys.len() - 1
    }

    fn implied_key_id(&self) -> Option<Vec<u8>> {
        (self.encrypted_keys == 1).then(|| IMPLIED_KEY_ID.to_vec())
    }

    fn into_contents(mut self) -> Contents {
        for (alias, entry) in &self.entries {
            let trusted = match entry {
                Entry::Key { index, id } => {
                    let leaf = self.certificate_of(alias, id);
                    self.contents.keys[*index].leaf = leaf;
                    leaf
                }
                Entry::Trusted { index } => Some(*index),
                Entry::Secret => None,
            };
            self.contents.trusted.extend(trusted);
        }
        self.contents
    }

    /// The first certificate with a key's ID and alias, or the last with its ID, or with its alias.
    fn certificate_of(&self, alias: &str, id: &[u8]) -> Option<usize> {
        let has_id = |(_, bag): &&(usize, Attributes)| bag.key_id.as_deref() == Some(id);
        let has_alias = |(_, bag): &&(usize, Attributes)| bag.alias.as_deref() == Some(alias);
        (self.unmarked.iter().filter(has_id).find(has_alias))
            .or_else(|| self.unmarked.iter().rfind(has_id))
            .or_else(|| self.unmarked.iter().rfind(has_alias))
            .map(|(index, _)| *index)
    }
}

#[derive(Default)]
struct Attributes {
    /// In lower case.
    alias: Option<String>,
    key_id: Option<Vec<u8>>,
    is_trusted: bool,
}

impl Attributes {
    fn of(bag: Element<'_>) -> Result<Self, StoreError> {
        let mut found = Self::default();
        for attribute in bag.children()?.get(2).map_or(Ok(Vec::new()), |set| set.children())? {
            let [name, values] = attribute.fields()?;
            match name.identifier()?.as_str() {
                FRIENDLY_NAME => {
                    let bytes = values.inner()?.bytes()?;
                    let units: Vec<_> =
                        bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect();
                    found.alias = Some(String::from_utf16_lossy(&units).to_lowercase());
                }
                LOCAL_KEY_ID => found.key_id = Some(values.inner()?.bytes()?),
                TRUSTED_KEY_USAGE => found.is_trusted = true,
                _ => {}
            }
        }
        Ok(found)
    }
}
