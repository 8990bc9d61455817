//! The keys of a key store, each with its certificate chain.

use rustls::{
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer},
    sign::CertifiedKey,
};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::{
    CHAIN, KEY, KEY_FILE, KEY_STORE, KEY_STORE_PASSWORD, Store, Warn, contents::KeyEntry, ec_key,
    log, p521_key,
};
use crate::{
    security::Properties,
    tls::{TlsError, distinguished_name},
};

/// Each key has its own key derivation.
const CLIENT_KEYS_MAX: usize = 16;

/// The first private key and its chain, if the settings name any.
pub(in crate::tls) fn identity(
    properties: &Properties,
    provider: &CryptoProvider,
) -> Result<Option<CertifiedKey>, TlsError> {
    Identity::of_server(properties, &mut log)?.map(|found| found.certified(provider)).transpose()
}

/// The private keys and their chains. Only the first has to be usable.
pub(in crate::tls) fn identities(
    properties: &Properties,
    provider: &CryptoProvider,
) -> Result<Vec<CertifiedKey>, TlsError> {
    let all = Identity::of_client(properties, &mut log)?;
    first_and_usable(all.into_iter().map(|found| found.certified(provider)), &mut log)
}

/// A decrypted key, and the certificates from which its chain is built.
pub(super) struct Identity {
    pub(super) key: PrivateKeyDer<'static>,
    key_origin: String,
    pub(super) certificates: Vec<CertificateDer<'static>>,
    chain_origin: String,
}

impl Identity {
    pub(super) fn of_server(
        properties: &Properties,
        warn: Warn<'_>,
    ) -> Result<Option<Self>, TlsError> {
        let (mut found, has_more) = Self::load(properties, 1, warn)?;
        let Some(first) = found.pop() else { return Ok(None) };
        if has_more {
            let served = first.certified(&crate::tls::crypto_provider()).ok();
            let subject = served.and_then(|served| distinguished_name(&served.cert[0]));
            warn(format!(
                "{} has several keys. Ottla uses the first, with the certificate {:?}, but Kafka \
                 may use another; remove the others",
                first.key_origin,
                subject.unwrap_or_default()
            ));
        }
        Ok(Some(first))
    }

    pub(super) fn of_client(
        properties: &Properties,
        warn: Warn<'_>,
    ) -> Result<Vec<Self>, TlsError> {
        let (found, has_more) = Self::load(properties, CLIENT_KEYS_MAX, warn)?;
        if let Some(Self { key_origin, .. }) = found.first().filter(|_| has_more) {
            warn(format!(
                "{key_origin} has more than {CLIENT_KEYS_MAX} keys, and Ottla ignores the rest; \
                 remove those that are not needed"
            ));
        }
        Ok(found)
    }

    /// Decrypts at most `limit` keys. Also returns whether the store has more.
    fn load(
        properties: &Properties,
        limit: usize,
        warn: Warn<'_>,
    ) -> Result<(Vec<Self>, bool), TlsError> {
        let chain = Store::load(properties, CHAIN, KEY_STORE, KEY_STORE_PASSWORD)?;
        let own_key = Store::load(properties, KEY, KEY_FILE, KEY_STORE_PASSWORD)?;
        let Some(store) = own_key.as_ref().or(chain.as_ref()) else { return Ok((vec![], false)) };
        let entries = store.contents.ordered_keys();
        if entries.is_empty() {
            return Err(TlsError::NoKey { origin: store.origin.describe() });
        }
        let load = |entry: &&KeyEntry| {
            let key = store.key(entry, properties, warn)?;
            let chain = chain.as_ref();
            let chain = chain.ok_or(TlsError::NoCertificate { origin: KEY_STORE.into() })?;
            let linked = match own_key {
                Some(_) => chain.contents.ordered_keys().first().copied(),
                None => Some(*entry),
            };
            Ok(Self {
                key,
                key_origin: store.origin.describe(),
                certificates: chain.contents.chain_candidates(linked),
                chain_origin: chain.origin.describe(),
            })
        };
        let loaded: Vec<_> = entries.iter().take(limit).map(load).collect();
        Ok((first_and_usable(loaded.into_iter(), warn)?, entries.len() > limit))
    }

    fn certified(&self, provider: &CryptoProvider) -> Result<CertifiedKey, TlsError> {
        let load = |key| provider.key_provider.load_private_key(key).ok();
        let completed =
            self.certificates.iter().filter_map(|it| ec_key::with_public_key(&self.key, it));
        let key = [self.key.clone_key()].into_iter().chain(completed).find_map(load);
        let key = key.or_else(|| p521_key::load(&self.key));
        let key = key.ok_or(TlsError::UnsupportedKey { origin: self.key_origin.clone() })?;
        let chain = key.public_key().and_then(|public| chain_of(&public, &self.certificates));
        let chain = chain.ok_or(TlsError::NoCertificate { origin: self.chain_origin.clone() })?;
        Ok(CertifiedKey::new(chain, key))
    }
}

/// Fails if the first item does. Warns of the other failures.
fn first_and_usable<T>(
    items: impl Iterator<Item = Result<T, TlsError>>,
    warn: Warn<'_>,
) -> Result<Vec<T>, TlsError> {
    let mut usable = Vec::new();
    for item in items {
        match item {
            Ok(item) => usable.push(item),
            Err(error) if usable.is_empty() => return Err(error),
            Err(error) => warn(format!("ignoring a further key in a key store: {error}")),
        }
    }
    Ok(usable)
}

/// The certificate of a public key, then its issuers. A store may list them in any order.
fn chain_of(
    public_key: &[u8],
    certificates: &[CertificateDer<'static>],
) -> Option<Vec<CertificateDer<'static>>> {
    let parse = |der| Some((X509Certificate::from_der(CertificateDer::as_ref(der)).ok()?.1, der));
    let mut rest: Vec<_> = certificates.iter().filter_map(parse).collect();
    let leaf = rest.iter().position(|(one, _)| one.public_key().raw == public_key)?;
    let mut chain = vec![rest.remove(leaf)];
    while let Some(issuer) = rest.iter().position(|(one, _)| {
        chain
            .iter()
            .any(|(child, _)| child.issuer() == one.subject() && child.issuer() != child.subject())
    }) {
        chain.push(rest.remove(issuer));
    }
    let mut chain: Vec<_> = chain.into_iter().map(|(_, der)| der.clone()).collect();
    chain.dedup();
    Some(chain)
}
