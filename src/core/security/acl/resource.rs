//! The resources that ACLs protect, and the operations on them.

use std::fmt;

use kafka_protocol::ResponseError;

use super::wire_enum;

/// The name of the only cluster resource.
pub const CLUSTER_NAME: &str = "kafka-cluster";

wire_enum! {
    /// An operation on a resource. `All` appears only in ACLs.
    Operation {
        All = 2 "ALL",
        Read = 3 "READ",
        Write = 4 "WRITE",
        Create = 5 "CREATE",
        Delete = 6 "DELETE",
        Alter = 7 "ALTER",
        Describe = 8 "DESCRIBE",
        ClusterAction = 9 "CLUSTER_ACTION",
        DescribeConfigs = 10 "DESCRIBE_CONFIGS",
        AlterConfigs = 11 "ALTER_CONFIGS",
        IdempotentWrite = 12 "IDEMPOTENT_WRITE",
        CreateTokens = 13 "CREATE_TOKENS",
        DescribeTokens = 14 "DESCRIBE_TOKENS",
        TwoPhaseCommit = 15 "TWO_PHASE_COMMIT",
    }
}

wire_enum! {
    /// A kind of resource.
    ResourceType {
        Topic = 2 "TOPIC",
        Group = 3 "GROUP",
        Cluster = 4 "CLUSTER",
        TransactionalId = 5 "TRANSACTIONAL_ID",
        DelegationToken = 6 "DELEGATION_TOKEN",
        User = 7 "USER",
        // Differs from Kafka: a subject of the Schema Registry.
        Subject = 100 "SUBJECT",
        // Differs from Kafka: an ACL on a role makes its principal a member.
        Role = 101 "ROLE",
        // Differs from Kafka: a topic, of which the console shows only the listed fields.
        MaskedTopic = 102 "MASKED_TOPIC",
    }
}

impl ResourceType {
    /// The types that Kafka's clients do not know. Only a filter with such a type selects its ACLs.
    pub const HIDDEN: [Self; 3] = [Self::Subject, Self::Role, Self::MaskedTopic];

    /// The operations that apply to resources of this type, besides `All`.
    #[must_use]
    pub const fn operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            Self::Topic => {
                &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]
            }
            Self::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::Cluster => &[
                Create,
                Alter,
                Describe,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            Self::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            Self::DelegationToken => &[Describe],
            Self::User => &[CreateTokens, DescribeTokens],
            Self::Subject => &[Read, Write, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::Role => &[],
            Self::MaskedTopic => &[Read],
        }
    }

    /// The error code for a denied operation on a resource of this type.
    #[must_use]
    pub const fn denied(self) -> ResponseError {
        match self {
            Self::Topic | Self::MaskedTopic => ResponseError::TopicAuthorizationFailed,
            Self::Group => ResponseError::GroupAuthorizationFailed,
            Self::Cluster | Self::Subject | Self::Role => ResponseError::ClusterAuthorizationFailed,
            Self::TransactionalId => ResponseError::TransactionalIdAuthorizationFailed,
            Self::DelegationToken | Self::User => ResponseError::DelegationTokenAuthorizationFailed,
        }
    }
}

/// One resource, which need not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resource<'a> {
    pub kind: ResourceType,
    pub name: &'a str,
}

impl<'a> Resource<'a> {
    /// The cluster.
    pub const CLUSTER: Self = Self { kind: ResourceType::Cluster, name: CLUSTER_NAME };

    #[must_use]
    pub const fn topic(name: &'a str) -> Self {
        Self { kind: ResourceType::Topic, name }
    }

    #[must_use]
    pub const fn group(name: &'a str) -> Self {
        Self { kind: ResourceType::Group, name }
    }

    #[must_use]
    pub const fn subject(name: &'a str) -> Self {
        Self { kind: ResourceType::Subject, name }
    }

    #[must_use]
    pub const fn transactional_id(name: &'a str) -> Self {
        Self { kind: ResourceType::TransactionalId, name }
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.kind, self.name)
    }
}
