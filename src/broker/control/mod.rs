//! The control plane. The [`controller`] decides changes, the [`quorum`] commits them, and each node
//! applies them to its [`metadata`] image. [`cluster`] connects the nodes.

pub mod cluster;
pub mod controller;
pub mod metadata;
pub mod quorum;
