//! The properties that change a query's results, or the meaning of a source's records.

use super::Source;

/// Selects ksqlDB's behavior wherever a released one differs from it.
pub(crate) const MATCH_KSQLDB: &str = "ottla.sql.match.ksqldb";
pub(crate) const THROW_ON_INVALID_TIMESTAMP: &str = "ksql.timestamp.throw.on.invalid";
/// The flag of a source whose types are inferred from a sample, so reading must not drop a fraction.
pub(crate) const EXACT: &str = "exact";

/// What a query is planned with. A persistent query stores the properties behind it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Semantics {
    pub matches_ksqldb: bool,
    pub collect_list_limit: usize,
    pub collect_set_limit: usize,
    pub fails_on_invalid_timestamp: bool,
}

/// The behavior of the queries that were stored before these properties existed.
impl Default for Semantics {
    fn default() -> Self {
        Self {
            matches_ksqldb: false,
            collect_list_limit: 1000,
            collect_set_limit: 1000,
            fails_on_invalid_timestamp: false,
        }
    }
}

/// A source's flags are the `SET` statements at the start of [`Source::statement`], so that text
/// creates the same source again. A user's statement never starts with one.
impl Source {
    pub(crate) fn has_flag(&self, property: &str) -> bool {
        self.flags().any(|line| line == flag(property))
    }

    /// What follows `prefix` in each flag that starts with it.
    pub(crate) fn flags_after(&self, prefix: &str) -> Vec<&str> {
        let names = self.flags().filter_map(|line| line.split('\'').nth(1));
        names.filter_map(|name| name.strip_prefix(prefix)).collect()
    }

    pub(crate) fn set_flag(&mut self, property: &str) {
        self.statement.insert_str(0, &flag(property));
    }

    /// Whether its keys and inferred columns are ksqlDB's.
    pub(crate) fn matches_ksqldb(&self) -> bool {
        self.has_flag(MATCH_KSQLDB)
    }

    /// A copy whose statement has only the flags.
    pub(crate) fn without_statement(&self) -> Self {
        Self { statement: self.flags().collect(), ..self.clone() }
    }

    fn flags(&self) -> impl Iterator<Item = &str> {
        self.statement.split_inclusive('\n').take_while(|line| line.starts_with("SET '"))
    }
}

fn flag(property: &str) -> String {
    format!("SET '{property}'='true';\n")
}
