pub(crate) mod fixtures;
mod simulation;
