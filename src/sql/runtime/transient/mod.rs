//! Push and pull queries, which run inside one server for one client.

pub(super) mod causes;
pub(super) mod events;
mod failed_rows;
pub(super) mod pull;
pub(super) mod push;
pub(super) mod table_copy;
