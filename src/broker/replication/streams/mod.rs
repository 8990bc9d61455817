//! Streams between replicas: those that this node opens to the leaders of what it follows
//! ([`Upstream`]), and those that its followers open ([`Downstream`]).
//!
//! A follower opens one stream per class and bulk connection to each leader. A subscription stays on
//! one of them, so its batches stay in order. Replicas that catch up from disk use the second class.
//!
//! Memory is bounded per stream: by the transport's window, one frame being read, one write being
//! collected, a few log reads per directory, and an entry per subscription.

mod down;
mod queue;
mod reads;
#[cfg(test)]
mod tests;
mod up;
mod writer;

use ottla_transport::StreamError;

pub use self::up::Opener;
pub(super) use self::{
    down::{Downstream, Permit, serve},
    queue::Priority,
    up::{Upstream, Upstreams},
};
use super::wire::WireError;

/// Why a stream has ended.
#[derive(Debug, thiserror::Error)]
enum StreamEnd {
    /// The other node or the connection ended it.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The other node said what it should not.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The other node closed it.
    #[error("the stream was closed")]
    Closed,
    /// The first frame was another one.
    #[error("the stream starts with an unexpected frame")]
    NotOpened,
    /// It is opened anew, as this process has another registration.
    #[error("this broker has re-registered")]
    Registered,
    /// The other node does not read its answers.
    #[error("the other node is not reading its subscription responses")]
    Unread,
}
