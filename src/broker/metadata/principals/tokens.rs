//! Delegation tokens in the metadata: their record, and their keys in the store.
//!
//! The metadata holds no secret of a token. Brokers derive its HMAC from its id.

use std::sync::Arc;

use imbl::OrdMap;

use crate::{MetadataDelta, MetadataImage, Write, records::encode_record, store};

/// Creates, replaces or removes a delegation token. Times are milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DelegationTokenRecord {
    #[prost(string, tag = "1")]
    pub token_id: String,
    /// The principal that a client acts as if it logs in with the token.
    #[prost(string, tag = "2")]
    pub owner: String,
    /// The principal that created the token.
    #[prost(string, tag = "3")]
    pub requester: String,
    /// The principals that may renew and expire the token, besides its owner.
    #[prost(string, repeated, tag = "4")]
    pub renewers: Vec<String>,
    #[prost(int64, tag = "5")]
    pub issue_timestamp_ms: i64,
    /// No renewal extends the token beyond this time.
    #[prost(int64, tag = "6")]
    pub max_timestamp_ms: i64,
    /// Never later than `max_timestamp_ms`.
    #[prost(int64, tag = "7")]
    pub expiry_timestamp_ms: i64,
    /// If set, only `token_id` has a meaning.
    #[prost(bool, tag = "8")]
    pub removed: bool,
    /// The groups of the owner's login, or those that another requester named. Their DENY rules
    /// apply to the token. Needs level 7.
    #[prost(string, repeated, tag = "9")]
    pub groups: Vec<String>,
}

impl DelegationTokenRecord {
    pub fn removal(token_id: &str) -> Self {
        Self { token_id: token_id.to_owned(), removed: true, ..Self::default() }
    }

    pub const fn is_expired(&self, now_ms: i64) -> bool {
        self.expiry_timestamp_ms < now_ms
    }

    /// Whether `principal` may renew and expire the token. As in Kafka, its requester may not.
    pub fn is_renewable_by(&self, principal: &str) -> bool {
        self.owner == principal || self.renewers.iter().any(|renewer| renewer == principal)
    }

    /// Whether `principal` is the owner, the requester or a renewer.
    pub fn involves(&self, principal: &str) -> bool {
        self.requester == principal || self.is_renewable_by(principal)
    }
}

/// Tokens by id, including expired ones that are not removed yet.
pub type DelegationTokens = OrdMap<Arc<str>, Arc<DelegationTokenRecord>>;

impl MetadataImage {
    /// Whether a token's record may have groups.
    pub fn tokens_have_groups(&self) -> bool {
        self.metadata_version() >= 7
    }

    pub const fn delegation_tokens(&self) -> &DelegationTokens {
        &self.delegation_tokens
    }

    pub(crate) fn write_delegation_token(&self, id: &str) -> Write {
        let token = self.delegation_tokens.get(id);
        let value = token.map(|token| encode_record(DelegationTokenRecord::clone(token).into()));
        ([&[store::DELEGATION_TOKEN], id.as_bytes()].concat(), value)
    }
}

impl MetadataDelta {
    pub(crate) fn change_delegation_token(&mut self, record: &DelegationTokenRecord) {
        let id: Arc<str> = record.token_id.as_str().into();
        if record.removed {
            self.after.delegation_tokens.remove(&id);
        } else {
            self.after.delegation_tokens.insert(Arc::clone(&id), Arc::new(record.clone()));
        }
        self.delegation_tokens.insert(id);
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn the_record_of_level_7_keeps_its_bytes() {
        let fixture =
            include_str!("../../../../tests/release/fixtures/metadata-version-7-token.txt");
        let bytes = fixture.split_whitespace().map(|byte| u8::from_str_radix(byte, 16).unwrap());
        let expected = DelegationTokenRecord {
            token_id: "id".to_owned(),
            owner: "User:a".to_owned(),
            groups: vec!["/eng".to_owned()],
            ..DelegationTokenRecord::default()
        };
        assert_eq!(DelegationTokenRecord::decode(&*Vec::from_iter(bytes)).unwrap(), expected);
    }
}
