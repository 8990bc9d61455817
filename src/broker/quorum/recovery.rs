//! A quorum of one survivor, after the majority of the voters is lost for good.
//!
//! Works on the store of a node that does not run. The survivor becomes the sole voter under a peer
//! id that the lost voters cannot have given to anybody, so that messages of the former quorum are
//! for nobody in the new one, and messages of its peers are refused. It keeps its image and every
//! entry after it: whether those were committed is not known any more, and an acknowledged change
//! may be among them. Changes of the configuration among them are blanked: they name lost peers.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::base::{ClusterId, NodeId, TopicPartition};
use ottla_metadata::{Batch, MetadataImage};
use raft::eraftpb::{Entry, EntryType, HardState};

use super::{
    StartError,
    driver::load_image,
    identity::{Configuration, Identity, Member, next_life},
    store::{Applied, Loaded, Point, Recovered, Store, StoreError},
};

/// How far the term leaps, beyond the elections that the lost voters may have held. Only what
/// people see needs this: messages are told apart by their peers.
const TERMS_APART: u64 = 1_000;

/// Why nothing was recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// It was never used.
    #[error("the metadata store was never used: there is nothing to recover from")]
    Unused,
    /// The node joined, and received nothing yet.
    #[error("this node has not received any cluster metadata: recover from another node")]
    Empty,
    /// There is no majority to lose.
    #[error("this node is the only voter: start it")]
    SoleVoter,
    /// The text does not say what is to be lost.
    #[error("the confirmation does not match this node's current state; expected {wanted:?}")]
    NotConfirmed {
        /// What to pass.
        wanted: String,
    },
}

/// What a survivor holds.
#[derive(Debug, Clone, PartialEq)]
pub struct Survey {
    /// Who it is.
    pub identity: Identity,
    /// Its term.
    pub term: u64,
    /// Term of the last entry.
    pub last_term: u64,
    /// Index of the last entry.
    pub last_index: u64,
    /// Last index that it knows to be committed.
    pub commit: u64,
    /// Last index in its image.
    pub applied: u64,
    /// The configuration that it knows.
    pub configuration: Configuration,
}

impl Survey {
    /// The text that confirms a recovery from what was shown, and from nothing else.
    #[must_use]
    pub fn confirmation(&self) -> String {
        let Self { identity, last_term, last_index, .. } = self;
        format!("lose-all-after-{last_index}-of-term-{last_term}-in-{}", identity.cluster_id)
    }

    /// Fails unless `text` is [`Self::confirmation`].
    pub fn confirm(&self, text: &str) -> Result<(), RecoverError> {
        let wanted = self.confirmation();
        if text == wanted { Ok(()) } else { Err(RecoverError::NotConfirmed { wanted }) }
    }

    /// Those that vote, of both halves of the configuration.
    #[must_use]
    pub fn voters(&self) -> Vec<(u64, Member)> {
        let members = self.configuration.members.iter().map(|(peer, member)| (*peer, *member));
        members.filter(|(peer, _)| self.configuration.is_voter(*peer)).collect()
    }
}

/// Looks at a survivor's store.
///
/// # Errors
/// Where nothing can be recovered from it.
pub fn survey(store: &dyn Store) -> Result<Survey, RecoverError> {
    look_at(store, &store.load()?)
}

fn look_at(store: &dyn Store, loaded: &Loaded) -> Result<Survey, RecoverError> {
    let identity = loaded.identity.ok_or(RecoverError::Unused)?;
    let applied = &loaded.applied;
    if applied.index == 0 {
        return Err(RecoverError::Empty);
    }
    // The backup of a sole voter needs a recovery to take over an object store that is ahead of it.
    let has_bucket = || last_image(store).is_ok_and(|image| image.remote_store_id().is_some());
    if applied.configuration.is_sole_voter(identity.peer_id) && !has_bucket() {
        return Err(RecoverError::SoleVoter);
    }
    let last = loaded.tail.last().map(|entry| (entry.term, entry.index));
    let (last_term, last_index) = last.unwrap_or((applied.term, applied.index));
    Ok(Survey {
        identity,
        term: loaded.hard_state.term,
        last_term,
        last_index,
        commit: loaded.hard_state.commit.max(applied.index),
        applied: applied.index,
        configuration: applied.configuration.clone(),
    })
}

