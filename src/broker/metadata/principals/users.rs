//! SCRAM credentials in the metadata: their record, and their keys in the store.

use std::{fmt, sync::Arc};

use ottla_core::security::scram::{ScramCredential, ScramHash};

use crate::{MetadataDelta, MetadataImage, Write, records::encode_record, store};

/// A user's name and a mechanism.
pub(crate) type CredentialKey = (Arc<str>, ScramHash);

/// Sets or removes one credential of a user. `Debug` hides the keys.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct UserScramCredentialRecord {
    #[prost(string, tag = "1")]
    pub name: String,
    /// Kafka's wire code.
    #[prost(int32, tag = "2")]
    pub mechanism: i32,
    #[prost(bytes = "vec", tag = "3")]
    pub salt: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    pub stored_key: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    pub server_key: Vec<u8>,
    #[prost(uint32, tag = "6")]
    pub iterations: u32,
    #[prost(bool, tag = "7")]
    pub removed: bool,
}

impl UserScramCredentialRecord {
    /// A `credential` of `None` removes it.
    pub fn new(name: &str, hash: ScramHash, credential: Option<&ScramCredential>) -> Self {
        let key = Self { name: name.to_owned(), mechanism: hash.code().into(), ..Self::default() };
        match credential.cloned() {
            Some(ScramCredential { salt, stored_key, server_key, iterations }) => {
                Self { salt, stored_key, server_key, iterations, ..key }
            }
            None => Self { removed: true, ..key },
        }
    }
}

impl fmt::Debug for UserScramCredentialRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserScramCredentialRecord")
            .field("name", &self.name)
            .field("mechanism", &self.mechanism)
            .field("removed", &self.removed)
            .finish_non_exhaustive()
    }
}

impl MetadataImage {
    pub fn scram_credential(&self, user: &str, hash: ScramHash) -> Option<&ScramCredential> {
        self.scram_credentials.get(&(Arc::from(user), hash))
    }

    /// Whether `user` has a credential for any mechanism.
    pub fn has_scram_user(&self, user: &str) -> bool {
        ScramHash::ALL.into_iter().any(|hash| self.scram_credential(user, hash).is_some())
    }

    /// The users that have a credential, sorted and each once.
    pub fn scram_users(&self) -> impl Iterator<Item = &str> {
        let mut previous = None;
        let users = self.scram_credentials.keys().map(|(user, _)| &**user);
        users.filter(move |user| previous.replace(*user) != Some(*user))
    }

    pub(crate) fn write_scram_credential(&self, (user, hash): &CredentialKey) -> Write {
        let key = [&[store::SCRAM_CREDENTIAL, *hash as u8], user.as_bytes()].concat();
        let record = |one| UserScramCredentialRecord::new(user, *hash, Some(one)).into();
        (key, self.scram_credential(user, *hash).map(|one| encode_record(record(one))))
    }
}

impl MetadataDelta {
    pub(crate) fn change_scram_credential(&mut self, record: &UserScramCredentialRecord) {
        let UserScramCredentialRecord { name, salt, stored_key, server_key, iterations, .. } =
            record.clone();
        let hash = i8::try_from(record.mechanism).ok().and_then(ScramHash::from_code);
        let key = (Arc::from(name), hash.expect("the controller writes only known mechanisms"));
        if record.removed {
            self.after.scram_credentials.remove(&key);
        } else {
            let credential = ScramCredential { salt, stored_key, server_key, iterations };
            self.after.scram_credentials.insert(key.clone(), credential);
        }
        self.scram_credentials.insert(key);
    }
}
