//! The grammar of statements.

use sqlparser::ast::Value;

use super::{
    lexer::Kind,
    parser::{Parser, check_distinct},
    quote,
    types::is_built_in,
};
use crate::model::{
    Error, Result, SourceKind,
    ast::{
        Asserted, Assertion, ColumnDefinition, ColumnRole, Control, Create, CreateSource, Listing,
        Name, Properties, Statement,
    },
};

/// The default and the longest `TIMEOUT` of `ASSERT`.
const ASSERT_TIMEOUT_MS: u64 = 1_000;
const LONGEST_ASSERT_MINUTES: u64 = 5;

const NO_FILES: &str = "SQL cannot read or write files";
const APPEND_ONLY: &str = "write a new row with INSERT INTO, or a tombstone with a producer";

/// The first words of unsupported statements, and the next step.
const UNSUPPORTED: [(&str, &str); 20] = [
    ("RUN SCRIPT", "send the file's statements in a request"),
    ("SPOOL", "redirect the shell's output"),
    ("ALTER SYSTEM", "change the server's configuration, or use SET"),
    ("COPY", NO_FILES),
    ("CREATE EXTERNAL", NO_FILES),
    ("CREATE UNBOUNDED EXTERNAL", NO_FILES),
    ("CREATE VIEW", "use CREATE STREAM or CREATE TABLE with AS SELECT"),
    ("CREATE MATERIALIZED VIEW", "use CREATE TABLE with AS SELECT"),
    ("CREATE FUNCTION", "SHOW FUNCTIONS lists the built-in functions"),
    ("CREATE INDEX", "a table is indexed by its primary key"),
    ("CREATE DATABASE", "all streams and tables share one namespace"),
    ("CREATE SCHEMA", "all streams and tables share one namespace"),
    ("UPDATE", APPEND_ONLY),
    ("DELETE", APPEND_ONLY),
    ("MERGE", APPEND_ONLY),
    ("TRUNCATE", "use DROP with DELETE TOPIC"),
    ("GRANT", "manage rights with the cluster's ACLs"),
    ("REVOKE", "manage rights with the cluster's ACLs"),
    ("PREPARE", "use DEFINE for parameters"),
    ("EXPLAIN ANALYZE", "use EXPLAIN"),
];

