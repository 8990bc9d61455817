//! Password-based encryption and MACs of PKCS#5 (RFC 8018) and PKCS#12 (RFC 7292, appendix B).

use cbc::cipher::{
    BlockCipherDecrypt, BlockModeDecrypt as _, KeyInit, KeyIvInit as _, block_padding::Pkcs7,
};
use hmac::{
    Mac as _, SimpleHmac,
    digest::{Digest, FixedOutputReset, block_api::BlockSizeUser},
};
use pkcs8::{PrivateKeyInfoRef, der::Decode as _, pkcs5::pbes2};
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use sha1::Sha1;

use super::{
    ber::{Element, SEQUENCE},
    contents::StoreError,
};

/// The iterations for a store's MAC and certificates together, or for one key. Java allows 5
/// million for each.
pub(super) const MAX_ITERATIONS: u32 = 10_000_000;
/// The limit for the product of scrypt's N, r and p, which bounds its memory to 1 GiB.
const MAX_SCRYPT_COST: u64 = 1 << 23;

const PBES2: &str = "1.2.840.113549.1.5.13";
const BAD_PARAMETERS: StoreError = StoreError::Damaged("its encryption parameters are invalid");

/// A password, and the work that deriving keys from it may still take.
pub(super) struct Password<'a> {
    text: &'a str,
    iterations_left: u32,
}

/// The inputs of PKCS#12's key derivation.
struct Derivation {
    password: Vec<u8>,
    salt: Vec<u8>,
    iterations: u32,
}

/// Decrypts an `EncryptedPrivateKeyInfo`.
pub(super) fn decrypt_key(encrypted: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let [algorithm, data] = Element::parse(encrypted)?.fields()?;
    let key = Password::new(password).decrypt(algorithm, &data.bytes()?)?;
    PrivateKeyInfoRef::from_der(&key).map_err(|_| StoreError::Password)?;
    Ok(key)
}

impl<'a> Password<'a> {
    pub(super) const fn new(text: &'a str) -> Self {
        Self { text, iterations_left: MAX_ITERATIONS }
    }

    /// Checks `data` against a `MacData`.
    pub(super) fn verify(&mut self, mac: Element<'_>, data: &[u8]) -> Result<(), StoreError> {
        let [digest, salt] = mac.fields()?;
        let iterations = mac.children()?.get(2).map_or(Ok(1), |count| count.number())?;
        let [algorithm, expected] = digest.fields()?;
        let compute = match algorithm.inner()?.identifier()?.as_str() {
            "1.3.14.3.2.26" => Derivation::mac::<Sha1>,
            "2.16.840.1.101.3.4.2.1" => Derivation::mac::<sha2::Sha256>,
            "2.16.840.1.101.3.4.2.2" => Derivation::mac::<sha2::Sha384>,
            "2.16.840.1.101.3.4.2.3" => Derivation::mac::<sha2::Sha512>,
            "2.16.840.1.101.3.4.2.4" => Derivation::mac::<sha2::Sha224>,
            "2.16.840.1.101.3.4.2.5" => Derivation::mac::<sha2::Sha512_224>,
            "2.16.840.1.101.3.4.2.6" => Derivation::mac::<sha2::Sha512_256>,
            other => return Err(StoreError::Algorithm(other.to_owned())),
        };
        let expected = Some(expected.bytes()?);
        let derivations = self.derivations(salt, iterations)?;
        let is_valid = derivations.iter().any(|one| compute(one, data) == expected);
        is_valid.then_some(()).ok_or(StoreError::Password)
    }

