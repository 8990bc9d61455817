//! The subcommands of the `chaos` binary. The library does not contain them.

pub(crate) mod bugs;
pub(crate) mod children;
pub(crate) mod damage_command;
pub(crate) mod gray_command;
pub(crate) mod link_command;
pub(crate) mod seeds;
pub(crate) mod simulate;
pub(crate) mod suite;
pub(crate) mod zones_command;
