pub(crate) mod converted;
pub(crate) mod support;