    /// Decrypts an ASN.1 sequence.
    pub(super) fn decrypt(
        &mut self,
        algorithm: Element<'_>,
        data: &[u8],
    ) -> Result<Vec<u8>, StoreError> {
        // A wrong password can give valid padding.
        let is_sequence =
            |plain: &Vec<u8>| Element::parse(plain).is_ok_and(|it| it.tag == SEQUENCE);
        let [name, parameters] = algorithm.fields()?;
        let decrypt = match name.identifier()?.as_str() {
            PBES2 => {
                let plain = self.pbes2(parameters)?.decrypt(self.text, data);
                return plain.ok().filter(is_sequence).ok_or(StoreError::Password);
            }
            "1.2.840.113549.1.12.1.3" => Derivation::decrypt::<des::TdesEde3, 24>,
            "1.2.840.113549.1.12.1.5" => Derivation::decrypt::<rc2::Rc2, 16>,
            "1.2.840.113549.1.12.1.6" => Derivation::decrypt::<rc2::Rc2, 5>,
            other => return Err(StoreError::Algorithm(other.to_owned())),
        };
        let [salt, iterations] = parameters.fields()?;
        let derivations = self.derivations(salt, iterations.number()?)?;
        let plain = derivations.iter().filter_map(|one| decrypt(one, data)).find(is_sequence);
        plain.ok_or(StoreError::Password)
    }

    fn pbes2(&mut self, parameters: Element<'_>) -> Result<pbes2::Parameters, StoreError> {
        let unsupported = || StoreError::Algorithm(PBES2.to_owned());
        let parsed = pbes2::Parameters::from_der(parameters.encoded).map_err(|_| unsupported())?;
        self.charge(match &parsed.kdf {
            pbes2::Kdf::Pbkdf2(kdf) => kdf.iteration_count,
            pbes2::Kdf::Scrypt(kdf) => {
                let factor = u64::from(kdf.block_size) * u64::from(kdf.parallelization);
                let cost = kdf.cost_parameter.saturating_mul(factor);
                if cost <= MAX_SCRYPT_COST { cost as u32 } else { u32::MAX }
            }
            _ => return Err(unsupported()),
        })?;
        Ok(parsed)
    }

    /// One for each encoding of the password. Some tools omit the terminator of an empty one.
    fn derivations(
        &mut self,
        salt: Element<'_>,
        iterations: u32,
    ) -> Result<Vec<Derivation>, StoreError> {
        self.charge(iterations)?;
        let terminated = self.text.encode_utf16().chain([0]).flat_map(u16::to_be_bytes).collect();
        let encodings = [terminated].into_iter().chain(self.text.is_empty().then(Vec::new));
        encodings
            .map(|password| Ok(Derivation { password, salt: salt.bytes()?, iterations }))
            .collect()
    }

    fn charge(&mut self, iterations: u32) -> Result<(), StoreError> {
        if iterations == 0 {
            return Err(BAD_PARAMETERS);
        }
        self.iterations_left =
            self.iterations_left.checked_sub(iterations).ok_or(StoreError::TooCostly)?;
        Ok(())
    }
}

impl Derivation {
    fn derive<D>(&self, purpose: Pkcs12KeyType, length: usize) -> Option<Vec<u8>>
    where
        D: Digest + FixedOutputReset + BlockSizeUser,
    {
        let iterations = self.iterations.try_into().ok()?;
        derive_key::<D>(&self.password, &self.salt, purpose, iterations, length).ok()
    }

    fn mac<D: Digest + FixedOutputReset + BlockSizeUser>(&self, data: &[u8]) -> Option<Vec<u8>> {
        let key = self.derive::<D>(Pkcs12KeyType::Mac, <D as Digest>::output_size())?;
        let mac = SimpleHmac::<D>::new_from_slice(&key).ok()?;
        Some(mac.chain_update(data).finalize().into_bytes().to_vec())
    }

    fn decrypt<C, const KEY_BYTES: usize>(&self, data: &[u8]) -> Option<Vec<u8>>
    where
        C: KeyInit + BlockCipherDecrypt,
    {
        let key = self.derive::<Sha1>(Pkcs12KeyType::EncryptionKey, KEY_BYTES)?;
        let iv = self.derive::<Sha1>(Pkcs12KeyType::Iv, C::block_size())?;
        cbc::Decryptor::<C>::new_from_slices(&key, &iv).ok()?.decrypt_padded_vec::<Pkcs7>(data).ok()
    }
}
