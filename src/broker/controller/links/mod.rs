//! Decides the changes that the link service requests, and keeps clients from changing what a mirror
//! topic takes from its source.
//!
//! | Limit | Value |
//! |---|---|
//! | Links in a cluster | 64 |
//! | A link's settings and sealed secrets | 768 KiB |
//! | Partitions of a mirror topic | 10,000, so that a change to all of them fits one entry |
//!
//! A change that is already in effect succeeds without a record. The exceptions are `CreateLink`,
//! `AlterLink` and `Truncate`, whose retries rely on the driver's request IDs.

mod acls;
mod mirrors;
mod phases;
mod request;

use std::sync::Arc;

use kafka_protocol::ResponseError;
use ottla_core::{
    base::TopicId,
    link::{Change, Link, LinkId, MirrorState, MirrorTopic},
};
use ottla_metadata::{
    MetadataImage,
    records::{LastLinkIdRecord, LinkRecord},
};
use prost::Message as _;
use rand::Rng;

use super::{Decision, Refusal, View, draft::Draft};
pub use request::LinkChangeRequest;
pub(crate) use request::LinkChangeResponse;

pub(super) const LINKS_MAX: usize = 64;
/// Leaves capacity in an entry for the fields that a pause or a cutover sets.
const LINK_MAX_BYTES: usize = 768 << 10;

pub(super) fn change(
    view: &View<'_>,
    request: LinkChangeRequest,
    rng: &mut dyn Rng,
) -> Decision<LinkChangeResponse> {
    let mut draft = Draft::within_budgets(view);
    let unknown = "the controller does not support this link change; upgrade every node";
    let change = request.into_change().ok_or_else(|| invalid(unknown));
    let result = change.and_then(|change| decide(view, &mut draft, change, rng));
    draft.decide(LinkChangeResponse::new(result))
}

fn decide(
    view: &View<'_>,
    draft: &mut Draft,
    change: Change,
    rng: &mut dyn Rng,
) -> Result<(), Refusal> {
    let image = view.image;
    match change {
        Change::CreateLink { spec, source_cluster_id, secret_keys, secrets, now_ms } => {
            let link = Link {
                id: LinkId(image.last_link_id() + 1),
                version: 0,
                spec,
                source_cluster_id,
                secret_keys,
                secrets,
                is_paused: false,
                is_cut_over: false,
                created_ms: now_ms,
            };
            create(draft, &link)
        }
        Change::AlterLink { link, version, spec, secret_keys, secrets } => {
            let current = find(image, link)?;
            alter(draft, current, Link { version, spec, secret_keys, secrets, ..current.clone() })
        }
        Change::SetPaused { link, is_paused } => set_paused(draft, find(image, link)?, is_paused),
        Change::DeleteLink { link } => delete(draft, link),
        Change::CreateMirrors { link, mirrors } => {
            let link = find_before_cutover(image, link)?;
            let results = mirrors.iter().map(|new| mirrors::create(view, draft, link, new, rng));
            // Every topic is tried, also after an error.
            let errors: Vec<Refusal> = results.filter_map(Result::err).collect();
            errors.into_iter().next().map_or(Ok(()), Err)
        }
        Change::Adopt { link, topic, mirror, common_ends } => {
            let link = find_before_cutover(image, link)?;
            mirrors::adopt(view, draft, link, topic, &mirror, &common_ends, rng)
        }
        Change::Follow { link, topic, partitions, configs } => {
            let mirror = find_mirroring(image, link, topic)?;
            let grown = mirrors::grow(view, draft, mirror, partitions, rng);
            grown.and(mirrors::follow_configs(view, draft, mirror, &configs))
        }
        Change::Truncate { link, topic, offsets, leader_epoch } => {
            phases::truncate(draft, find_mirroring(image, link, topic)?, &offsets, leader_epoch)
        }
        Change::SetAcls { link, add, remove } => {
            acls::set(draft, find_before_cutover(image, link)?, &add, &remove)
        }
        Change::Promote { link, topics } => promote(image, draft, find(image, link)?, topics),
        Change::Release { partitions } => phases::release(draft, &partitions),
    }
}

