//! How a cluster is bootstrapped, how nodes join or rejoin it, and how its voters change.

pub(super) mod foreign_seeds;
pub(super) mod formation;
pub(super) mod leaderless;
pub(super) mod migration;
pub(super) mod rejoin;
pub(super) mod restored;
pub(super) mod seeds;
pub(super) mod successors;
pub(super) mod voters;
