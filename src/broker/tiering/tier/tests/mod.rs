pub(crate) mod format;
mod simulation;
