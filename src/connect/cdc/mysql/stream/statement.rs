//! Classifies the SQL of a query event. No I/O.
//!
//! Rows events carry their own columns, so it is enough to know which tables a statement names, and
//! whether it changes their rows without events.

use std::borrow::Cow;

use super::tokens::{Token, Tokens};
use crate::mysql::binlog::Query;

const NO_BACKSLASH_ESCAPES: u64 = 1 << 20;
/// A statement in statement format can be as long as a packet.
const MAX_DATA_TOKENS: usize = 16;
/// What `ADD` and `DROP` apply to, besides columns.
const OTHER_MEMBERS: &[&str] = &[
    "INDEX",
    "KEY",
    "PRIMARY",
    "UNIQUE",
    "FULLTEXT",
    "SPATIAL",
    "CONSTRAINT",
    "FOREIGN",
    "CHECK",
    "PARTITION",
];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::mysql) struct Name {
    pub database: String,
    pub table: String,
}

impl Name {
    pub(in crate::mysql) fn id(&self) -> String {
        format!("{}.{}", self.database, self.table)
    }
}

/// What an `ALTER TABLE` does to existing rows, in ascending order of harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::mysql) enum Effect {
    None,
    Values,
    /// It adds or removes rows, or changes their keys.
    Rows,
    /// It replaces the table's files, as a restore does.
    Files,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::mysql) enum Action {
    Create,
    Alter(Effect),
    /// Follows its table's `Alter`. An added column has no `old` name, and a dropped one no `new`.
    Column {
        old: Option<String>,
        new: Option<String>,
    },
    RenameFrom(Name),
    Truncate,
    Drop,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::mysql) enum Ddl {
    Tables(Vec<(Name, Action)>),
    Database { name: String, is_drop: bool },
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Statement {
    Begin,
    Commit,
    Rollback,
    Savepoint(String),
    RollbackTo(String),
    /// With the XID in lower case.
    XaCommit(String),
    XaRollback(String),
    /// It changes rows in statement format. Has its first word, and its target if it has only one.
    Data(String, Option<Name>),
    /// `CREATE TABLE … SELECT` in statement format.
    CreateFilled(Name),
    Ddl(Ddl),
    /// It changes no table: a view, an account, a temporary table and so on.
    Other,
}

/// Reads SQL that is not UTF-8 as Latin-1. The text that precedes rows names no character set.
pub(in crate::mysql) fn text(sql: &[u8]) -> Cow<'_, str> {
    str::from_utf8(sql).map_or_else(|_| sql.iter().copied().map(char::from).collect(), Cow::from)
}

/// `folds_case` is whether the server stores names in lower case.
pub(super) fn classify(query: &Query, folds_case: bool) -> Statement {
    if *query.sql == *b"BEGIN" {
        return Statement::Begin;
    }
    let sql = text(&query.sql);
    let has_escapes = query.sql_mode & NO_BACKSLASH_ESCAPES == 0;
    let mut tokens = Tokens { rest: &sql, has_escapes }.peekable();
    // MariaDB's SET STATEMENT … FOR precedes a statement.
    if tokens.next_if(|it| it.is_any(&["SET"])).is_some() {
        if !tokens.next().is_some_and(|it| it.is_any(&["STATEMENT"])) {
            return Statement::Other;
        }
        tokens.find(|it| it.is_any(&["FOR"]));
    }
    let Some(Token::Word(verb)) = tokens.next() else { return Statement::Other };
    let verb = verb.to_ascii_uppercase();
    let is_ddl = ["CREATE", "ALTER", "DROP", "RENAME"].contains(&&*verb);
    let tokens: Vec<_> = tokens.take(if is_ddl { usize::MAX } else { MAX_DATA_TOKENS }).collect();
    let mut parser = Parser { rest: &tokens, database: &query.database, folds_case };
    let xid = || sql.rsplit(' ').next().unwrap_or_default().to_ascii_lowercase();
    let statement = match &*verb {
        "BEGIN" => Some(Statement::Begin),
        "COMMIT" => Some(Statement::Commit),
        "ROLLBACK" if parser.take(&["TO"]) => parser.savepoint().map(Statement::RollbackTo),
        "ROLLBACK" => Some(Statement::Rollback),
        "SAVEPOINT" => parser.savepoint().map(Statement::Savepoint),
        "XA" if parser.take(&["START", "BEGIN"]) => Some(Statement::Begin),
        "XA" if parser.take(&["COMMIT"]) => Some(Statement::XaCommit(xid())),
        "XA" if parser.take(&["ROLLBACK"]) => Some(Statement::XaRollback(xid())),
        "INSERT" | "REPLACE" | "UPDATE" | "DELETE" => {
            let target = parser.target(&verb);
            Some(Statement::Data(verb, target))
        }
        "LOAD" | "SELECT" | "DO" | "CALL" | "WITH" => Some(Statement::Data(verb, None)),
        "TRUNCATE" => {
            parser.take(&["TABLE"]);
            parser.name().map(|name| one(name, Action::Truncate))
        }
        "CREATE" => parser.create(),
        "ALTER" => parser.alter(),
        "DROP" => parser.drop(),
        "RENAME" => parser.rename(),
        _ => None,
    };
    statement.unwrap_or(Statement::Other)
}

