//! Every tagged field that Ottla adds to Kafka's messages and records (KIP-482).
//!
//! Kafka assigns tags from 0 and skips those that it does not know, so Ottla's start at 10,000. A tag
//! is unique only within its message. A released number never changes and is never reused, because
//! other releases send it or have stored it.

/// Defines a constant for each entry: `NAME = number in [messages];`.
///
/// An API's name stands for its request, its response and the structures in them. A record's name
/// includes its structures too.
macro_rules! tags {
    ($($(#[$doc:meta])+ $name:ident = $number:literal in [$($message:ident),+];)+) => {
        $(
            $(#[$doc])+
            pub const $name: i32 = $number;
        )+

        /// Each entry's name, number and messages.
        #[cfg(test)]
        const TABLE: &[(&str, i32, &[&str])] =
            &[$((stringify!($name), $name, &[$(stringify!($message)),+])),+];
    };
}

tags! {
    // Requests to the controller.

    /// A broker's reports about its logs.
    LOG_REPORTS = 10_000 in [AlterPartition];
    /// A node's request about tiered storage.
    TIERING_REQUEST = 10_001 in [AlterPartition];
    /// A step of a restore from the object store. In the response, the error message.
    RESTORE_REQUEST = 10_010 in [AlterPartition];
    /// Present and empty while a log directory of the broker is full or hangs.
    FAULTY_DISK = 10_001 in [BrokerHeartbeat];

    // Requests of clients and commands.

    /// Retired. In a partition's response, it meant that the broker had forwarded the records.
    FORWARDED = 10_000 in [Produce];
    /// How far a partition's followers are behind its leader.
    FOLLOWER_LAGS = 10_482 in [DescribeLogDirs];
    /// Pins or unpins partitions, marks a planned move, or lists the pinned partitions.
    PINS = 10_483 in [AlterPartitionReassignments, ListPartitionReassignments];
    /// The reports and voter changes of `ottla cluster` and `ottla quorum`.
    OPERATOR = 10_484 in [DescribeQuorum, AddRaftVoter, RemoveRaftVoter];
    /// Lists the controller-only nodes, or names the one to relay the request to.
    NODES = 10_485 in [DescribeCluster, DescribeLogDirs];
    /// The query and the listing of `ottla connection list`.
    CONNECTIONS = 10_486 in [DescribeQuorum];
    /// A node's facts about its host, for `ottla doctor`.
    NODE_REPORT = 10_490 in [DescribeLogDirs];
    /// A command of `ottla link`, and its result.
    LINK_ADMIN = 10_491 in [DescribeQuorum];
    /// A request of `ottla topic damage` or `ottla topic accept-loss`, and its result.
    DAMAGE = 10_492 in [DescribeQuorum];
    /// The request and the verdict of `ottla node can-stop`.
    CAN_STOP = 10_497 in [DescribeQuorum];
    /// The request and the reports of `ottla topic restore`.
    TOPIC_RESTORE = 10_498 in [DescribeQuorum];
    /// The sizes of partitions in the object store, and the state of tiered storage.
    TIERING_REPORT = 10_499 in [DescribeLogDirs];
    /// A node's log, metrics or view of the caller, for `ottla debug bundle` and `ottla apply`.
    DIAGNOSTICS = 10_510 in [DescribeLogDirs];
    /// The steps of a dry run. In the response, the first rejection.
    DRY_RUN = 10_511 in [CreateTopics];
    /// Requests the caller's groups, for Connect and SQL. In the response, `acl::Groups::encode`.
    CALLER_GROUPS = 10_512 in [DescribeCluster];
    /// Present and empty if the operator has seen the ACLs that `ottla.roles.version` activates.
    ROLES_REVIEWED = 10_513 in [UpdateFeatures];
    /// The groups of another owner, as `acl::Groups::encode`. From level 7, the token keeps them.
    OWNER_GROUPS = 10_520 in [CreateDelegationToken];
    /// Marks a request of the link service between the handler and the shard. It is never encoded.
    FROM_LINK = -1 in [OffsetCommit, OffsetFetch];

    // Records of `__consumer_offsets`.

    /// When the offset expires.
    OFFSET_EXPIRY = 10_000 in [OffsetCommitValue];
    /// The leader epoch and the copied offset of a commit in a read-only mirror.
    OFFSET_MIRROR = 10_001 in [OffsetCommitValue];
    /// The owner whose memory budget the offset or the group counts against.
    GROUP_OWNER = 10_002 in [
        OffsetCommitValue,
        GroupMetadataValue,
        ConsumerGroupMetadataValue,
        ShareGroupMetadataValue,
        StreamsGroupMetadataValue
    ];
    /// The state epoch of a share group's partitions.
    SHARE_GROUP_STATE_EPOCH = 10_003 in [ShareGroupStatePartitionMetadataValue];
    /// The start offsets of a topic's partitions that are being initialized.
    SHARE_GROUP_START_OFFSETS = 10_004 in [ShareGroupStatePartitionMetadataValue];
    /// The partition count of a topic whose share state is being deleted.
    SHARE_GROUP_PARTITION_COUNT = 10_005 in [ShareGroupStatePartitionMetadataValue];
    /// The description of a Streams group's topology.
    TOPOLOGY_DESCRIPTION = 10_003 in [StreamsGroupTopologyValue];

    // Records of `__share_group_state`.

    /// The owner whose memory budget the share partition counts against.
    SHARE_STATE_OWNER = 10_001 in [ShareSnapshotValue];
    /// The start offset of the initialization, unless that is -1.
    SHARE_STATE_INITIAL_OFFSET = 10_002 in [ShareSnapshotValue];
    /// The leader epoch before the initialization, unless there was none.
    SHARE_STATE_FORMER_LEADER_EPOCH = 10_003 in [ShareSnapshotValue];

    // Records of `__transaction_state`.

    /// The previous producer epoch, which identifies a retry after a failover.
    TRANSACTION_PREVIOUS_EPOCH = 10_000 in [TransactionLogValue];
    /// The owner whose memory budget the transactional id counts against.
    TRANSACTION_OWNER = 10_001 in [TransactionLogValue];
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn no_message_has_a_number_twice() {
        let mut names = BTreeMap::new();
        for &(name, number, messages) in TABLE {
            for &message in messages {
                let other = names.insert((message, number), name);
                assert_eq!(other, None, "{name} reuses tag {number} of {message}");
            }
        }
    }

    #[test]
    fn released_numbers_do_not_change() {
        let released = [
            (LOG_REPORTS, 10_000),
            (TIERING_REQUEST, 10_001),
            (RESTORE_REQUEST, 10_010),
            (FORWARDED, 10_000),
            (FOLLOWER_LAGS, 10_482),
            (PINS, 10_483),
            (OPERATOR, 10_484),
            (NODES, 10_485),
            (CONNECTIONS, 10_486),
            (NODE_REPORT, 10_490),
            (LINK_ADMIN, 10_491),
            (DAMAGE, 10_492),
            (CAN_STOP, 10_497),
            (TOPIC_RESTORE, 10_498),
            (TIERING_REPORT, 10_499),
            (DIAGNOSTICS, 10_510),
            (DRY_RUN, 10_511),
            (OFFSET_EXPIRY, 10_000),
            (OFFSET_MIRROR, 10_001),
            (GROUP_OWNER, 10_002),
            (SHARE_GROUP_STATE_EPOCH, 10_003),
            (SHARE_GROUP_START_OFFSETS, 10_004),
            (SHARE_GROUP_PARTITION_COUNT, 10_005),
            (TOPOLOGY_DESCRIPTION, 10_003),
            (SHARE_STATE_OWNER, 10_001),
            (SHARE_STATE_INITIAL_OFFSET, 10_002),
            (SHARE_STATE_FORMER_LEADER_EPOCH, 10_003),
            (TRANSACTION_PREVIOUS_EPOCH, 10_000),
            (TRANSACTION_OWNER, 10_001),
        ];
        for (row, (number, released_number)) in released.into_iter().enumerate() {
            assert_eq!(number, released_number, "the tag in row {row} has changed");
        }
    }
}
