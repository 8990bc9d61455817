//! The entries of a store, in the same form for every format.

use std::{collections::BTreeSet, ops::Range};

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The limit for the entries of a JKS file, and for the bags of a PKCS#12 file.
pub(super) const MAX_ENTRIES: usize = 10_000;

/// Why a store or one of its keys cannot be read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StoreError {
    /// A checksum or a decryption failed. Damage can have the same effect.
    Password,
    Damaged(&'static str),
    /// The object identifier of an unsupported algorithm or content type.
    Algorithm(String),
    /// A private or secret key in a JCEKS file.
    JceksKey,
    /// A PEM key with a `Proc-Type` header.
    LegacyEncryption,
    TooManyEntries,
    TooCostly,
}

#[derive(Default)]
pub(super) struct Contents {
    pub(super) keys: Vec<KeyEntry>,
    /// Every certificate, including those that are not trusted.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// The indexes of the certificates that Java trusts if this is a trust store.
    pub(super) trusted: BTreeSet<usize>,
}

pub(super) struct KeyEntry {
    pub(super) key: StoredKey,
    /// The index of the key's certificate, if the store links the two.
    pub(super) leaf: Option<usize>,
    /// The indexes of the certificates that form its chain, if the store lists them.
    pub(super) chain: Option<Range<usize>>,
}

/// A key is decrypted only if it is used, because a trust store has no key password.
pub(super) enum StoredKey {
    Plain(PrivateKeyDer<'static>),
    /// An `EncryptedPrivateKeyInfo` from PEM or PKCS#12.
    Encrypted(Vec<u8>),
    Jks(Vec<u8>),
    LegacyPem,
}

impl Contents {
    /// Adds a certificate and returns its index.
    pub(super) fn add_certificate(&mut self, der: Vec<u8>) -> Result<usize, StoreError> {
        if X509Certificate::from_der(&der).is_err() {
            return Err(StoreError::Damaged("one of its certificates is malformed"));
        }
        self.certificates.push(der.into());
        Ok(self.certificates.len() - 1)
    }

    /// The keys, starting with those that have a certificate.
    pub(super) fn ordered_keys(&self) -> Vec<&KeyEntry> {
        let mut keys = Vec::from_iter(&self.keys);
        keys.sort_by_key(|entry| entry.leaf.is_none());
        keys
    }

    /// The certificates that may form the chain of `key`, with its own first.
    pub(super) fn chain_candidates(&self, key: Option<&KeyEntry>) -> Vec<CertificateDer<'static>> {
        let leaf = key.and_then(|entry| entry.leaf);
        let chain = key.and_then(|entry| entry.chain.clone());
        let others = chain.unwrap_or(0..self.certificates.len()).filter(|at| Some(*at) != leaf);
        leaf.into_iter().chain(others).map(|at| self.certificates[at].clone()).collect()
    }
}