fn one(name: Name, action: Action) -> Statement {
    Statement::Ddl(Ddl::Tables(vec![(name, action)]))
}

struct Parser<'a> {
    rest: &'a [Token<'a>],
    database: &'a str,
    folds_case: bool,
}

impl Parser<'_> {
    fn take_if(&mut self, accepts: impl FnOnce(&Token<'_>) -> bool) -> bool {
        let is_next = self.rest.first().is_some_and(accepts);
        self.rest = &self.rest[usize::from(is_next)..];
        is_next
    }

    fn take(&mut self, words: &[&str]) -> bool {
        self.take_if(|it| it.is_any(words))
    }

    fn symbol(&mut self, symbol: char) -> bool {
        self.take_if(|it| *it == Token::Symbol(symbol))
    }

    fn skip(&mut self, words: &[&str]) {
        while self.take(words) {}
    }

    fn skip_past(&mut self, word: &str) {
        let at = self.rest.iter().position(|it| it.is_any(&[word]));
        self.rest = at.map_or(&[], |at| &self.rest[at + 1..]);
    }

    fn has(&self, words: &[&str]) -> bool {
        self.rest.iter().any(|it| it.is_any(words))
    }

    fn identifier(&mut self) -> Option<String> {
        let text = match self.rest.first()? {
            Token::Word(word) => *word,
            Token::Quoted(text) => text,
            Token::Symbol(_) => return None,
        };
        self.rest = &self.rest[1..];
        Some(if self.folds_case { text.to_lowercase() } else { text.to_owned() })
    }

    fn savepoint(&mut self) -> Option<String> {
        self.rest = &self.rest[self.rest.len().checked_sub(1)?..];
        Some(self.identifier()?.to_lowercase())
    }

    fn name(&mut self) -> Option<Name> {
        self.skip(&["IF", "NOT", "EXISTS"]);
        let first = self.identifier()?;
        Some(if self.symbol('.') {
            Name { database: first, table: self.identifier()? }
        } else {
            Name { database: self.database.to_owned(), table: first }
        })
    }

    /// The table that a statement with this `verb` changes, unless it may change several.
    fn target(&mut self, verb: &str) -> Option<Name> {
        const CLAUSES: &[&str] = &["SET", "WHERE", "ORDER", "LIMIT", "RETURNING"];
        self.skip(&["LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "QUICK", "IGNORE", "INTO"]);
        if verb == "DELETE" && !self.take(&["FROM"]) {
            return None;
        }
        let name = self.name()?;
        let is_end = |it: &Self| it.rest.first().is_none_or(|it| it.is_any(CLAUSES));
        if ["INSERT", "REPLACE"].contains(&verb) || is_end(self) {
            return Some(name);
        }
        self.take(&["AS"]);
        self.identifier().filter(|_| is_end(self)).map(|_alias| name)
    }

    fn database(&mut self, is_drop: bool) -> Option<Statement> {
        self.skip(&["IF", "NOT", "EXISTS"]);
        let is_unnamed = self.take(&["DEFAULT", "CHARACTER", "CHARSET", "COLLATE", "READ"]);
        let name = if is_unnamed { self.database.to_owned() } else { self.identifier()? };
        Some(Statement::Ddl(Ddl::Database { name, is_drop }))
    }

    fn index(&mut self) -> Option<Statement> {
        let effect = self.take(&["INDEX"]).then(|| self.index_effect())?;
        self.skip_past("ON");
        Some(one(self.name()?, Action::Alter(effect)))
    }

    /// Reads the name of an index that is created or dropped.
    fn index_effect(&mut self) -> Effect {
        let is_primary = self.member().is_some_and(|it| it.eq_ignore_ascii_case("PRIMARY"));
        if is_primary { Effect::Rows } else { Effect::None }
    }

    /// Reads the name of a column or an index. In MariaDB, its table's name may precede it.
    fn member(&mut self) -> Option<String> {
        self.skip(&["COLUMN", "IF", "NOT", "EXISTS"]);
        self.symbol('.');
        let mut name = self.identifier()?;
        while self.symbol('.') {
            name = self.identifier()?;
        }
        Some(name)
    }

    /// Splits the tokens at the commas outside of parentheses.
    fn list(&self) -> Vec<Self> {
        let mut depth = 0_isize;
        let parts = self.rest.split(|token| {
            depth += isize::from(*token == Token::Symbol('('));
            depth -= isize::from(*token == Token::Symbol(')'));
            depth == 0 && *token == Token::Symbol(',')
        });
        parts.map(|rest| Self { rest, ..*self }).collect()
    }

    /// The columns that a clause of `ALTER TABLE` adds, drops or renames.
    fn columns(mut self) -> Vec<Action> {
        let (mut old, mut new) = (None, None);
        if self.rest.get(1).is_some_and(|it| it.is_any(OTHER_MEMBERS)) {
            return Vec::new();
        } else if self.take(&["ADD"]) {
            self.skip(&["COLUMN", "IF", "NOT", "EXISTS"]);
            self.symbol('(');
            let added = |mut it: Self| Action::Column { old: None, new: it.member() };
            return self.list().into_iter().map(added).collect();
        } else if self.take(&["DROP"]) {
            old = self.member();
        } else if self.take(&["CHANGE"]) || self.take(&["RENAME"]) && self.take(&["COLUMN"]) {
            old = self.member();
            self.take(&["TO"]);
            new = self.member();
        }
        (old != new).then_some(Action::Column { old, new }).into_iter().collect()
    }

    fn create(&mut self) -> Option<Statement> {
        let replaces = self.take(&["OR"]);
        self.skip(&["REPLACE", "UNIQUE", "FULLTEXT", "SPATIAL", "VECTOR"]);
        if self.take(&["DATABASE", "SCHEMA"]) {
            return self.database(replaces);
        } else if !self.take(&["TABLE"]) {
            return self.index();
        }
        let name = self.name()?;
        if self.has(&["SELECT"]) {
            return Some(Statement::CreateFilled(name));
        }
        let drop = replaces.then(|| (name.clone(), Action::Drop));
        Some(Statement::Ddl(Ddl::Tables(
            drop.into_iter().chain([(name, Action::Create)]).collect(),
        )))
    }

    fn drop(&mut self) -> Option<Statement> {
        if self.take(&["DATABASE", "SCHEMA"]) {
            return self.database(true);
        } else if !self.take(&["TABLE", "TABLES"]) {
            return self.index();
        }
        let mut tables = vec![(self.name()?, Action::Drop)];
        while self.symbol(',') {
            tables.push((self.name()?, Action::Drop));
        }
        Some(Statement::Ddl(Ddl::Tables(tables)))
    }

    fn rename(&mut self) -> Option<Statement> {
        let mut tables = Vec::new();
        while self.take(&["TABLE", "TABLES"]) || self.symbol(',') {
            let from = self.name()?;
            self.skip_past("TO");
            tables.push((self.name()?, Action::RenameFrom(from)));
        }
        (!tables.is_empty()).then_some(Statement::Ddl(Ddl::Tables(tables)))
    }

    fn alter(&mut self) -> Option<Statement> {
        if self.take(&["DATABASE", "SCHEMA"]) {
            return self.database(false);
        }
        // Reorganizing a LIST partition deletes the rows that no new list has.
        let is_lossy = self.has(&["IGNORE"]) || self.has(&["REORGANIZE"]) && self.has(&["IN"]);
        self.skip(&["ONLINE", "IGNORE"]);
        let name = self.take(&["TABLE"]).then(|| self.name())??;
        if self.take(&["WAIT"]) {
            self.identifier();
        }
        self.take(&["NOWAIT"]);
        let (mut effect, mut others) = (if is_lossy { Effect::Rows } else { Effect::None }, vec![]);
        for mut clause in self.list() {
            let columns = Self { rest: clause.rest, ..*self }.columns();
            others.extend(columns.into_iter().map(|action| (name.clone(), action)));
            effect = effect.max(clause.clause(&name, &mut others));
        }
        others.insert(0, (name, Action::Alter(effect)));
        Some(Statement::Ddl(Ddl::Tables(others)))
    }

    /// Reads one clause of the `ALTER TABLE` of `name`, and adds the other tables that it changes.
    fn clause(&mut self, name: &Name, others: &mut Vec<(Name, Action)>) -> Effect {
        let when = |holds, effect| if holds { effect } else { Effect::None };
        if self.take(&["RENAME"]) {
            let is_column = self.take(&["COLUMN"]);
            if !is_column && !self.take(&["INDEX", "KEY"]) {
                self.take(&["TO", "AS"]);
                others.extend(self.name().map(|new| (new, Action::RenameFrom(name.clone()))));
            }
            when(is_column, Effect::Values)
        } else if self.take(&["EXCHANGE"]) || self.is_partition_conversion() {
            self.skip_past("TABLE");
            others.extend(self.name().map(|other| (other, Action::Alter(Effect::Rows))));
            Effect::Rows
        } else if self.take(&["IMPORT", "DISCARD"]) {
            Effect::Files
        } else if self.take(&["TRUNCATE"]) || self.has(&["PRIMARY"]) {
            Effect::Rows
        } else if self.take(&["DROP"]) {
            if self.take(&["INDEX", "KEY", "CONSTRAINT"]) {
                return self.index_effect();
            }
            when(self.take(&["PARTITION"]), Effect::Rows)
        } else if self.take(&["ADD"]) {
            let is_column = !self.take(OTHER_MEMBERS);
            let fills = |pair: &[Token<'_>]| {
                let is_null = pair[1].is_any(&["NULL"]);
                pair[0].is_any(if is_null { &["NOT"] } else { &["DEFAULT"] })
            };
            // With explicit_defaults_for_timestamp off, a TIMESTAMP without NULL has a default.
            let count = |word| self.rest.iter().filter(|it| it.is_any(&[word])).count();
            let is_computed =
                self.has(&["AS", "AUTO_INCREMENT", "SERIAL"]) || count("TIMESTAMP") > count("NULL");
            when(is_column && (is_computed || self.rest.windows(2).any(fills)), Effect::Values)
        } else {
            when(self.take(&["MODIFY", "CHANGE", "CONVERT"]), Effect::Values)
        }
    }

    fn is_partition_conversion(&self) -> bool {
        self.rest.first().is_some_and(|it| it.is_any(&["CONVERT"])) && self.has(&["PARTITION"])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(sql: &str) -> Statement {
        let query = Query { sql: sql.to_owned().into(), database: "d".into(), ..Query::default() };
        classify(&query, false)
    }

    #[test]
    fn ddl_names_its_tables_and_its_effect_on_rows() {
        for (sql, expected) in [
            ("/* x */ TRUNCATE `a``b` # y", "d.a`b Truncate"),
            ("truncate table e . \"é\"", "e.é Truncate"),
            ("SET STATEMENT a=1 FOR DROP TABLE IF EXISTS a, e.b", "d.a Drop, e.b Drop"),
            ("CREATE TABLE IF NOT EXISTS a (b text DEFAULT '\\' SELECT')", "d.a Create"),
            ("CREATE OR REPLACE TABLE a (b int)", "d.a Drop, d.a Create"),
            ("CREATE UNIQUE INDEX i ON a (b)", "d.a Alter(None)"),
            ("ALTER TABLE a ADD b decimal(3,1) DEFAULT NULL, DROP c", "d.a Alter(None), >b, c>"),
            ("ALTER TABLE a ADD COLUMN (b decimal(3,1), `c` int)", "d.a Alter(None), >b, >c"),
            ("ALTER TABLE a CHANGE b c int, RENAME COLUMN e TO f", "d.a Alter(Values), b>c, e>f"),
            ("ALTER TABLE a CHANGE d.a.b a.c int, DROP .e", "d.a Alter(Values), b>c, e>"),
            ("ALTER TABLE [a] CHANGE [b\\] [c]]] int", "d.a Alter(Values), b\\>c]"),
            ("ALTER TABLE a /*/ x */ RENAME COLUMN b TO c", "d.a Alter(Values), b>c"),
            ("DROP INDEX `PRIMARY` ON a", "d.a Alter(Rows)"),
            ("ALTER TABLE a DROP KEY IF EXISTS `primary`", "d.a Alter(Rows)"),
            ("ALTER TABLE a ADD CHECK (b IS NOT NULL), RENAME KEY i TO j", "d.a Alter(None)"),
            ("ALTER TABLE a ADD COLUMN b int NOT NULL", "d.a Alter(Values), >b"),
            ("/*!40000 ALTER TABLE a ADD b int DEFAULT 1 */", "d.a Alter(Values), >b"),
            ("ALTER TABLE a DROP c, MODIFY b bigint", "d.a Alter(Values), c>"),
            ("ALTER TABLE a IMPORT TABLESPACE", "d.a Alter(Files)"),
            ("ALTER TABLE a DROP PARTITION p, q", "d.a Alter(Rows)"),
            (
                "ALTER TABLE a REORGANIZE PARTITION p, q INTO (PARTITION p VALUES IN (1))",
                "d.a Alter(Rows)",
            ),
            (
                "ALTER TABLE a REORGANIZE PARTITION p INTO (PARTITION p VALUES LESS THAN (9))",
                "d.a Alter(None)",
            ),
            ("ALTER TABLE a ADD b timestamp(3)", "d.a Alter(Values), >b"),
            ("ALTER TABLE a ADD (b timestamp NULL, c timestamp)", "d.a Alter(Values), >b, >c"),
            ("ALTER TABLE a ADD b timestamp(3) NULL", "d.a Alter(None), >b"),
            ("ALTER TABLE a EXCHANGE PARTITION p WITH TABLE b", "d.a Alter(Rows), d.b Alter(Rows)"),
            ("ALTER TABLE a RENAME TO e.b", "d.a Alter(None), e.b d.a"),
            ("RENAME TABLE a TO b, c TO a", "d.b d.a, d.a d.c"),
        ] {
            let Statement::Ddl(Ddl::Tables(tables)) = read(sql) else { panic!("{sql}") };
            let line = |(name, action): &(Name, Action)| match action {
                Action::RenameFrom(from) => format!("{} {}", name.id(), from.id()),
                Action::Column { old, new } => {
                    [old, new].map(|it| it.as_deref().unwrap_or("")).join(">")
                }
                _ => format!("{} {action:?}", name.id()),
            };
            assert_eq!(tables.iter().map(line).collect::<Vec<_>>().join(", "), expected);
        }
    }

    #[test]
    fn a_statement_has_a_target_only_if_it_changes_one_table() {
        for (sql, expected) in [
            ("REPLACE INTO `p`.`c` (db) SELECT 'd' FROM a", Some("p.c")),
            ("INSERT HIGH_PRIORITY e.a VALUES (1)", Some("e.a")),
            ("UPDATE /*+ BKA(a) */ LOW_PRIORITY a SET n = 1, m = 2", Some("d.a")),
            ("UPDATE a AS x SET n = 1", Some("d.a")),
            ("DELETE FROM a", Some("d.a")),
            ("DELETE QUICK FROM a x WHERE n IN (SELECT n FROM b)", Some("d.a")),
            ("UPDATE a, b SET b.n = 1", None),
            ("UPDATE a x JOIN b USING (id) SET b.n = 1", None),
            ("UPDATE a JOIN b SET b.n = 1", None),
            ("UPDATE (a, b) SET b.n = 1", None),
            ("DELETE x FROM b AS x", None),
            ("DELETE FROM x USING b AS x", None),
            ("DELETE FROM a, b USING a JOIN b", None),
            ("SELECT `d`.`f`(1)", None),
        ] {
            let Statement::Data(_, target) = read(sql) else { panic!("{sql}") };
            assert_eq!(target.map(|it| it.id()).as_deref(), expected, "{sql}");
        }
    }

    #[test]
    fn other_statements_are_told_apart() {
        let name = |table: &str| Name { database: "d".into(), table: table.into() };
        for (sql, expected) in [
            ("XA START X'61',X'',1", Statement::Begin),
            ("XA COMMIT X'6A',X'',1", Statement::XaCommit("x'6a',x'',1".into())),
            ("XA END X'61',X'',1", Statement::Other),
            ("ROLLBACK TO `S`", Statement::RollbackTo("s".into())),
            (
                "-- x\ninsert ignore into a values (1)",
                Statement::Data("INSERT".into(), Some(name("a"))),
            ),
            ("CREATE TABLE a AS SELECT 1", Statement::CreateFilled(name("a"))),
            ("DROP /*!40005 TEMPORARY */ TABLE a", Statement::Other),
            ("CREATE DEFINER=a TRIGGER t AFTER INSERT ON a FOR EACH ROW DO 1", Statement::Other),
            (
                "DROP SCHEMA IF EXISTS e",
                Statement::Ddl(Ddl::Database { name: "e".into(), is_drop: true }),
            ),
        ] {
            assert_eq!(read(sql), expected, "{sql}");
            (0..sql.len()).for_each(|end| drop(read(&sql[..end])));
        }
    }
}
