//! Replicates when the records arrived, so that a new replica does not restart their retention.
//!
//! The leader sends its times once, when it agrees to a subscription. A later record reaches an
//! in-sync follower at about the same time as the leader. A lagging follower subscribes again when it
//! has caught up.

use super::{Partition, role::Role};
use crate::wire::ArrivalsReply;

impl Partition {
    pub(crate) fn handle_arrivals(&self, reply: ArrivalsReply) {
        let ArrivalsReply(session, arrivals) = reply;
        let inner = self.state.lock();
        if let Role::Following(following) = &inner.role
            && following.core.session() == Some(session)
            && following.core.is_following()
        {
            self.log().arrivals().adopt(arrivals);
        }
    }
}
