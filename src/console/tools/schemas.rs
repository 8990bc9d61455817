//! The Schema Registry of this node.

use std::fmt::Debug;

use axum::http::StatusCode;
use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_core::http::Caller;
use ottla_schema::format::plain::JsonStyle;
use serde::{Deserialize, Serialize};

use crate::ApiError;

/// A key or value that was decoded with its schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decoded {
    /// `avro`, `protobuf` or `json-schema`.
    pub format: &'static str,
    pub schema_id: i32,
    /// JSON text.
    pub json: String,
}

/// A page of the subjects whose names contain `search`, in any case.
#[derive(Debug, Clone)]
pub struct SubjectQuery {
    pub search: String,
    pub offset: usize,
    pub limit: usize,
}

#[derive(Debug, Clone, Serialize)]
pub struct SubjectList {
    pub subjects: Vec<SubjectSummary>,
    pub total: usize,
    /// `None` without DescribeConfigs on the cluster.
    pub default_compatibility: Option<String>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Serialize)]
pub struct SubjectSummary {
    pub name: String,
    /// `None` without Read on the subject.
    #[serde(rename = "type")]
    pub format: Option<&'static str>,
    pub latest_version: i32,
    /// `None` without DescribeConfigs on the subject.
    pub compatibility: Option<String>,
    pub compatibility_inherited: Option<bool>,
}

#[derive(Debug, Clone, Serialize)]
pub struct SubjectDetail {
    /// For an alias, its target.
    pub subject: SubjectSummary,
    /// The live versions, in ascending order.
    pub versions: Vec<i32>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchemaReference {
    pub name: String,
    pub subject: String,
    pub version: i32,
}

#[derive(Debug, Clone, Serialize)]
pub struct SubjectVersion {
    pub subject: String,
    pub version: i32,
}

#[derive(Debug, Clone, Serialize)]
pub struct VersionDetail {
    pub subject: String,
    pub version: i32,
    pub id: i32,
    #[serde(rename = "type")]
    pub format: &'static str,
    pub schema: String,
    pub timestamp_ms: Option<i64>,
    /// With qualified subjects.
    pub references: Vec<SchemaReference>,
    pub referenced_by: Vec<SubjectVersion>,
    pub warnings: Vec<String>,
}

/// A schema to check or register.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Proposal {
    pub subject: String,
    /// `AVRO`, `PROTOBUF` or `JSON`.
    #[serde(rename = "type")]
    pub format: String,
    pub schema: String,
    #[serde(default)]
    pub references: Vec<SchemaReference>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Registration {
    pub subject: String,
    pub version: i32,
    pub id: i32,
}

fn unsupported<'a, T: Send + 'a>(what: &str) -> BoxFuture<'a, Result<T, ApiError>> {
    let message = format!("this console was built without support for {what}");
    Box::pin(std::future::ready(Err(ApiError::new(StatusCode::NOT_IMPLEMENTED, message))))
}

/// The Schema Registry of this node. Each method fails with 501 if the node runs none.
pub trait Schemas: Debug + Send + Sync {
    fn is_enabled(&self) -> bool;

    /// Whether records can be encoded and decoded, which an external registry also allows.
    fn can_encode(&self) -> bool {
        self.is_enabled()
    }

    /// Decodes data in Confluent's wire format. `None` if it is not in that format.
    fn decode<'a>(
        &'a self,
        caller: &'a Caller,
        data: Bytes,
    ) -> BoxFuture<'a, Result<Option<Decoded>, ApiError>>;

    /// Encodes JSON text in that format, with the latest version of `subject`.
    fn encode<'a>(
        &'a self,
        caller: &'a Caller,
        subject: &'a str,
        json: &'a str,
    ) -> BoxFuture<'a, Result<Bytes, ApiError>>;

    /// Like [`Self::decode`], with the schema ID header of `data`. By default it supports no header,
    /// and has only one style.
    fn decode_as<'a>(
        &'a self,
        caller: &'a Caller,
        header: Option<Bytes>,
        data: Bytes,
        _style: JsonStyle,
    ) -> BoxFuture<'a, Result<Option<Decoded>, ApiError>> {
        header.map_or_else(|| self.decode(caller, data), |_| unsupported("schema IDs in headers"))
    }

    /// Like [`Self::encode`], for JSON in either style. It also returns a warning if the JSON
    /// probably does not mean what was typed.
    fn encode_as<'a>(
        &'a self,
        caller: &'a Caller,
        subject: &'a str,
        json: &'a str,
        style: JsonStyle,
    ) -> BoxFuture<'a, Result<(Bytes, Option<String>), ApiError>> {
        match style {
            JsonStyle::Standard => {
                Box::pin(async move { Ok((self.encode(caller, subject, json).await?, None)) })
            }
            JsonStyle::Plain => unsupported("plain JSON"),
        }
    }

    fn subjects<'a>(
        &'a self,
        caller: &'a Caller,
        query: SubjectQuery,
    ) -> BoxFuture<'a, Result<SubjectList, ApiError>>;

    fn subject<'a>(
        &'a self,
        caller: &'a Caller,
        subject: &'a str,
    ) -> BoxFuture<'a, Result<SubjectDetail, ApiError>>;

    /// A version of `subject`, by default the latest.
    fn version<'a>(
        &'a self,
        caller: &'a Caller,
        subject: &'a str,
        version: Option<i32>,
    ) -> BoxFuture<'a, Result<VersionDetail, ApiError>>;

    /// The reasons why the subject's compatibility level rejects the schema, if any.
    fn check<'a>(
        &'a self,
        caller: &'a Caller,
        proposal: Proposal,
    ) -> BoxFuture<'a, Result<Vec<String>, ApiError>>;

    /// Registers a schema, or returns the version that already has it.
    fn register<'a>(
        &'a self,
        caller: &'a Caller,
        proposal: Proposal,
    ) -> BoxFuture<'a, Result<Registration, ApiError>>;

    /// Sets or removes the level of a subject. An empty subject selects the registry's default.
    fn set_compatibility<'a>(
        &'a self,
        caller: &'a Caller,
        subject: &'a str,
        level: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), ApiError>>;

    /// Soft-deletes one version or all, and returns their numbers.
    fn delete<'a>(
        &'a self,
        caller: &'a Caller,
        subject: &'a str,
        version: Option<i32>,
    ) -> BoxFuture<'a, Result<Vec<i32>, ApiError>>;
}
