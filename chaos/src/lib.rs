//! Injects faults into Ottla nodes and checks that no acknowledged record is lost, duplicated or
//! reordered.
//!
//! - [`history`]: the requests of clients and their responses.
//! - [`mod@check`]: the guarantees that a history is checked against.
//! - [`network`], `clock`, `disk`: fault injection for packets, wall clocks and disks.
//! - `store`: fault injection for an object store.
//! - [`scenario`], `drive`: fault schedules, and applying one to a real or simulated cluster.
//! - [`sim`]: whole nodes with a simulated network, disks and time. A seed replays a run exactly.
//! - `link`: two simulated or real clusters with a cluster link between them.
//! - `damage`: damaged files on simulated or real nodes, which must repair them.
//! - `zones`: simulated or real clusters in three zones, which lose a zone, grow and shrink.
//! - `gray`: nodes that half fail, while the cluster must keep serving.
//! - `live`: the driver for real processes, which `nodes` starts. Its scenarios are:
//!   - [`run`]: a fault schedule under a mixed workload, with a [`report`].
//!   - [`kill`]: a single node is killed repeatedly.
//!   - [`quorum`]: the quorum leader is killed or paused, the voters change, or a majority is lost.
//!   - [`replicas`]: nodes are killed, paused and restarted; replicas must end up identical.
//!   - [`grow`]: an empty node joins and receives its share of the replicas.
//!
//! Record workloads use Ottla's idempotent producer with `acks=all`. No delivery may fail, because
//! every outage is shorter than the delivery timeout.

mod certificates;
pub mod check;
mod clock;
pub mod damage;
mod disk;
mod drive;
mod fault;
mod figures;
mod gray;
pub mod grow;
pub mod hangup;
pub mod history;
mod http;
pub mod kill;
pub mod link;
mod live;
pub mod load;
pub mod network;
mod nodes;
pub mod quorum;
pub mod replicas;
pub mod report;
pub mod run;
pub mod scenario;
pub mod sim;
mod store;
pub mod zones;
