//! Numeric operators and functions that are exact or fail, in place of DataFusion's.

pub(super) mod arithmetic;
pub(super) mod doubles;
pub(super) mod frames;
pub(super) mod literals;
pub(super) mod mean;
pub(super) mod median;
pub(super) mod sum;
pub(super) mod vectors;
pub(super) mod zeros;
