//! Schemas for every part of Ottla: the three formats, Confluent's wire format and a client of the
//! Schema Registry. This crate is internal.

pub mod client;
pub mod error;
pub mod format;
pub mod json;
pub mod quoted;
pub mod subject;
pub mod wire;

pub use format::{
    contract::{Tags, has_field, lenient_incompatibilities, retag},
    partial::to_partial_json,
};

/// The parts of the Avro codec that other crates use.
pub mod avro {
    pub use crate::format::{
        avro::{
            binary::{Blocks, Mismatch, Reader},
            graph,
            model::{Graph, Kind, Primitive, Record, Type, TypeId},
            parse_generated,
        },
        syntax::{Json, Node},
    };
}

/// The parts of the Protobuf codec that other crates use.
pub mod protobuf {
    pub use crate::format::protobuf::{
        indexes::{named as indexes_of, read as read_indexes, write as write_indexes},
        is_descriptor,
        wire::{Reader, Tag, WireError, WireType},
    };
}
