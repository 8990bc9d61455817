//! The description of a topology's processors (KIP-1331), which members send for tools to show.
//!
//! It is stored in the topology's record, encoded as a request that has no other field. It is
//! therefore replicated, charged and deleted with its group.

use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    error::ResponseError,
    messages::GroupId,
    protocol::{Decodable, Encodable},
};
use ottla_core::protocol::generated::{
    StreamsGroupTopologyDescriptionUpdateRequest as Request,
    streams_group_describe_response as described,
    streams_group_topology_description_update_request::TopologyDescriptionNode as Node,
};

use super::{
    Rejection,
    state::{Change, StoredTopology, Streams},
};
use crate::{
    coordinator::Effects,
    group::{GroupShard, Str, managed::is_blank, own},
};

/// With the largest topology, the record still fits into a batch of the default size.
const MAX_BYTES: usize = 384 << 10;
const UPDATE_FAILED: ResponseError = ResponseError::Unknown(135);

const SOURCE: i8 = 1;
const PROCESSOR: i8 = 2;
const SINK: i8 = 3;

/// A validated StreamsGroupTopologyDescriptionUpdate.
#[derive(Debug, Clone)]
pub struct DescriptionUpdate {
    pub(crate) group: GroupId,
    member: Str,
    topology_epoch: i32,
    /// Kafka reports a defect of the description only to a member with the right epoch.
    encoded: Result<Bytes, Rejection>,
}

impl DescriptionUpdate {
    /// # Errors
    /// If an id is blank.
    pub fn new(request: Request) -> Result<Self, Rejection> {
        if is_blank(&request.member_id) {
            return Err(invalid("MemberId can't be empty."));
        }
        if is_blank(&request.group_id) {
            return Err(invalid("GroupId can't be empty."));
        }
        let stored = Request::default().with_topology_description(request.topology_description);
        Ok(Self {
            group: request.group_id,
            member: own(&request.member_id),
            topology_epoch: request.topology_epoch,
            encoded: encode(&stored),
        })
    }
}

fn invalid(message: impl Into<String>) -> Rejection {
    Rejection::new(ResponseError::InvalidRequest, message)
}

fn encode(stored: &Request) -> Result<Bytes, Rejection> {
    let description = &stored.topology_description;
    let mut nodes = description.subtopologies.iter().flat_map(|it| &it.nodes);
    if let Some(node) = nodes.find(|node| !(SOURCE..=SINK).contains(&node.node_type)) {
        return Err(invalid(format!("Unknown topology node type: {}", node.node_type)));
    }
    let mut stores = description.global_stores.iter();
    if stores.any(|it| (it.source.node_type, it.processor.node_type) != (SOURCE, PROCESSOR)) {
        return Err(invalid("Global store must be composed of a source and a processor node."));
    }
    let mut bytes = BytesMut::new();
    if stored.encode(&mut bytes, 0).is_err() || bytes.len() > MAX_BYTES {
        let message = format!(
            "A topology description can take at most {MAX_BYTES} bytes. The application runs \
             without one."
        );
        return Err(Rejection::new(UPDATE_FAILED, message));
    }
    Ok(Bytes::copy_from_slice(&bytes))
}

/// A stored description in the form of StreamsGroupDescribe. `None` if it is malformed.
pub(super) fn decode(stored: &Bytes) -> Option<described::TopologyDescription> {
    let description = Request::decode(&mut stored.clone(), 0).ok()?.topology_description;
    let subtopologies = description.subtopologies.into_iter().map(|it| {
        described::TopologyDescriptionSubtopology::default()
            .with_subtopology_id(it.subtopology_id)
            .with_nodes(it.nodes.into_iter().map(node).collect())
    });
    let stores = description.global_stores.into_iter().map(|it| {
        described::TopologyDescriptionGlobalStore::default()
            .with_source(node(it.source))
            .with_processor(node(it.processor))
    });
    let description = described::TopologyDescription::default();
    Some(
        description
            .with_subtopologies(subtopologies.collect())
            .with_global_stores(stores.collect()),
    )
}

fn node(node: Node) -> described::TopologyDescriptionNode {
    described::TopologyDescriptionNode::default()
        .with_name(node.name)
        .with_node_type(node.node_type)
        .with_source_topics(node.source_topics)
        .with_sink_topic(node.sink_topic)
        .with_stores(node.stores)
        .with_successors(node.successors)
}

impl GroupShard {
    pub(crate) fn update_description(
        &mut self,
        request: DescriptionUpdate,
        out: &mut Effects<Self>,
    ) -> Result<(), Rejection> {
        self.check_streams_enabled()?;
        let update = self.decided.streams.begin_update(&request.group);
        let mut update = update.ok_or_else(|| self.no_such_group::<Streams>(&request.group))?;
        update.find_member(&request.member, None)?;
        let topology = update.topology()?;
        if request.topology_epoch != topology.epoch() {
            return Err(invalid(format!(
                "Topology epoch {} does not match the group's current topology epoch {}.",
                request.topology_epoch,
                topology.epoch()
            )));
        }
        // The other members would send the same description, so a rejected one counts as well.
        self.streams.entry(&update.id).description_due = None;
        let description = request.encoded?;
        if update.group.description() != Some(&description) {
            let stored = StoredTopology { topology, description: Some(description) };
            update.push(Change::Detail(Some(stored)));
            self.admit_streams_update(&update)
                .map_err(|error| Rejection::new(UPDATE_FAILED, error.to_string()))?;
            self.write_streams_update(update, out);
        }
        Ok(())
    }
}
