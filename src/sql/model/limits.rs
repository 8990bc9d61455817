//! The limits on statements and data. `docs/sql/overview.md` lists them.

/// The size of a request's SQL text, after variables are substituted.
pub(crate) const STATEMENT_BYTES: usize = 1 << 20;
/// The nesting of an expression, a type or a value. A chain of binary operators counts too.
pub(crate) const DEPTH: usize = 64;
/// The columns of a source or a result.
pub(crate) const COLUMNS: usize = 2000;
/// The sources of one continuous query.
pub(crate) const JOINED_SOURCES: usize = 16;
/// The hopping windows that one record may fall into.
pub(crate) const WINDOWS_PER_RECORD: i64 = 10_000;
/// The size of a string, or the elements of an array, that a function may generate.
pub(crate) const GENERATED_LENGTH: usize = 1 << 20;
/// The results of a list of expressions, for one row and for one batch.
pub(crate) const RESULT_BYTES: usize = 64 << 20;
/// The aggregates of one group. A changelog record holds them and their key.
pub(crate) const GROUP_BYTES: usize = 8 << 20;
/// The digits of a `DECIMAL`.
pub(crate) const DECIMAL_PRECISION: u8 = 38;