fn create(draft: &mut Draft, link: &Link) -> Result<(), Refusal> {
    let (image, name) = (draft.image(), &link.spec.name);
    check_settings(link)?;
    if image.links().named(name).is_some() {
        let message = format!("link '{name}' already exists; choose another name");
        return Err(Refusal::new(ResponseError::DuplicateResource, message));
    }
    if image.cluster_id().is_some_and(|own| own.to_string() == link.source_cluster_id) {
        return Err(invalid(format!(
            "the source of link '{name}' is this cluster itself (cluster ID {}); specify the \
             brokers of another cluster",
            link.source_cluster_id
        )));
    }
    if image.links().links.len() >= LINKS_MAX {
        return Err(violation(format!(
            "cannot create link '{name}': the cluster has the maximum of {LINKS_MAX} links; delete \
             one first"
        )));
    }
    let allocation = LastLinkIdRecord { link_id: link.id.0 };
    draft.add(vec![allocation.into(), LinkRecord::new(link).into()])
}

/// `altered` has the version that the change is based on.
fn alter(draft: &mut Draft, current: &Link, altered: Link) -> Result<(), Refusal> {
    let name = &current.spec.name;
    if altered.version != current.version {
        let message = format!("link '{name}' was changed concurrently; check it and try again");
        return Err(Refusal::new(ResponseError::InvalidUpdateVersion, message));
    }
    if altered.spec.name != *name || altered.spec.prefix != current.spec.prefix {
        return Err(invalid(format!(
            "the name and the prefix of link '{name}' cannot change; create another link"
        )));
    }
    check_settings(&altered)?;
    update(draft, current, altered);
    Ok(())
}

fn check_settings(link: &Link) -> Result<(), Refusal> {
    link.spec.validate().map_err(|error| invalid(error.to_string()))?;
    if LinkRecord::new(link).encoded_len() <= LINK_MAX_BYTES {
        return Ok(());
    }
    Err(violation(format!(
        "the settings of link '{}' exceed {} KiB; use smaller key and trust stores, or fewer \
         patterns",
        link.spec.name,
        LINK_MAX_BYTES >> 10
    )))
}

/// Writes `changed` with the next version, unless it equals `current`.
fn update(draft: &mut Draft, current: &Link, changed: Link) {
    if changed != *current {
        draft.add_alone(LinkRecord::new(&Link { version: current.version + 1, ..changed }));
    }
}

fn set_paused(draft: &mut Draft, link: &Link, is_paused: bool) -> Result<(), Refusal> {
    if is_paused && link.is_cut_over {
        return Err(violation(format!(
            "link '{0}' is cut over and copies nothing, so it cannot be paused; remove it with \
             `ottla link delete {0}`",
            link.spec.name
        )));
    }
    update(draft, link, Link { is_paused, ..link.clone() });
    Ok(())
}

fn delete(draft: &mut Draft, id: LinkId) -> Result<(), Refusal> {
    let links = draft.image().links();
    let Some(link) = links.links.get(&id) else { return Ok(()) };
    let name = &link.spec.name;
    let blockers: Vec<_> =
        links.mirrors_of(id).filter(|mirror| mirror.state != MirrorState::Promoted).collect();
    if let Some(first) = blockers.first() {
        return Err(violation(format!(
            "cannot delete link '{name}': {} topic(s), such as '{}', are not promoted; run \
             `ottla link promote {name}` or `ottla link failover {name}`, or pause the link and \
             delete them",
            blockers.len(),
            first.name
        )));
    }
    draft.add_alone(LinkRecord::removal(id));
    Ok(())
}

