//! What a shard knows of its Streams groups besides their records. A load starts without it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_core::config::{BrokerLayers, StreamsConfig, StreamsGroupConfig};
use ottla_metadata::{GroupSettings, MetadataImage};

use super::{
    configure::Configured,
    size,
    state::{Inputs, StreamsGroup, Task, TaskOffsets},
    topology::Topology,
};
use crate::group::{Str, managed::metadata_hash};

/// A group's settings and topology, resolved against one image.
#[derive(Debug)]
pub(super) struct View {
    image_index: u64,
    pub(super) topology: Arc<Topology>,
    pub(super) config: StreamsGroupConfig,
    pub(super) configured: Configured,
    pub(super) inputs: Inputs,
}

impl View {
    fn new(
        id: &Str,
        topology: Arc<Topology>,
        settings: &GroupSettings,
        image: &MetadataImage,
    ) -> Self {
        let config = settings.streams_group(image, id);
        let configured = Configured::new(&topology, image);
        let mut configs =
            vec![("num.standby.replicas".into(), config.standby_replicas.to_string().into())];
        if !config.rack_aware_tags.is_empty() {
            let tags = config.rack_aware_tags.join(",");
            configs.push(("rack.aware.assignment.tags".into(), tags.into()));
        }
        let inputs = Inputs {
            metadata_hash: metadata_hash(&topology.required_topics(), image),
            validated_topology_epoch: if configured.is_ready() { topology.epoch() } else { -1 },
            configs,
        };
        Self { image_index: image.applied_index(), topology, config, configured, inputs }
    }

    /// The tasks in order, and whether each is stateful. None unless the topology is ready.
    pub(super) fn tasks(&self) -> Vec<(Task, bool)> {
        let subtopologies = self.topology.ids.iter().zip(self.topology.subtopologies());
        let counts = self.configured.tasks.iter().filter(|_| self.configured.is_ready());
        let tasks = subtopologies.zip(counts).flat_map(|((id, subtopology), count)| {
            let is_stateful = !subtopology.state_changelog_topics.is_empty();
            (0..*count).map(move |partition| ((id.clone(), partition), is_stateful))
        });
        tasks.collect()
    }
}

/// The changelog positions that a member last reported.
#[derive(Debug, Clone, Default)]
pub(super) struct ReportedOffsets {
    pub(super) current: TaskOffsets,
    pub(super) end: TaskOffsets,
}

impl ReportedOffsets {
    pub(super) fn bytes(&self) -> u64 {
        size::task_offsets(&self.current) + size::task_offsets(&self.end)
    }
}

/// The transient state of a group that has members.
#[derive(Debug, Default)]
pub(super) struct Transient {
    view: Option<Arc<View>>,
    /// The first member that requested the application's shutdown.
    pub(super) shutdown_by: Option<Str>,
    /// When to ask a member for the topology's description. `None` if there is no need to.
    pub(super) description_due: Option<Duration>,
    offsets: BTreeMap<Str, ReportedOffsets>,
    offsets_bytes: u64,
}

impl Transient {
    pub(super) fn offsets(&self, member: &str) -> Option<&ReportedOffsets> {
        self.offsets.get(member)
    }

    pub(super) fn take_offsets(&mut self, member: &str) -> Option<ReportedOffsets> {
        self.offsets.remove(member).inspect(|former| self.offsets_bytes -= former.bytes())
    }

    pub(super) fn set_offsets(&mut self, member: &Str, offsets: ReportedOffsets) {
        self.take_offsets(member);
        self.offsets_bytes += offsets.bytes();
        self.offsets.insert(member.clone(), offsets);
    }

    /// With the first view, also decides whether to ask for the topology's description.
    pub(super) fn set_view(&mut self, view: &Arc<View>, has_description: bool) {
        if self.view.replace(Arc::clone(view)).is_none() && !has_description {
            self.description_due = Some(Duration::ZERO);
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Transients {
    /// The broker's settings, which do not change while it runs.
    pub(super) config: StreamsConfig,
    groups: BTreeMap<Str, Transient>,
}

impl Default for Transients {
    fn default() -> Self {
        Self { config: StreamsConfig::resolve(BrokerLayers::DEFAULTS), groups: BTreeMap::new() }
    }
}

impl Transients {
    pub(super) fn get(&self, id: &str) -> Option<&Transient> {
        self.groups.get(id)
    }

    pub(super) fn entry(&mut self, id: &Str) -> &mut Transient {
        self.groups.entry(id.clone()).or_default()
    }

    /// The memory that the group's records do not account for.
    pub(crate) fn bytes(&self, id: &str) -> u64 {
        self.groups.get(id).map_or(0, |group| group.offsets_bytes)
    }

    /// The group's last view if it is still valid, or else a new one.
    pub(super) fn view(
        &self,
        id: &Str,
        topology: Arc<Topology>,
        settings: &GroupSettings,
        image: &MetadataImage,
    ) -> Arc<View> {
        let last = self.groups.get(id).and_then(|group| group.view.as_ref()).filter(|view| {
            view.image_index == image.applied_index() && Arc::ptr_eq(&view.topology, &topology)
        });
        last.cloned().unwrap_or_else(|| Arc::new(View::new(id, topology, settings, image)))
    }

    /// Forgets the members that `group` no longer has, and the group if it has none.
    pub(super) fn prune(&mut self, id: &str, group: Option<&StreamsGroup>) {
        let Some(group) = group.filter(|group| !group.is_empty()) else {
            self.groups.remove(id);
            return;
        };
        let Some(transient) = self.groups.get_mut(id) else { return };
        let gone = transient.offsets.keys().filter(|member| !group.members.contains_key(*member));
        for member in gone.cloned().collect::<Vec<_>>() {
            transient.take_offsets(&member);
        }
    }

    pub(super) fn ids(&self) -> Vec<Str> {
        self.groups.keys().cloned().collect()
    }
}