/// Makes the survivor the sole voter. The same write fences all brokers, so that the surviving
/// replicas lead when their nodes return.
///
/// `confirmation` is [`Survey::confirmation`]. `lost` are the nodes whose partition logs are
/// permanently lost. The next leader of each of the `compared` partitions first gets the records
/// that the object store has and it lacks.
///
/// # Errors
/// If the confirmation is wrong or the store fails. A failed store must be reopened.
pub fn recover(
    store: &dyn Store,
    confirmation: &str,
    lost: &BTreeSet<NodeId>,
    compared: &[TopicPartition],
) -> Result<Identity, RecoverError> {
    let last_index = survey(store)?.last_index;
    let image = last_image(store)?;
    let mut batches = image.recovery_batches(last_index, lost);
    batches.extend(image.comparison_batches(compared));
    recover_and_append(store, confirmation, &batches)
}

pub(super) fn recover_and_append(
    store: &dyn Store,
    confirmation: &str,
    batches: &[Batch],
) -> Result<Identity, RecoverError> {
    let loaded = store.load()?;
    // Checked against the state that is about to be rewritten, so that a confirmation is void if
    // the log has changed since it was shown.
    let survey = look_at(store, &loaded)?;
    survey.confirm(confirmation)?;
    let highest = survey.configuration.last_peer_id.max(survey.identity.peer_id);
    let identity = Identity { peer_id: next_life(highest), ..survey.identity };
    let voters = BTreeMap::from([(identity.peer_id, identity.member)]);
    let term = survey.term.max(survey.last_term) + TERMS_APART;
    let appended = (survey.last_index + 1..).zip(batches).map(|(index, batch)| Entry {
        index,
        term,
        data: batch.encode().into(),
        ..Entry::default()
    });
    // One synced batch, so a crash leaves either the old member or the recovered one. The commit
    // index stays: the node commits the tail once it has elected itself.
    store.recover(&Recovered {
        identity,
        hard_state: HardState { term, commit: survey.commit, ..HardState::default() },
        point: Point { configuration: Configuration::of_voters(voters), ..loaded.applied },
        tail: loaded.tail.into_iter().map(without_change).chain(appended).collect(),
    })?;
    Ok(identity)
}

/// Makes an unused store that of the only voter of a cluster that is restored with `image`, whose
/// applied index must exceed 1. `term` and `last_peer_id` are the latest known of the former quorum.
pub fn restore(
    store: &dyn Store,
    cluster_id: ClusterId,
    member: Member,
    image: &MetadataImage,
    term: u64,
    last_peer_id: u64,
) -> Result<(), StoreError> {
    let identity = Identity { cluster_id, member, peer_id: next_life(last_peer_id) };
    let configuration = Configuration::of_voters(BTreeMap::from([(identity.peer_id, member)]));
    store.initialize(identity, Some(configuration.clone()))?;
    let index = image.applied_index();
    let term = term + TERMS_APART;
    let point = Point { index, term, configuration };
    let writes = image.writes().map(|(key, value)| (key.into(), value.map(Into::into))).collect();
    // `initialize` leaves the store at index 1, and `apply` ignores anything up to that.
    store.apply(&Applied { point: point.clone(), writes })?;
    let hard_state = HardState { term, commit: index, ..HardState::default() };
    // Moves the log's start to the image, which has no entries behind it, and syncs both.
    store.recover(&Recovered { identity, hard_state, point, tail: Vec::new() })
}

/// The metadata after the store's last entry, whether or not that is committed.
pub fn last_image(store: &dyn Store) -> Result<MetadataImage, StoreError> {
    let mut image: MetadataImage = load_image(store).map_err(|error| match error {
        StartError::Store(error) => error,
        _ => StoreError::Corrupt { what: "image" },
    })?;
    for entry in store.load()?.tail.into_iter().map(without_change) {
        if !entry.data.is_empty() {
            let batch = Batch::decode(&entry.data);
            let batch = batch.map_err(|_| StoreError::Corrupt { what: "log entry" })?;
            image = image.apply(entry.index, &batch).0;
        }
    }
    Ok(image)
}