fn promote(
    image: &MetadataImage,
    draft: &mut Draft,
    link: &Link,
    topics: Option<Vec<TopicId>>,
) -> Result<(), Refusal> {
    let Some(topics) = topics else {
        image.links().mirrors_of(link.id).for_each(|mirror| phases::stop(draft, mirror.id));
        // Last, so that no link is cut over with a mirroring topic if the controller fails between
        // two entries.
        update(draft, link, Link { is_cut_over: true, is_paused: false, ..link.clone() });
        return Ok(());
    };
    topics.iter().try_for_each(|topic| find_mirror(image, link, *topic).map(drop))?;
    topics.into_iter().for_each(|topic| phases::stop(draft, topic));
    Ok(())
}

fn find(image: &MetadataImage, id: LinkId) -> Result<&Link, Refusal> {
    let message = "the link was deleted; run `ottla link list` to see the current links";
    let link = image.links().links.get(&id).map(Arc::as_ref);
    link.ok_or_else(|| Refusal::new(ResponseError::ResourceNotFound, message))
}

fn find_before_cutover(image: &MetadataImage, id: LinkId) -> Result<&Link, Refusal> {
    let link = find(image, id)?;
    if !link.is_cut_over {
        return Ok(link);
    }
    let name = &link.spec.name;
    Err(violation(format!("link '{name}' is cut over and copies nothing; create another link")))
}

fn find_mirror<'a>(
    image: &'a MetadataImage,
    link: &Link,
    topic: TopicId,
) -> Result<&'a MirrorTopic, Refusal> {
    let mirror = image.links().mirrors.get(&topic).filter(|mirror| mirror.link == link.id);
    mirror.map(Arc::as_ref).ok_or_else(|| {
        let message = format!(
            "link '{0}' has no topic with ID {topic}; run `ottla link describe {0}` to see its \
             topics",
            link.spec.name
        );
        Refusal::new(ResponseError::UnknownTopicId, message)
    })
}

fn find_mirroring(
    image: &MetadataImage,
    link: LinkId,
    topic: TopicId,
) -> Result<&MirrorTopic, Refusal> {
    let link = find(image, link)?;
    let mirror = find_mirror(image, link, topic)?;
    if mirror.state == MirrorState::Mirroring {
        return Ok(mirror);
    }
    Err(violation(format!(
        "topic '{}' no longer follows the source of link '{}', because its promotion has started",
        mirror.name, link.spec.name
    )))
}

/// Rejects a client's request to add partitions to a topic that is not promoted.
pub(super) fn check_new_partitions(image: &MetadataImage, topic: &str) -> Result<(), Refusal> {
    check_promoted(image, topic, "its partition count")
}

/// Rejects a client's change to a followed config of a topic that is not promoted.
pub(super) fn check_config(image: &MetadataImage, topic: &str, key: &str) -> Result<(), Refusal> {
    if super::remote::is_followed_config(key) { check_promoted(image, topic, key) } else { Ok(()) }
}

fn check_promoted(image: &MetadataImage, topic: &str, setting: &str) -> Result<(), Refusal> {
    let links = image.links();
    let mirror = image.topic_by_name(topic).and_then(|topic| links.mirrors.get(&topic.id));
    let Some(mirror) = mirror else { return Ok(()) };
    let link = links.links.get(&mirror.link).map_or("", |link| &link.spec.name);
    match mirror.state {
        MirrorState::Promoted => Ok(()),
        MirrorState::Promoting => Err(violation(format!(
            "Topic '{topic}' of link '{link}' is being promoted, so {setting} cannot change yet. \
             Retry when `ottla link describe {link}` shows it as promoted."
        ))),
        MirrorState::Mirroring => Err(violation(format!(
            "Topic '{topic}' is a mirror, and link '{link}' copies {setting} from the source. \
             Change it in the source cluster, or run `ottla link promote {link} --topic {topic}` \
             first."
        ))),
    }
}

fn invalid(message: impl Into<String>) -> Refusal {
    Refusal::new(ResponseError::InvalidRequest, message)
}

fn violation(message: impl Into<String>) -> Refusal {
    Refusal::new(ResponseError::PolicyViolation, message)
}
