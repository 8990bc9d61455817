//! Chooses the metadata that a backup holds.
//!
//! It leaves out what a restore has no use for: brokers, leaders, ISRs, reassignments and the
//! heartbeat's token. One record keeps what the brokers require of clients.

use ottla_core::base::LeaderEpoch;
use ottla_metadata::{
    Batch, ConfigResourceType, MetadataImage, Record,
    records::{ConfigRecord, PartitionRecord},
    remote::heartbeat_record,
};

/// The records of a backup. They include the secrets.
pub(super) fn select(image: &MetadataImage) -> Batch {
    let (mut records, token) = (image.records(), heartbeat_record(image.heartbeat_token()));
    records.retain_mut(|record| match record {
        Record::RegisterBroker(_)
        | Record::Security(_)
        | Record::Request(_)
        | Record::VoterExclusion(_) => false,
        Record::Partition(partition) => {
            partition.replicas.retain(|node| !partition.removing_replicas.contains(node));
            let (at, leader_epoch) = (partition.partition(), partition.leader_epoch);
            let restoring = PartitionRecord::restoring(at, &partition.replicas, LeaderEpoch(0));
            *partition = PartitionRecord { leader_epoch, ..restoring };
            true
        }
        Record::Pin(pin) => {
            pin.previous_replicas.clear();
            true
        }
        other => *other != token,
    });
    records.extend(image.security_record().map(Record::from));
    Batch { metadata_version: image.metadata_version(), records }
}

/// Whether it sets a config of one broker or of all.
pub(super) fn is_broker_config(config: &ConfigRecord) -> bool {
    config.resource_type == i32::from(ConfigResourceType::Broker.wire())
}

pub(super) fn describe_config(config: &ConfigRecord) -> String {
    match &*config.resource_name {
        "" => format!("the cluster-wide {}", config.name),
        node => format!("{} of node {node}", config.name),
    }
}
