//! The consumer instances of a node: their owners, their number and their expiry.
//!
//! Instance names are scoped to a principal, so a caller can neither use nor discover the instances
//! of another principal.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::{Deref, DerefMut},
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::join_all;
use ottla_core::security::CallerIdentity;
use parking_lot::Mutex;
use tokio::{
    sync::OwnedMutexGuard,
    time::{Instant, sleep, timeout},
};
use tracing::info;

use super::instance::Instance;
use crate::{
    error::ApiError,
    records::{
        failure::{INSTANCE_EXISTS, INSTANCE_NOT_FOUND, TOO_MANY_REQUESTS},
        slots::{Slot, Slots},
    },
};

const INSTANCES: usize = 256;
const INSTANCES_PER_PRINCIPAL: usize = 128;
/// Confluent's `consumer.instance.timeout.ms`.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a request waits for the earlier ones of its instance.
const LOCK_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a shutdown waits for the instances to commit and leave their groups.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    /// The instance's client has the groups of its creator's token.
    pub(super) caller: CallerIdentity,
    pub(super) group: String,
    pub(super) name: String,
}

struct Held {
    instance: Instance,
    /// `None` once the instance is deleted.
    slot: Option<Slot>,
}

pub(in crate::records) struct Instances {
    slots: Slots,
    by_key: Mutex<BTreeMap<Key, Arc<tokio::sync::Mutex<Held>>>>,
}

/// A request's exclusive use of an instance.
pub(super) struct Lease(OwnedMutexGuard<Held>);

impl Deref for Lease {
    type Target = Instance;

    fn deref(&self) -> &Instance {
        &self.0.instance
    }
}

impl DerefMut for Lease {
    fn deref_mut(&mut self) -> &mut Instance {
        &mut self.0.instance
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.used = Instant::now();
    }
}

fn not_found() -> ApiError {
    let message = format!(
        "Consumer instance not found. An instance exists only on the node and for the user that \
         created it, with the same groups, and expires after {} s without a request; create it again",
        IDLE_TIMEOUT.as_secs()
    );
    ApiError::new(INSTANCE_NOT_FOUND, message)
}

impl Instances {
    pub(in crate::records) fn start() -> Arc<Self> {
        let slots = Slots::new("consumer instances", INSTANCES, INSTANCES_PER_PRINCIPAL);
        let instances = Arc::new(Self { slots, by_key: Mutex::default() });
        tokio::spawn(expire(Arc::downgrade(&instances)));
        instances
    }

    pub(super) fn insert(&self, key: Key, instance: Instance) -> Result<(), ApiError> {
        let mut by_key = self.by_key.lock();
        let Entry::Vacant(entry) = by_key.entry(key) else {
            let message = "A consumer instance with this name already exists in the group; delete \
                           it or choose another name";
            return Err(ApiError::new(INSTANCE_EXISTS, message));
        };
        let slot = Some(self.slots.take(&entry.key().caller.principal)?);
        entry.insert(Arc::new(Held { instance, slot }.into()));
        Ok(())
    }

    /// Waits for the instance's earlier requests.
    pub(super) async fn lease(&self, key: &Key) -> Result<Lease, ApiError> {
        let held = self.by_key.lock().get(key).cloned().ok_or_else(not_found)?;
        let held = timeout(LOCK_TIMEOUT, held.lock_owned()).await.map_err(|_| {
            let message = "The instance is busy with earlier requests; send one at a time";
            ApiError::new(TOO_MANY_REQUESTS, message)
        })?;
        held.slot.as_ref().ok_or_else(not_found)?;
        let mut lease = Lease(held);
        lease.start_request();
        Ok(lease)
    }

    /// Frees the records of the instances that serve no request. Returns whether any had some.
    pub(in crate::records) fn drop_prefetched(&self) -> bool {
        let mut has_freed = false;
        for held in self.by_key.lock().values() {
            if let Ok(mut held) = held.try_lock()
                && held.instance.memory.holds_fetches()
            {
                held.instance.drop_prefetched();
                has_freed = true;
            }
        }
        has_freed
    }

    /// Removes an instance. The future commits and leaves the group.
    pub(super) fn close(
        &self,
        key: &Key,
        mut lease: Lease,
    ) -> impl Future<Output = Result<(), ApiError>> + use<> {
        let slot = lease.0.slot.take();
        if slot.is_some() {
            self.by_key.lock().remove(key);
        }
        async move {
            let _slot = slot;
            lease.unsubscribe().await
        }
    }

    /// Closes the instances that have had no request for `idle`.
    fn close_idle(&self, idle: Duration) -> impl Future<Output = ()> + use<> {
        let all = self.by_key.lock().clone();
        let closing = all.into_iter().filter_map(|(key, held)| {
            let held =
                held.try_lock_owned().ok().filter(|it| it.instance.used.elapsed() >= idle)?;
            let closed = self.close(&key, Lease(held));
            Some(async move {
                let (Key { caller, group, name }, error) = (key, closed.await.err());
                let error = error.map(|error| error.message);
                let principal = caller.principal.as_str();
                info!(principal, group, name, error, "closed an unused consumer instance");
            })
        });
        let closing = join_all(closing.collect::<Vec<_>>());
        async { drop(closing.await) }
    }

    pub(in crate::records) async fn close_all(&self) {
        drop(timeout(CLOSE_TIMEOUT, self.close_idle(Duration::ZERO)).await);
    }
}

async fn expire(instances: Weak<Instances>) {
    loop {
        sleep(EXPIRY_INTERVAL).await;
        let Some(instances) = instances.upgrade() else { return };
        tokio::spawn(instances.close_idle(IDLE_TIMEOUT));
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::security::acl::Groups;

    use super::*;
    use crate::{
        records::{consumers::settings::Settings, memory::Memory},
        tests::support::{FakeHost, caller},
    };

    fn key(user: &str, name: usize) -> Key {
        Key { caller: CallerIdentity::user(user), group: "g".to_owned(), name: name.to_string() }
    }

    #[tokio::test(start_paused = true)]
    async fn instances_are_bounded_and_expire_unless_they_are_used() {
        let instances = Instances::start();
        let create = |user: &str, name| {
            let memory = Memory::new(Arc::new(FakeHost::default()), caller(), "g", &instances);
            let instance = Instance::new("g".to_owned(), Settings::default(), memory).unwrap();
            let created = instances.insert(key(user, name), instance);
            created.map_err(|error| error.code)
        };
        for user in ["a", "b"] {
            (0..INSTANCES_PER_PRINCIPAL).try_for_each(|name| create(user, name)).unwrap();
            assert_eq!(create(user, INSTANCES), Err(TOO_MANY_REQUESTS));
        }
        assert_eq!(
            (create("a", 0), create("c", 0)),
            (Err(INSTANCE_EXISTS), Err(TOO_MANY_REQUESTS))
        );

        let mut of_member = key("a", 0);
        of_member.caller.groups = Groups::new(["g"]).unwrap();
        assert!(instances.lease(&of_member).await.is_err());

        let in_use = instances.lease(&key("a", 0)).await.unwrap();
        sleep(IDLE_TIMEOUT / 2).await;
        instances.lease(&key("a", 1)).await.unwrap();
        sleep(IDLE_TIMEOUT * 3 / 4).await;
        drop(in_use);
        let left = Vec::from_iter(instances.by_key.lock().keys().cloned());
        assert_eq!(left, [key("a", 0), key("a", 1)]);
        create("c", 0).unwrap();
    }
}
