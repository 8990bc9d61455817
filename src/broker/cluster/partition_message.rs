//! Declares the protobuf messages that start with a partition's ID. Protobuf cannot inline a message.

/// Declares a message with the ID in tags 1 to 3, followed by the given fields.
macro_rules! partition_message {
    ($visibility:vis struct $name:ident { $($fields:tt)* }) => {
        #[derive(Clone, Copy, PartialEq, prost::Message)]
        $visibility struct $name {
            #[prost(fixed64, tag = "1")]
            topic_high: u64,
            #[prost(fixed64, tag = "2")]
            topic_low: u64,
            #[prost(int32, tag = "3")]
            partition: i32,
            $($fields)*
        }

        impl From<ottla_core::base::TopicPartition> for $name {
            fn from(id: ottla_core::base::TopicPartition) -> Self {
                let mut message = Self::default();
                (message.topic_high, message.topic_low) = id.topic.0.as_u64_pair();
                message.partition = id.partition.0;
                message
            }
        }

        impl $name {
            const fn id(self) -> ottla_core::base::TopicPartition {
                let topic = uuid::Uuid::from_u64_pair(self.topic_high, self.topic_low);
                ottla_core::base::TopicPartition {
                    topic: ottla_core::base::TopicId(topic),
                    partition: ottla_core::base::PartitionIndex(self.partition),
                }
            }
        }
    };
}

pub(super) use partition_message;