fn without_change(entry: Entry) -> Entry {
    if entry.get_entry_type() == EntryType::EntryNormal {
        return entry;
    }
    // An empty entry keeps the index, because the log must have no holes.
    Entry { index: entry.index, term: entry.term, ..Entry::default() }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::DirectoryId;
    use uuid::Uuid;

    use super::*;
    use crate::{
        Core, CoreConfig, life_of,
        store::{MemStore, RocksStore, Write},
    };

    fn survivor() -> MemStore {
        let member = |id: u32| Member {
            node_id: NodeId(id),
            directory_id: DirectoryId(Uuid::from_u128(id.into())),
        };
        let voters: BTreeMap<_, _> = (1..=3).map(|id| (u64::from(id), member(id))).collect();
        let cluster_id = ClusterId(Uuid::from_u128(9));
        let identity = Identity { cluster_id, member: member(1), peer_id: 1 };
        let store = MemStore::new();
        store.initialize(identity, Some(Configuration::of_voters(voters))).unwrap();
        let mut change = Entry { index: 3, term: 4, data: "?".into(), ..Entry::default() };
        change.set_entry_type(EntryType::EntryConfChangeV2);
        let entry = |index| Entry { index, term: 4, data: "kept".into(), ..Entry::default() };
        let hard_state = HardState { term: 5, vote: 2, commit: 3, ..HardState::default() };
        let entries = vec![entry(2), change, entry(4)];
        let hard_state = Some(hard_state);
        store.persist(&[Write { hard_state, entries, ..Write::default() }]).unwrap();
        store
    }

    #[test]
    fn a_survivor_leads_alone_and_commits_all_it_has_but_changes_of_the_voters() {
        let store = survivor();
        let survey = survey(&store).unwrap();
        assert_eq!((survey.last_term, survey.last_index, survey.commit), (4, 4, 3));
        assert_eq!(survey.voters().len(), 3);
        let identity = recover_and_append(&store, &survey.confirmation(), &[]).unwrap();
        assert_eq!(life_of(identity.peer_id), life_of(survey.identity.peer_id) + 1);

        let loaded = store.load().unwrap();
        let mut core = Core::new(CoreConfig::new(identity.peer_id, 1), &loaded).unwrap();
        assert!(core.is_leader() && core.term() > 5);
        let mut applied = Vec::new();
        loop {
            let effects = core.take_effects();
            if effects.is_empty() {
                break;
            }
            assert!(effects.messages.is_empty());
            store.persist(&effects.writes).unwrap();
            if let Some(last) = effects.writes.last() {
                core.persisted(last.number);
            }
            for apply in effects.applies {
                let crate::core::Apply::Entry(entry) = apply else { panic!("{apply:?}") };
                core.applied(entry.index);
                applied.push((entry.index, entry.data, entry.configuration.is_some()));
            }
        }
        let empty = bytes::Bytes::new;
        let expected = [(2, "kept".into(), false), (3, empty(), false), (4, "kept".into(), false)];
        assert_eq!(applied[..3], expected);
        assert_eq!(applied[3..], [(5, empty(), false)]);
        // Only once: from then on it is started.
        let again = super::survey(&store);
        assert!(matches!(again, Err(RecoverError::SoleVoter)), "{again:?}");
    }

    #[test]
    fn a_reset_store_equals_that_of_a_node_that_has_just_joined() {
        let before = survivor().load().unwrap();
        let old = before.identity.unwrap();
        let new = Identity { peer_id: 4, ..old };
        let joined = MemStore::new();
        joined.initialize(new, None).unwrap();

        let directory = tempfile::tempdir().unwrap();
        let stores: [Box<dyn Store>; 2] =
            [Box::new(MemStore::new()), Box::new(RocksStore::open(directory.path()).unwrap())];
        for store in stores {
            store.initialize(old, Some(before.applied.configuration.clone())).unwrap();
            let (hard_state, entries) = (Some(before.hard_state.clone()), before.tail.clone());
            store.persist(&[Write { hard_state, entries, ..Write::default() }]).unwrap();
            let point = Point { index: 2, term: 4, ..before.applied.clone() };
            let writes = vec![("key".into(), Some("value".into()))];
            store.apply(&Applied { point, writes }).unwrap();

            store.replace(new).unwrap();
            assert_eq!(store.load().unwrap(), joined.load().unwrap());
            assert!(store.open_image().unwrap().read(None, 1_024).unwrap().is_empty());
        }
    }

    #[test]
    fn nothing_is_given_up_without_the_text_that_says_so() {
        let store = survivor();
        let before = store.load().unwrap();
        let wanted = survey(&store).unwrap().confirmation();
        for wrong in ["", "yes", &wanted[1..]] {
            let refused = recover_and_append(&store, wrong, &[]).unwrap_err();
            assert!(refused.to_string().contains(&wanted), "{refused}");
        }
        assert_eq!(store.load().unwrap(), before);
        assert!(matches!(survey(&MemStore::new()), Err(RecoverError::Unused)));
    }
}
