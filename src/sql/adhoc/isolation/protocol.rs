//! The messages between the server and a query's process.
//!
//! A frame has two lengths of 8 bytes, a message in JSON, and a body of record batches or rows. Both
//! sides are the same build, so the format has no version.

use std::{collections::BTreeMap, io, ops::Range};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::{
    adhoc::{Choices, Limits, Request},
    model::{Column, Error, ErrorKind, Position, Rejected, RejectedAt, Source, SqlType, limits},
};

/// Of a message from the child. The largest one has the result's columns.
const MESSAGE_BYTES: usize = 16 << 20;
/// The nesting of a result's values, as far as the row encoding reads it.
const RESULT_DEPTH: usize = 2 * limits::DEPTH;

/// The first message to the child.
#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) text: String,
    pub(super) position: (u64, u64),
    pub(super) sources: BTreeMap<String, Source>,
    /// Contains credentials.
    pub(super) registry: Option<BTreeMap<String, String>>,
    #[serde(with = "LimitsForm")]
    pub(super) limits: Limits,
    pub(super) choices: Choices,
}

impl Job {
    pub(super) fn new(request: &Request, choices: Choices) -> Self {
        let sources = request.catalog.sources.iter();
        Self {
            text: request.text.clone(),
            position: (request.position.line, request.position.column),
            sources: sources.map(|(name, it)| (name.clone(), it.without_statement())).collect(),
            registry: request.registry.settings().cloned(),
            limits: request.limits,
            choices,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum FromChild {
    /// The server sends one [`Reply`] with this ID.
    Call(u64, Call),
    Rejected(#[serde(with = "RejectedForm")] Rejected),
    Warnings(Vec<String>),
    Columns(Vec<(String, Node)>),
    /// The body has the rows. `cost` is the memory that the server needs to pass them on.
    Rows {
        cost: usize,
    },
    End(Option<Failure>),
}

/// Each variant names the type of its result.
#[derive(Serialize, Deserialize)]
pub(super) enum Call {
    /// `Vec<String>`. The name is for an error.
    Topics { wanted: String },
    /// `Vec<(i32, Range<i64>)>`, for the partitions that have records.
    Extents { topic: String },
    /// `Vec<(i32, i64)>`, for the partitions that have a record at or after the time.
    OffsetsAt { topic: String, partitions: Vec<i32>, timestamp_ms: i64 },
    /// `Option<i64>`: where to continue, unless the range is complete. The body has the batches.
    Fetch { topic: String, partition: i32, range: Range<i64> },
    /// `bool`
    AreRightsEnforced,
    /// `()`
    Authorize { operation: i8, subjects: Vec<String>, object: String },
}

#[derive(Serialize, Deserialize)]
pub(super) struct Reply {
    pub(super) id: u64,
    pub(super) result: Result<serde_json::Value, Failure>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Failure(#[serde(with = "ErrorForm")] pub(super) Error);

/// A type without its members, which follow it in a list. JSON cannot nest as deeply as a type.
#[derive(Serialize, Deserialize)]
pub(super) enum Node {
    Scalar(SqlType),
    Array,
    Map,
    Struct(usize),
}

/// Lists the columns and their members, each before its own members.
pub(super) fn nodes(columns: &[Column]) -> Result<Vec<(String, Node)>, Error> {
    let mut pending = Vec::from_iter(columns.iter().rev().map(|it| (&*it.name, &it.sql_type, 0)));
    let (mut nodes, mut bytes) = (Vec::new(), 0);
    while let Some((name, sql_type, depth)) = pending.pop() {
        let (node, members) = match sql_type {
            SqlType::Array(element) => (Node::Array, vec![("", &**element)]),
            SqlType::Map(key, value) => (Node::Map, vec![("", &**key), ("", &**value)]),
            SqlType::Struct(fields) => {
                let members = fields.iter().map(|field| (&*field.name, &field.sql_type));
                (Node::Struct(fields.len()), members.collect())
            }
            scalar => (Node::Scalar(scalar.clone()), Vec::new()),
        };
        let node = (name.to_owned(), node);
        bytes += serde_json::to_vec(&node).map_err(Error::fatal)?.len() + 2;
        if depth > RESULT_DEPTH || bytes > MESSAGE_BYTES {
            return Err(Error::statement(format!(
                "the result's types have more than {RESULT_DEPTH} levels or {MESSAGE_BYTES} bytes; \
                 select fewer fields"
            )));
        }
        nodes.push(node);
        pending.extend(members.into_iter().rev().map(|(name, it)| (name, it, depth + 1)));
    }
    Ok(nodes)
}

/// The inverse of [`nodes`].
pub(super) fn columns(nodes: Vec<(String, Node)>) -> io::Result<Vec<Column>> {
    fn next(nodes: &mut std::vec::IntoIter<(String, Node)>, depth: usize) -> Option<Column> {
        let (name, node) = nodes.next().filter(|_| depth <= RESULT_DEPTH)?;
        let mut member = || next(nodes, depth + 1);
        let sql_type = match node {
            Node::Scalar(scalar) => scalar,
            Node::Array => SqlType::Array(member()?.sql_type.into()),
            Node::Map => SqlType::Map(member()?.sql_type.into(), member()?.sql_type.into()),
            Node::Struct(fields) => {
                SqlType::Struct((0..fields).map(|_| member()).collect::<Option<_>>()?)
            }
        };
        Some(Column::new(name, sql_type))
    }
    let (mut nodes, mut columns) = (nodes.into_iter(), Vec::new());
    while nodes.len() > 0 {
        columns.push(next(&mut nodes, 0).ok_or_else(|| invalid("a type is incomplete"))?);
    }
    Ok(columns)
}

/// A frame up to its body.
pub(super) fn head(message: &impl Serialize, body_bytes: usize) -> io::Result<Vec<u8>> {
    let mut head = vec![0; 16];
    serde_json::to_writer(&mut head, message)?;
    let message_bytes = head.len() as u64 - 16;
    head[..8].copy_from_slice(&message_bytes.to_be_bytes());
    head[8..16].copy_from_slice(&(body_bytes as u64).to_be_bytes());
    Ok(head)
}

/// The server's side. It returns the size of the body, which only rows have.
pub(super) async fn read_head(
    reader: &mut (impl AsyncRead + Unpin),
) -> io::Result<(FromChild, usize)> {
    let (message_bytes, body_bytes) = (reader.read_u64().await?, reader.read_u64().await?);
    if message_bytes > MESSAGE_BYTES as u64 {
        return Err(invalid("a message is too large"));
    }
    let mut message = vec![0; message_bytes as usize];
    reader.read_exact(&mut message).await?;
    match serde_json::from_slice(&message).map_err(|_| invalid("a message does not decode"))? {
        message @ FromChild::Rows { .. } => Ok((message, body_bytes as usize)),
        message if body_bytes == 0 => Ok((message, 0)),
        _ => Err(invalid("a message has an unexpected body")),
    }
}

/// The child's side. Its memory limit bounds the frame.
pub(super) fn read_frame<T: DeserializeOwned>(
    reader: &mut impl io::Read,
) -> io::Result<(T, Vec<u8>)> {
    let mut lengths = [[0; 8]; 2];
    reader.read_exact(lengths.as_flattened_mut())?;
    let [mut message, mut body] = lengths.map(|it| vec![0; u64::from_be_bytes(it) as usize]);
    reader.read_exact(&mut message)?;
    reader.read_exact(&mut body)?;
    // The parser's error could quote a credential.
    let message =
        serde_json::from_slice(&message).map_err(|_| invalid("a message does not decode"));
    Ok((message?, body))
}

pub(super) fn invalid(cause: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Limits")]
struct LimitsForm {
    memory_bytes: usize,
    parallelism: usize,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Rejected")]
struct RejectedForm {
    #[serde(with = "RejectedAtForm")]
    at: RejectedAt,
    #[serde(with = "ErrorForm")]
    error: Error,
    origin: Option<(String, i32, i64)>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "RejectedAt")]
enum RejectedAtForm {
    Deserialization,
    Processing,
    Serialization,
    Production,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Error")]
struct ErrorForm {
    #[serde(with = "ErrorKindForm")]
    kind: ErrorKind,
    message: String,
    #[serde(with = "position")]
    position: Option<Position>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ErrorKind")]
enum ErrorKindForm {
    Statement,
    Forbidden,
    Data,
    Retriable,
    Fatal,
}

mod position {
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    use crate::model::Position;

    pub(super) fn serialize<S: Serializer>(
        at: &Option<Position>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        at.map(|at| (at.line, at.column)).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Position>, D::Error> {
        Ok(Option::deserialize(from)?.map(|(line, column)| Position { line, column }))
    }
}
