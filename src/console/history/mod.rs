//! The bounded in-memory history behind the charts.
//!
//! Each node samples itself and keeps only its own history, which a restart clears. A request
//! collects the histories of all nodes through `peers`, and aligns them on one [`Grid`].

mod grid;
pub(crate) mod lag;
pub(crate) mod latency;
pub(crate) mod peers;
pub(crate) mod points;
mod sampler;
pub(crate) mod topics;

use parking_lot::Mutex;

pub(crate) use self::{grid::Grid, peers::handle_call, sampler::run};

#[derive(Debug, Default)]
pub(crate) struct History {
    points: Mutex<points::Points>,
    lag: Mutex<lag::LagStore>,
    topics: Mutex<topics::TopicStore>,
}
