//! Tells an index from a later one with the same name, also after a restart.
//!
//! Invariant: a name's identity is pinned before the group commits a record that was written to it.
//! Release 0.5.0 ignores pins.

use std::sync::Arc;

use ottla_connect_api::{PinChanges, PinStore, Result, TargetId};
use ottla_service::rest::escape;
use reqwest::{Method, StatusCode};

use super::{client::Client, target::Targets};

/// A router can create names without end. Beyond this many, the oldest pins are removed.
const MAX_PINS: usize = if cfg!(test) { 4 } else { 4096 };
/// Starts the name of a pin. A stored format.
const PREFIX: &str = "index:";
/// Is pinned for a name that has no UUID of its own.
const NO_UUID: TargetId = TargetId(0);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Identity {
    Missing,
    Index(TargetId),
    /// An alias of several indices.
    Several,
    /// Another alias or a data stream, whose indices come and go.
    Other,
    /// The server does not show the settings to this user.
    Hidden,
}

impl Identity {
    pub(super) async fn read(client: &Client, targets: &Targets, name: &str) -> Result<Self> {
        let path = format!("{}/_settings/index.uuid", escape(name));
        let response = client.call(Method::GET, &path, None).await?;
        // The server rejects a write to a missing alias.
        if response.status == StatusCode::NOT_FOUND && !targets.requires_alias() {
            return Ok(Self::Missing);
        }
        if !response.status.is_success() && response.status != StatusCode::NOT_FOUND {
            return Ok(Self::Hidden);
        }
        let found = response.json().unwrap_or_default();
        if !targets.is_data_stream() && found.as_object().is_some_and(|all| all.len() > 1) {
            return Ok(Self::Several);
        }
        let uuid = found[name]["settings"]["index"]["uuid"].as_str();
        Ok(uuid.map_or(Self::Other, |uuid| Self::Index(TargetId::new(uuid))))
    }

    /// Whether a name that has the identity `now` has lost what it had under this one.
    pub(super) fn is_deleted(self, now: Self) -> bool {
        match (self, now) {
            (Self::Index(before), Self::Index(now)) => before != now,
            _ => self != now && now == Self::Missing,
        }
    }

    fn from_id(id: TargetId) -> Self {
        if id == NO_UUID { Self::Other } else { Self::Index(id) }
    }
}

/// The identities of the names that the connector has written to.
pub(super) struct Pinned(pub(super) Arc<dyn PinStore>);

impl Pinned {
    /// Precedes the reading of the identity, because another task may create and pin it meanwhile.
    pub(super) async fn load(&self, name: &str) -> Result<Option<Identity>> {
        let pins = self.0.load().await?;
        Ok(pins.get(&format!("{PREFIX}{name}")).and_then(TargetId::in_pin).map(Identity::from_id))
    }

    pub(super) async fn store(&self, name: &str, identity: Identity) -> Result<()> {
        let (mut pins, key) = (self.0.load().await?, format!("{PREFIX}{name}"));
        let pinned = pins.remove(&key).as_ref().and_then(TargetId::in_pin);
        let id = match identity {
            Identity::Missing => return Ok(()),
            Identity::Index(id) => id,
            Identity::Several | Identity::Other => NO_UUID,
            Identity::Hidden => pinned.unwrap_or(NO_UUID),
        };
        if pinned == Some(id) {
            return Ok(());
        }
        let mut others = Vec::from_iter(pins.into_iter().filter(|it| it.0.starts_with(PREFIX)));
        others.sort_by_key(|(_, pin)| pin.last_serial);
        let serial = others.last().map_or(0, |(_, pin)| pin.last_serial) + 1;
        others.truncate((others.len() + 1).saturating_sub(MAX_PINS));
        let removed = others.into_iter().map(|(key, _)| (key, None));
        self.0.store(&removed.chain([(key, Some(id.to_pin(serial)))]).collect()).await
    }

    /// Forgets the names that were deleted, for a group that starts from scratch.
    pub(super) async fn forget_deleted(&self, client: &Client, targets: &Targets) -> Result<()> {
        let mut removed = PinChanges::new();
        for (key, pin) in self.0.load().await? {
            if let Some((name, id)) = key.strip_prefix(PREFIX).zip(TargetId::in_pin(&pin))
                && Identity::from_id(id).is_deleted(Identity::read(client, targets, name).await?)
            {
                removed.insert(key, None);
            }
        }
        if removed.is_empty() { Ok(()) } else { self.0.store(&removed).await }
    }
}

#[cfg(test)]
mod tests {
    use ottla_connect_api::Pins;

    use super::*;

    #[tokio::test]
    async fn only_the_latest_names_stay_pinned() {
        let pinned = Pinned(Arc::new(parking_lot::Mutex::new(Pins::new())));
        for name in ["f", "e", "d", "c", "b", "a"] {
            pinned.store(name, Identity::Other).await.unwrap();
        }
        let names = Vec::from_iter(pinned.0.load().await.unwrap().into_keys());
        assert_eq!(names, ["index:a", "index:b", "index:c", "index:d"]);
    }
}
