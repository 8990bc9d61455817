//! The grammar of types.

use super::{
    parser::{Parser, check_distinct},
    quote,
};
use crate::model::{Error, Field, Result, SqlType, limits::DECIMAL_PRECISION};

/// The nesting of a stored type. Its JSON form in the command topic takes three levels for each
/// struct, and must stay within the 128 levels that the JSON parser reads.
pub(crate) const TYPE_DEPTH: usize = 32;

/// The fields and elements in one statement's types. Custom types that contain each other would
/// otherwise grow exponentially.
const TYPE_NODES: usize = 100_000;

/// The nesting of a type. That of a primitive type is 1.
pub(crate) fn type_depth(sql_type: &SqlType) -> usize {
    1 + parts(sql_type).into_iter().map(type_depth).max().unwrap_or(0)
}

fn nodes(sql_type: &SqlType) -> usize {
    // A long field name takes as much memory as several fields.
    let names = match sql_type {
        SqlType::Struct(fields) => fields.iter().map(|field| field.name.len() / 64).sum(),
        _ => 0,
    };
    1 + names + parts(sql_type).into_iter().map(nodes).sum::<usize>()
}

fn parts(sql_type: &SqlType) -> Vec<&SqlType> {
    match sql_type {
        SqlType::Array(element) => vec![element],
        SqlType::Map(key, value) => vec![key, value],
        SqlType::Struct(fields) => fields.iter().map(|field| &field.sql_type).collect(),
        _ => Vec::new(),
    }
}

fn primitive(name: &str) -> Option<SqlType> {
    Some(match name {
        "BOOLEAN" => SqlType::Boolean,
        "INT" | "INTEGER" => SqlType::Integer,
        "BIGINT" => SqlType::Bigint,
        "DOUBLE" => SqlType::Double,
        "STRING" | "VARCHAR" => SqlType::String,
        "BYTES" => SqlType::Bytes,
        "DATE" => SqlType::Date,
        "TIME" => SqlType::Time,
        "TIMESTAMP" => SqlType::Timestamp,
        _ => return None,
    })
}

pub(super) fn is_built_in(name: &str) -> bool {
    primitive(name).is_some() || matches!(name, "DECIMAL" | "ARRAY" | "MAP" | "STRUCT")
}

impl Parser<'_> {
    pub(super) fn sql_type(&mut self) -> Result<SqlType> {
        self.nested_type(0)
    }

    fn nested_type(&mut self, enclosing: usize) -> Result<SqlType> {
        self.count_type(enclosing + 1, 1)?;
        if let Some(sql_type) = primitive(self.word(0)) {
            self.index += 1;
            // ksqlDB's DESCRIBE prints a string as VARCHAR(STRING).
            if sql_type == SqlType::String && self.is_symbol(0, "(") {
                if self.word(1) != "STRING" {
                    return Err(self.error("a string type has no length; use VARCHAR or STRING"));
                }
                self.index += 2;
                self.expect_symbol(")")?;
            }
            return Ok(sql_type);
        }
        if self.eat("DECIMAL") {
            self.decimal()
        } else if self.eat("ARRAY") {
            self.expect_symbol("<")?;
            let element = self.nested_type(enclosing + 1)?;
            self.expect_symbol(">")?;
            Ok(SqlType::Array(Box::new(element)))
        } else if self.eat("MAP") {
            self.expect_symbol("<")?;
            let key = self.nested_type(enclosing + 1)?;
            self.expect_symbol(",")?;
            let value = self.nested_type(enclosing + 1)?;
            self.expect_symbol(">")?;
            Ok(SqlType::Map(Box::new(key), Box::new(value)))
        } else if self.eat("STRUCT") {
            self.struct_type(enclosing)
        } else {
            self.custom_type(enclosing)
        }
    }

    fn decimal(&mut self) -> Result<SqlType> {
        let position = self.position();
        if !self.eat_symbol("(") {
            return Err(self.expected("a precision and a scale, as in DECIMAL(10, 2)"));
        }
        let precision = self.integer()?;
        self.expect_symbol(",")?;
        let scale = self.integer()?;
        self.expect_symbol(")")?;
        match (u8::try_from(precision), u8::try_from(scale)) {
            (Ok(precision @ 1..=DECIMAL_PRECISION), Ok(scale)) if scale <= precision => {
                Ok(SqlType::Decimal { precision, scale })
            }
            _ => Err(Error::statement(format!(
                "DECIMAL({precision}, {scale}) is not valid: the precision must be from 1 to \
                 {DECIMAL_PRECISION}, and the scale at most the precision"
            ))
            .at(position)),
        }
    }

    fn struct_type(&mut self, enclosing: usize) -> Result<SqlType> {
        if self.eat_symbol("<>") {
            return Ok(SqlType::Struct(Vec::new()));
        }
        self.expect_symbol("<")?;
        let fields = self.list_until(">", |parser| {
            Ok((parser.any_name("a field name")?, parser.nested_type(enclosing + 1)?))
        })?;
        check_distinct("field", &mut fields.iter().map(|(name, _)| name))?;
        let fields = fields.into_iter().map(|(name, sql_type)| Field::new(name.text, sql_type));
        Ok(SqlType::Struct(fields.collect()))
    }

    fn custom_type(&mut self, enclosing: usize) -> Result<SqlType> {
        if !self.is_name(0) {
            return Err(self.expected("a type"));
        }
        let name = self.name("a type")?;
        let Some(sql_type) = self.types.get(&name.text) else {
            let advice = match name.text.as_str() {
                "FLOAT" | "REAL" => "use DOUBLE",
                "SMALLINT" | "TINYINT" => "use INTEGER",
                "LONG" => "use BIGINT",
                "TEXT" | "CHAR" => "use STRING",
                "NUMERIC" => "use DECIMAL",
                "BINARY" | "VARBINARY" | "BLOB" => "use BYTES",
                _ => "SHOW TYPES lists the custom types",
            };
            let message = format!("unknown type {}; {advice}", quote(&name.text));
            return Err(Error::statement(message).at(name.position));
        };
        self.count_type(enclosing + type_depth(sql_type), nodes(sql_type))?;
        Ok(sql_type.clone())
    }

    fn count_type(&mut self, depth: usize, nodes: usize) -> Result<()> {
        self.type_nodes += nodes;
        let problem = if depth > TYPE_DEPTH {
            format!("the type is nested more than {TYPE_DEPTH} levels deep; flatten it")
        } else if self.type_nodes > TYPE_NODES {
            format!("the statement's types have more than {TYPE_NODES} fields; use fewer")
        } else {
            return Ok(());
        };
        self.is_over_limit = true;
        Err(self.error(problem))
    }
}
