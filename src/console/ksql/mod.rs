//! ksqlDB's protocol as a client sees it. The console's SQL page and `ottla sql` share it.
//!
//! It finds the boundaries of statements and reads responses. Only the server parses SQL.

mod entities;
mod results;
mod statements;
#[cfg(test)]
mod tests;

pub use self::{
    entities::{Block, SOURCES, Source, blocks, sources},
    results::{Column, Item, ROWS_TYPE, ReadError, Rejection, Results, text},
    statements::{Action, Position, Statement, Variables, is_complete, quote, split},
};
