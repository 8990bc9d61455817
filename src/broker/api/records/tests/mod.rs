pub(crate) mod fetch;
mod fetch_remote;
