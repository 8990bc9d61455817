//! ACLs in the metadata: their record, and their keys in the store.

use ottla_core::security::acl::{Acl, AclError, AclSet, WireAcl};
use prost::Message as _;

use crate::{MetadataDelta, MetadataImage, Write, records::encode_record, store};

/// Adds or removes an ACL. The numbers are Kafka's wire codes.
// Differs from Kafka: an ACL has no id, because its fields identify it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AccessControlEntryRecord {
    #[prost(int32, tag = "1")]
    pub resource_type: i32,
    #[prost(int32, tag = "2")]
    pub pattern_type: i32,
    #[prost(string, tag = "3")]
    pub resource_name: String,
    #[prost(string, tag = "4")]
    pub principal: String,
    #[prost(string, tag = "5")]
    pub host: String,
    #[prost(int32, tag = "6")]
    pub operation: i32,
    #[prost(int32, tag = "7")]
    pub permission: i32,
    #[prost(bool, tag = "8")]
    pub removed: bool,
}

impl AccessControlEntryRecord {
    pub fn new(acl: &Acl, removed: bool) -> Self {
        Self {
            resource_type: acl.resource_type.code().into(),
            pattern_type: acl.pattern_type.code().into(),
            resource_name: acl.resource_name.to_string(),
            principal: acl.principal.to_string(),
            host: acl.hosts.as_str().to_owned(),
            operation: acl.operation.code().into(),
            permission: acl.permission.code().into(),
            removed,
        }
    }

    pub fn acl(&self) -> Result<Acl, AclError> {
        let code = |code: i32| i8::try_from(code).unwrap_or(0);
        Acl::try_from(WireAcl {
            resource_type: code(self.resource_type),
            pattern_type: code(self.pattern_type),
            resource_name: &self.resource_name,
            principal: &self.principal,
            host: &self.host,
            operation: code(self.operation),
            permission: code(self.permission),
        })
    }
}

impl MetadataImage {
    pub const fn acls(&self) -> &AclSet {
        &self.acls
    }

    /// The key is the encoded record, which identifies the ACL.
    pub(crate) fn write_acl(&self, acl: &Acl) -> Write {
        let record = AccessControlEntryRecord::new(acl, false);
        let key = [&[store::ACL][..], &record.encode_to_vec()].concat();
        (key, self.acls.contains(acl).then(|| encode_record(record.into())))
    }
}

impl MetadataDelta {
    pub(crate) fn change_acl(&mut self, record: &AccessControlEntryRecord) {
        let acl = record.acl().expect("the controller writes only valid ACLs");
        if record.removed {
            self.after.acls.remove(&acl);
            self.disown_acl(&acl);
        } else {
            self.after.acls.insert(acl.clone());
        }
        self.acls.insert(acl);
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::security::acl::{Operation, PatternType, ResourceType};

    use super::*;

    #[test]
    fn the_records_of_level_6_keep_their_bytes() {
        let member = Acl::membership("billing", "Group:/eng/pay".parse().unwrap());
        let masked = Acl {
            resource_type: ResourceType::MaskedTopic,
            pattern_type: PatternType::Prefixed,
            operation: Operation::Read,
            ..Acl::membership("orders.", "Role:support".parse().unwrap())
        };
        let fixture =
            include_str!("../../../../tests/release/fixtures/metadata-version-6-acls.txt");
        assert_eq!(fixture.lines().count(), 2);
        for (line, acl) in fixture.lines().zip([member, masked]) {
            let bytes = line.split(' ').map(|byte| u8::from_str_radix(byte, 16).unwrap());
            let record = AccessControlEntryRecord::decode(&*Vec::from_iter(bytes)).unwrap();
            assert_eq!(record, AccessControlEntryRecord::new(&acl, false));
            assert_eq!(record.acl(), Ok(acl));
        }
    }
}
