//! The options `--seeds` and `--seed`, which several commands share.

use std::ops::Range;

use anyhow::Context as _;
use clap::Args;

#[derive(Args, Clone, Copy)]
pub(crate) struct Seeds {
    /// Number of seeds to run
    #[arg(long = "seeds", value_name = "SEEDS", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: u64,
    /// First seed
    #[arg(long = "seed", value_name = "SEED", default_value_t = 0)]
    pub(crate) first: u64,
}

impl Seeds {
    pub(crate) fn range(self) -> anyhow::Result<Range<u64>> {
        let end = self.first.checked_add(self.count);
        Ok(self.first..end.context("the last seed is too large; lower --seed")?)
    }
}
