mod examples;
mod servers;
pub(crate) mod support;