impl Parser<'_> {
    pub(super) fn statement(&mut self) -> Result<Statement> {
        if let Some((words, advice)) = UNSUPPORTED.iter().find(|(words, _)| self.is_at(words)) {
            return Err(self.error(format!("{words} is not supported; {advice}")));
        }
        let position = self.position();
        if self.connector_statement()?.is_some() {
            let message =
                "a connector statement has no rows and no plan; send it to /ksql as it is";
            return Err(Error::statement(message).at(position));
        }
        if self.is_symbol(0, "(") || matches!(self.word(0), "SELECT" | "WITH" | "VALUES") {
            return self.select();
        }
        let rule: fn(&mut Self) -> Result<Statement> = match self.word(0) {
            "CREATE" => Self::create,
            "INSERT" => Self::insert,
            "ALTER" => Self::alter,
            "DROP" => Self::drop_object,
            "SHOW" | "LIST" => Self::show,
            "DESCRIBE" => Self::describe,
            "EXPLAIN" => Self::explain,
            "PRINT" => Self::print,
            "ASSERT" => Self::assertion,
            "TERMINATE" => |parser| parser.control(Control::Terminate),
            "PAUSE" => |parser| parser.control(Control::Pause),
            "RESUME" => |parser| parser.control(Control::Resume),
            "SET" => |parser| parser.set(true),
            "UNSET" => |parser| parser.set(false),
            "DEFINE" => |parser| parser.define(true),
            "UNDEFINE" => |parser| parser.define(false),
            _ => return Err(self.expected("a statement, such as SELECT, CREATE, INSERT or SHOW")),
        };
        self.index += 1;
        rule(self)
    }

    /// A query that fails to parse is left to the ad-hoc engine, unless it is meant to be continuous.
    fn select(&mut self) -> Result<Statement> {
        let start = self.index;
        let error = match self.query() {
            Ok(query) if self.is_at_end(0) => return Ok(Statement::Query(Box::new(query))),
            Ok(_) => self.expected("the end of the statement"),
            Err(error) => error,
        };
        self.index = start;
        while !self.is_at_end(0) {
            let is_continuous = match self.word(0) {
                "EMIT" => true,
                "WINDOW" => matches!(self.word(1), "TUMBLING" | "HOPPING" | "SESSION"),
                _ => false,
            };
            if is_continuous || self.is_over_limit {
                return Err(error);
            }
            self.index += 1;
        }
        Ok(Statement::AdHoc)
    }

    fn source_kind(&mut self, expected: &str) -> Result<SourceKind> {
        if self.eat("STREAM") {
            Ok(SourceKind::Stream)
        } else if self.eat("TABLE") {
            Ok(SourceKind::Table)
        } else {
            Err(self.expected(expected))
        }
    }

    fn create(&mut self) -> Result<Statement> {
        if self.eat("TYPE") {
            return self.create_type();
        }
        let or_replace = self.eat("OR REPLACE");
        let is_read_only = self.eat("SOURCE");
        let kind = self.source_kind("STREAM, TABLE or TYPE")?;
        let if_not_exists = self.eat("IF NOT EXISTS");
        let name = self.name("a name")?;
        // The name becomes part of topic names and query IDs.
        if !name.text.chars().all(|ch| ch.is_ascii_alphanumeric() || "_-.".contains(ch)) {
            return Err(Error::statement(format!(
                "{} is not a valid name for a stream or table; use only letters from A to Z, \
                 digits, '_', '-' and '.'",
                quote(&name.text)
            ))
            .at(name.position));
        }
        let mut columns = Vec::new();
        if self.eat_symbol("(") {
            columns = self.columns(Self::column_definition)?;
            self.close(")")?;
            check_distinct("column", &mut columns.iter().map(|column| &column.name))?;
        }
        let properties = self.properties()?;
        let create = Create { kind, name, or_replace, if_not_exists, properties };
        if !self.is_at("AS") {
            return Ok(Statement::CreateSource(CreateSource { create, is_read_only, columns }));
        }
        if is_read_only {
            return Err(self.error("a query cannot write to a read-only source; remove SOURCE"));
        }
        if !columns.is_empty() {
            return Err(self.error("the query defines the columns; remove the column list"));
        }
        self.index += 1;
        Ok(Statement::CreateAsSelect { create, query: Box::new(self.query()?) })
    }

    fn create_type(&mut self) -> Result<Statement> {
        let if_not_exists = self.eat("IF NOT EXISTS");
        let name = self.name("a name")?;
        if is_built_in(&name.text) {
            let message = format!("{} is a built-in type; choose another name", name.text);
            return Err(Error::statement(message).at(name.position));
        }
        self.expect("AS")?;
        Ok(Statement::CreateType { name, sql_type: self.sql_type()?, if_not_exists })
    }

    fn column_definition(&mut self) -> Result<ColumnDefinition> {
        if self.is_at("PRIMARY KEY") {
            return Err(self.error("write PRIMARY KEY after the type of each key column"));
        }
        let name = self.name("a column name")?;
        let sql_type = self.sql_type()?;
        let role = if self.eat("KEY") {
            ColumnRole::Key
        } else if self.eat("PRIMARY") {
            self.expect("KEY")?;
            ColumnRole::PrimaryKey
        } else if self.eat("HEADERS") {
            ColumnRole::Headers
        } else if self.eat("HEADER") {
            self.expect_symbol("(")?;
            let header = self.string("the header's key")?;
            self.expect_symbol(")")?;
            ColumnRole::Header(header)
        } else {
            ColumnRole::Value
        };
        let constraints = ["NOT NULL", "DEFAULT", "UNIQUE", "CHECK", "REFERENCES"];
        if let Some(constraint) = constraints.iter().find(|words| self.is_at(words)) {
            return Err(self.error(format!("{constraint} is not supported on a column; remove it")));
        }
        Ok(ColumnDefinition { name, sql_type, role })
    }

    fn properties(&mut self) -> Result<Properties> {
        if !self.eat("WITH") {
            return Ok(Properties::new());
        }
        self.expect_symbol("(")?;
        let entries = self.list(Self::property)?;
        self.close(")")?;
        check_distinct("property", &mut entries.iter().map(|(key, _)| key))?;
        Ok(entries.into_iter().map(|(key, value)| (key.text, (key.position, value))).collect())
    }

    fn property(&mut self) -> Result<(Name, String)> {
        let (key, value) = self.exact_property()?;
        Ok((Name { text: key.text.to_uppercase(), ..key }, value))
    }

    /// A key in quotes keeps its case.
    pub(super) fn exact_property(&mut self) -> Result<(Name, String)> {
        let position = self.position();
        let key = match self.peek(0).kind {
            Kind::String(_) => self.string("a property")?,
            _ => self.any_name("a property")?.text,
        };
        self.expect_symbol("=")?;
        let is_negative = matches!(self.peek(1).kind, Kind::Number(_)) && self.eat_symbol("-");
        let error = self.expected("a string in single quotes, a number, TRUE or FALSE");
        let value = match self.literal_value() {
            Some(Value::SingleQuotedString(text)) => text,
            Some(Value::Number(digits, _)) if is_negative => format!("-{digits}"),
            Some(Value::Number(digits, _)) => digits,
            Some(Value::Boolean(value)) => value.to_string(),
            _ => return Err(error),
        };
        Ok((Name { text: key, position }, value))
    }

    fn insert(&mut self) -> Result<Statement> {
        self.expect("INTO")?;
        let target = self.name("a stream or table")?;
        if self.is_at("WITH") || self.is_at("SELECT") {
            let properties = self.properties()?;
            return Ok(Statement::InsertInto {
                target,
                properties,
                query: Box::new(self.query()?),
            });
        }
        let mut columns = Vec::new();
        if self.eat_symbol("(") {
            columns = self.columns(|parser| parser.name("a column name"))?;
            self.close(")")?;
            check_distinct("column", &mut columns.iter())?;
        }
        if self.is_at("SELECT") {
            return Err(self.error(
                "INSERT INTO with SELECT takes no column list; name the columns in the SELECT",
            ));
        }
        if !self.eat("VALUES") {
            return Err(self.expected("VALUES or SELECT"));
        }
        let rows = self.list(|parser| {
            let position = parser.position();
            parser.expect_symbol("(")?;
            let row = parser.list_until(")", Self::expression)?;
            if !columns.is_empty() && row.len() != columns.len() {
                return Err(Error::statement(format!(
                    "the row has {} values for {} columns; give one value for each column",
                    row.len(),
                    columns.len()
                ))
                .at(position));
            }
            Ok(row)
        })?;
        Ok(Statement::InsertValues { target, columns, rows })
    }

    fn alter(&mut self) -> Result<Statement> {
        let kind = self.source_kind("STREAM or TABLE")?;
        let name = self.name("a name")?;
        let mut added = Vec::new();
        // ksqlDB's documentation has no commas between the additions.
        while added.is_empty() || self.eat_symbol(",") || self.is_at("ADD") {
            if !self.eat("ADD") {
                return Err(self.expected("ADD COLUMN, the only supported change"));
            }
            self.eat("COLUMN");
            let column = self.column_definition()?;
            if column.role != ColumnRole::Value {
                let message = "ALTER can add only value columns; create a new stream or table";
                return Err(Error::statement(message).at(column.name.position));
            }
            added.push(column);
        }
        check_distinct("column", &mut added.iter().map(|column| &column.name))?;
        Ok(Statement::AlterSource { kind, name, added })
    }

    fn drop_object(&mut self) -> Result<Statement> {
        if self.eat("TYPE") {
            let if_exists = self.eat("IF EXISTS");
            return Ok(Statement::DropType { name: self.name("a type")?, if_exists });
        }
        let kind = self.source_kind("STREAM, TABLE or TYPE")?;
        let if_exists = self.eat("IF EXISTS");
        let name = self.name("a name")?;
        let deletes_topic = self.clause("DELETE", |parser| parser.expect("TOPIC"))?.is_some();
        Ok(Statement::Drop { kind, name, if_exists, deletes_topic })
    }

    fn show(&mut self) -> Result<Statement> {
        let listings = [
            ("STREAMS", Listing::Sources(SourceKind::Stream), true),
            ("TABLES", Listing::Sources(SourceKind::Table), true),
            ("TOPICS", Listing::Topics { all: false }, true),
            ("ALL TOPICS", Listing::Topics { all: true }, true),
            ("QUERIES", Listing::Queries, true),
            ("FUNCTIONS", Listing::Functions, false),
            ("TYPES", Listing::Types, false),
            ("PROPERTIES", Listing::Properties, false),
            ("VARIABLES", Listing::Variables, false),
        ];
        for (words, what, can_be_extended) in listings {
            if self.eat(words) {
                let is_extended = can_be_extended && self.eat("EXTENDED");
                return Ok(Statement::Show { what, is_extended });
            }
        }
        Err(self.expected(
            "STREAMS, TABLES, TOPICS, QUERIES, FUNCTIONS, TYPES, PROPERTIES or VARIABLES",
        ))
    }

    fn describe(&mut self) -> Result<Statement> {
        let is_keyword = !self.is_at_end(1);
        if is_keyword && self.eat("FUNCTION") {
            let mut name = self.any_name("a function")?;
            name.text = name.text.to_uppercase();
            return Ok(Statement::DescribeFunction(name));
        }
        for (word, kind) in [("STREAMS", SourceKind::Stream), ("TABLES", SourceKind::Table)] {
            if self.eat(word) {
                return Ok(Statement::DescribeAll { kind, is_extended: self.eat("EXTENDED") });
            }
        }
        // Older versions of ksqlDB put EXTENDED before the name.
        let is_extended = is_keyword && self.eat("EXTENDED");
        let name = self.name("a stream or table")?;
        Ok(Statement::Describe { name, is_extended: is_extended || self.eat("EXTENDED") })
    }

    fn explain(&mut self) -> Result<Statement> {
        if self.is_at_end(1) {
            return self.name("a query ID or a statement").map(Statement::ExplainQuery);
        }
        if self.is_at("EXPLAIN") {
            return Err(self.expected("a query ID or a statement with a query"));
        }
        let text = self.text[self.peek(0).bytes.start..].to_owned();
        Ok(Statement::Explain(Box::new(self.statement()?), text))
    }

    fn print(&mut self) -> Result<Statement> {
        let topic = self.topic()?;
        let from_beginning = self.clause("FROM", |parser| parser.expect("BEGINNING"))?.is_some();
        let mut interval = None;
        if self.eat("INTERVAL") || self.eat("SAMPLE") {
            let error = self.error("the interval must be at least 1");
            interval = Some(Some(self.integer()?).filter(|every| *every > 0).ok_or(error)?);
        }
        let limit = self.clause("LIMIT", Self::integer)?;
        Ok(Statement::Print { topic, from_beginning, interval, limit })
    }

    fn assertion(&mut self) -> Result<Statement> {
        let exists = !self.eat("NOT EXISTS");
        let object = if self.eat("TOPIC") {
            Asserted::Topic { name: self.topic()?, properties: self.properties()? }
        } else if self.eat("SCHEMA") {
            let subject = self.clause("SUBJECT", Self::topic)?.map(|name| name.text);
            let id = self.clause("ID", |parser| {
                let error = parser.expected("a schema ID below 2^31");
                i32::try_from(parser.integer()?).map_err(|_| error)
            })?;
            if subject.is_none() && id.is_none() {
                return Err(self.expected("SUBJECT or ID"));
            }
            Asserted::Schema { subject, id }
        } else {
            return Err(self.error("only ASSERT TOPIC and ASSERT SCHEMA are supported"));
        };
        let too_long = self.error(format!(
            "the TIMEOUT exceeds {LONGEST_ASSERT_MINUTES} minutes; use a shorter one"
        ));
        let timeout_ms =
            self.clause("TIMEOUT", Self::duration)?.map_or(ASSERT_TIMEOUT_MS, i64::unsigned_abs);
        if timeout_ms > LONGEST_ASSERT_MINUTES * 60_000 {
            return Err(too_long);
        }
        Ok(Statement::Assert(Assertion { object, exists, timeout_ms }))
    }

    /// A topic keeps its case. Without quotes, it extends to the next white space.
    fn topic(&mut self) -> Result<Name> {
        let position = self.position();
        if let Kind::String(text) | Kind::Quoted(text) = self.peek(0).kind.clone() {
            self.index += 1;
            return Ok(Name { text, position });
        }
        let start = self.peek(0).bytes.start;
        let mut text = String::new();
        while !self.is_at_end(0)
            && self.peek(0).bytes.start == start + text.len()
            && self.written().chars().all(|ch| ch.is_ascii_alphanumeric() || "_-.".contains(ch))
        {
            text.push_str(self.written());
            self.index += 1;
        }
        if text.is_empty() { Err(self.expected("a topic")) } else { Ok(Name { text, position }) }
    }

    fn control(&mut self, action: Control) -> Result<Statement> {
        let query = if self.eat("ALL") { None } else { Some(self.name("a query ID or ALL")?) };
        match query {
            Some(query) if action == Control::Resume && self.eat("ACCEPT") => self.loss(query),
            query => Ok(Statement::Control { action, query }),
        }
    }

    fn loss(&mut self, query: Name) -> Result<Statement> {
        self.expect("LOSS OF")?;
        let (mut offsets, mut topics) = (0_u64, Vec::new());
        self.list(|parser| {
            if parser.eat("TOPIC") {
                topics.push(parser.topic()?);
                return Ok(());
            }
            offsets = offsets.saturating_add(parser.integer()?);
            parser.expect("OFFSETS")
        })?;
        Ok(Statement::AcceptLoss { query, offsets, topics })
    }

    fn set(&mut self, has_value: bool) -> Result<Statement> {
        Ok(Statement::Set { key: self.string("a property")?, value: self.assigned(has_value)? })
    }

    fn define(&mut self, has_value: bool) -> Result<Statement> {
        let name = self.written();
        if self.word(0).is_empty()
            || !name.chars().all(|ch| ch.is_ascii_alphanumeric() || ch == '_')
        {
            return Err(self.expected("a variable name of letters, digits and '_'"));
        }
        self.index += 1;
        Ok(Statement::Define { name: name.to_owned(), value: self.assigned(has_value)? })
    }

    fn assigned(&mut self, has_value: bool) -> Result<Option<String>> {
        if !has_value {
            return Ok(None);
        }
        self.expect_symbol("=")?;
        self.string("a value").map(Some)
    }
}
