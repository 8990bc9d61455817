//! Replicates when the records arrived, so that a new replica does not restart their retention.
//!
//! The leader sends its times once, when it agrees to a subscription. A later record reaches an
//! in-sync follower at about the same time as the leader. A lagging follower subscribes again when it
//! has caught up.

use super::{Partition, role::Role};
use crate::{streams::Downstream, subscription::Session, wire::ArrivalsReply};

impl Partition {
    /// Called between the response to a subscription and its first push.
    pub(super) fn send_arrivals(&self, stream: &Downstream, session: Session) {
        let arrivals = self.log().arrivals();
        if !arrivals.is_empty() {
            stream.send_history(ArrivalsReply(session, arrivals).encode());
        }
    }

    pub(crate) fn handle_arrivals(&self, reply: ArrivalsReply) {
        let ArrivalsReply(session, arrivals) = reply;
        let inner = self.inner.lock();
        if let Role::Following(following) = &inner.role
            && following.core.session() == Some(session)
            && following.core.is_following()
        {
            self.log().adopt_arrivals(arrivals);
        }
    }
}
