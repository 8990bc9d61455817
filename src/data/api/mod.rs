//! What converters and their users share: values, schemas, configs, errors and traits.

mod data;
mod details;
pub mod logical;
mod plugin;
mod schema;

pub use data::{Data, Value};
pub use details::{LOGICAL_TYPE, PRESENCE};
pub(crate) use ottla_service::{
    Config, ConfigDef, Error, Importance, Key, KeyType, Result, Sandbox, with_prefix,
};
pub use plugin::{Converter, Environment, Loss, LossRule, Losses, Part, Plugin, is_named};
pub use schema::{Field, MAX_DEPTH, Schema, SchemaCache, SchemaRef, Type};
