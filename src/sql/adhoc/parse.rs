//! Parses the text, accepts only a query of bounded size, and lists the names in it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

use sqlparser::{
    ast::{Expr, Ident, Query, Select, SelectItem, Statement, TableFactor, Visit as _, Visitor},
    dialect::GenericDialect,
    keywords::Keyword,
    parser::{Parser, ParserError},
    tokenizer::{Location, Token, TokenWithSpan, Tokenizer},
};

use super::{constructors, errors::position};
use crate::{
    model::{Catalog, Error, Position, Result, limits},
    syntax::{Locator, with_line_feeds},
};

const MAX_TOKENS: usize = 100_000;
/// The `SELECT`s and tables of a query. Each use of a common table expression counts its contents.
const MAX_RELATIONS: usize = 128;
/// `CUBE` creates a grouping for each subset of its columns.
const MAX_CUBE_COLUMNS: usize = 12;

/// What a statement refers to. Folded names are upper case.
#[derive(Debug, Default)]
pub(super) struct Outline {
    /// The streams, tables and topics, once for each use.
    pub(super) relations: Vec<Ident>,
    pub(super) folded: BTreeSet<String>,
    pub(super) quoted: BTreeSet<String>,
    /// The folded parts of each `a.b` and `a.*`.
    pub(super) qualified: BTreeSet<(String, String)>,
    /// The folded names without a qualifier inside any inner query.
    pub(super) unqualified_in_subqueries: BTreeSet<String>,
    /// The folded names of the relations whose columns a `*` or a `NATURAL JOIN` may list.
    pub(super) expanded: BTreeSet<String>,
    pub(super) has_limit: bool,
    pub(super) has_table_function: bool,
}

/// Spans in the result are positions in the request, in which `text` begins at `start`.
pub(super) fn parse(
    text: &str,
    start: Position,
    catalog: &Catalog,
) -> Result<(Statement, Outline)> {
    let mut tokens = tokenize(text, start)?;
    check_tokens(&tokens)?;
    join_digit_names(&mut tokens, catalog);
    release_keywords(&mut tokens);
    let tokens = constructors::translate(tokens)?;
    let mut checker = Checker::default();
    checker.outline.qualified = qualified_names(&tokens);
    let has = |keyword| {
        tokens.iter().any(|it| matches!(&it.token, Token::Word(word) if word.keyword == keyword))
    };
    (checker.outline.has_limit, checker.has_natural) = (has(Keyword::LIMIT), has(Keyword::NATURAL));
    let statement = only_statement(tokens)?;
    let query = match &statement {
        Statement::Explain { statement, .. } => statement,
        other => other,
    };
    if let ControlFlow::Break(error) = query.visit(&mut checker) {
        return Err(error);
    }
    Ok((statement, checker.outline))
}

fn tokenize(text: &str, start: Position) -> Result<Vec<TokenWithSpan>> {
    let text = &*with_line_feeds(&GenericDialect, text);
    let mut locator = Locator::new(text, start);
    let mut shift = |at: Location| {
        let Position { line, column } = locator.locate(at);
        Location::new(line, column)
    };
    let mut tokens =
        Tokenizer::new(&GenericDialect, text).tokenize_with_location().map_err(|it| {
            let Location { line, column } = shift(it.location);
            Error::statement(format!("syntax error: {}", it.message)).at(Position { line, column })
        })?;
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    for token in &mut tokens {
        (token.span.start, token.span.end) = (shift(token.span.start), shift(token.span.end));
        // ksqlDB's `a->b` is DataFusion's `a.b`.
        if token.token == Token::Arrow {
            token.token = Token::Period;
        }
    }
    Ok(tokens)
}

/// Makes one name of `7d`, if it is an alias or a declared column. Otherwise it is `7 AS d`.
fn join_digit_names(tokens: &mut Vec<TokenWithSpan>, catalog: &Catalog) {
    let joined = |first: &TokenWithSpan, second: &TokenWithSpan| match (&first.token, &second.token)
    {
        (Token::Number(digits, _), Token::Word(word))
            if first.span.end == second.span.start
                && word.quote_style.is_none()
                && digits.bytes().all(|byte| byte.is_ascii_digit()) =>
        {
            Some(format!("{}{}", first.token, word.value).to_uppercase())
        }
        _ => None,
    };
    let is_as = |token: &Token| matches!(token, Token::Word(word) if word.keyword == Keyword::AS);
    let aliases = tokens.windows(3).filter(|window| is_as(&window[0].token));
    let mut names =
        BTreeSet::from_iter(aliases.filter_map(|window| joined(&window[1], &window[2])));
    let columns = catalog.sources.values().flat_map(|source| source.columns());
    let columns = columns.filter(|column| column.name.starts_with(|it: char| it.is_ascii_digit()));
    names.extend(columns.map(|column| column.name.to_uppercase()));
    tokens.dedup_by(|second, first| {
        let Some(name) = joined(first, second).filter(|name| names.contains(name)) else {
            return false;
        };
        (first.token, first.span.end) = (Token::make_word(&name, None), second.span.end);
        true
    });
}

/// Turns keywords of other dialects into names, where no supported query has them as keywords.
fn release_keywords(tokens: &mut [TokenWithSpan]) {
    use Keyword as K;
    for index in 1..tokens.len() {
        let follows_comma = tokens[index - 1].token == Token::Comma;
        let next = tokens.get(index + 1).map(|next| &next.token);
        let precedes_count = matches!(next, Some(Token::Number(..) | Token::LParen));
        let Token::Word(word) = &mut tokens[index].token else { continue };
        let is_name = match word.keyword {
            K::CURRENT_CATALOG | K::CURRENT_USER | K::SESSION_USER | K::USER => true,
            K::LOCALTIME | K::LOCALTIMESTAMP | K::RETURNING => true,
            K::TOP => !precedes_count,
            // The parser would take the comma for a trailing one, and end the list.
            K::ANALYZE | K::CLUSTER | K::DISTRIBUTE | K::END | K::EXCLUDE => follows_comma,
            K::EXPLAIN | K::MINUS | K::SORT | K::VIEW => follows_comma,
            _ => false,
        };
        if is_name {
            word.keyword = K::NoKeyword;
        }
    }
}

fn qualified_names(tokens: &[TokenWithSpan]) -> BTreeSet<(String, String)> {
    let folded = |token: &TokenWithSpan| match &token.token {
        Token::Word(word) => Some(word.value.to_uppercase()),
        Token::Mul => Some("*".to_owned()),
        _ => None,
    };
    let dotted = tokens.windows(3).filter(|window| window[1].token == Token::Period);
    dotted.filter_map(|window| folded(&window[0]).zip(folded(&window[2]))).collect()
}

/// `Parser::parse_statements` would stop at a stray `END` and ignore the rest.
fn only_statement(tokens: Vec<TokenWithSpan>) -> Result<Statement> {
    let parser = Parser::new(&GenericDialect).with_recursion_limit(2 * limits::DEPTH);
    let mut parser = parser.with_tokens_with_locations(tokens);
    let statement = parser.parse_statement().map_err(syntax_error)?;
    let mut has_ended = false;
    while parser.consume_token(&Token::SemiColon) {
        has_ended = true;
    }
    let TokenWithSpan { token, span } = parser.peek_token();
    let message = match token {
        Token::EOF => return Ok(statement),
        _ if has_ended => "an ad-hoc query is one statement; send each separately".to_owned(),
        _ => format!("syntax error: expected the end of the query, but found {token}"),
    };
    Err(Error::statement(message).at(position(span)))
}

/// Bounds the chains that the parser builds in a loop, which its recursion limit does not see.
fn check_tokens(tokens: &[TokenWithSpan]) -> Result<()> {
    let keyword = |token: &TokenWithSpan| match &token.token {
        Token::Word(word) => word.keyword,
        _ => Keyword::NoKeyword,
    };
    let is_prefix = |token: &&TokenWithSpan| {
        matches!(keyword(token), Keyword::EXPLAIN | Keyword::ANALYZE | Keyword::VERBOSE)
    };
    if let Some(first) = tokens.iter().find(|token| !is_prefix(token))
        && !matches!(keyword(first), Keyword::SELECT | Keyword::WITH | Keyword::VALUES)
        && first.token != Token::LParen
    {
        return Err(not_a_query(&first.token.to_string()).at(position(first.span)));
    }
    if tokens.len() > MAX_TOKENS {
        return Err(too_large(format_args!("{MAX_TOKENS} tokens")));
    }
    let (mut operators, mut dimensions) = (0, 0);
    for token in tokens {
        use Keyword::{EXCEPT, INTERSECT, MINUS, PIVOT, UNION, UNPIVOT};
        operators += usize::from(matches!(
            keyword(token),
            UNION | EXCEPT | INTERSECT | MINUS | PIVOT | UNPIVOT
        ));
        dimensions = match token.token {
            Token::LBracket => dimensions + 1,
            Token::RBracket | Token::Number(..) => dimensions,
            _ => 0,
        };
        let error = match token.token {
            Token::VerticalBarRightAngleBracket => unsupported("the pipe operator"),
            _ if operators > MAX_RELATIONS => too_large(format_args!("{MAX_RELATIONS} SELECTs")),
            _ if dimensions > limits::DEPTH => too_deep(),
            _ => continue,
        };
        return Err(error.at(position(token.span)));
    }
    Ok(())
}

/// sqlparser has an error's position only in its message.
fn syntax_error(error: ParserError) -> Error {
    let (ParserError::ParserError(message) | ParserError::TokenizerError(message)) = error else {
        return too_deep();
    };
    let located = message.rsplit_once(" at Line: ").and_then(|(cause, location)| {
        let (line, column) = location.split_once(", Column: ")?;
        Some((cause, Some(Position { line: line.parse().ok()?, column: column.parse().ok()? })))
    });
    let (cause, position) = located.unwrap_or((&message, None));
    Error::statement(format!("syntax error: {cause}")).at(position)
}

fn not_a_query(word: &str) -> Error {
    let word = word.to_uppercase();
    Error::statement(format!("{word} is not supported in an ad-hoc query, which can only SELECT"))
}

fn unsupported(what: &str) -> Error {
    Error::statement(format!("{what} is not supported in an ad-hoc query"))
}

fn too_large(limit: std::fmt::Arguments<'_>) -> Error {
    Error::statement(format!("the query has more than {limit}; split it"))
}

fn too_deep() -> Error {
    too_large(format_args!("{} levels of nesting", limits::DEPTH))
}

#[derive(Default)]
struct Scope {
    /// The relations of the query so far.
    relations: usize,
    /// The relations in each common table expression that is visible so far, by folded name.
    ctes: BTreeMap<String, usize>,
}

#[derive(Default)]
struct Checker {
    outline: Outline,
    depth: usize,
    /// One for each enclosing query.
    scopes: Vec<Scope>,
    /// The folded name of each common table expression, by the address of its query.
    cte_names: BTreeMap<usize, String>,
    /// Whether each enclosing `SELECT` has a `*`.
    wildcards: Vec<bool>,
    has_natural: bool,
}

impl Checker {
    fn count(&mut self, relations: usize) -> ControlFlow<Error> {
        let Some(scope) = self.scopes.last_mut() else { return ControlFlow::Continue(()) };
        scope.relations += relations;
        reject_if(scope.relations > MAX_RELATIONS, || {
            too_large(format_args!("{MAX_RELATIONS} SELECTs and tables"))
        })
    }
}

fn reject_if(condition: bool, error: impl FnOnce() -> Error) -> ControlFlow<Error> {
    if condition { ControlFlow::Break(error()) } else { ControlFlow::Continue(()) }
}

fn address(query: &Query) -> usize {
    std::ptr::from_ref(query).addr()
}

impl Visitor for Checker {
    type Break = Error;

    fn pre_visit_statement(&mut self, statement: &Statement) -> ControlFlow<Error> {
        reject_if(!matches!(statement, Statement::Query(_)), || {
            not_a_query(statement.to_string().split(' ').next().unwrap_or_default())
        })
    }

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<Error> {
        let mut scope = Scope::default();
        let is_recursive = query.with.as_ref().is_some_and(|with| with.recursive);
        for cte in query.with.iter().flat_map(|with| &with.cte_tables) {
            let name = cte.alias.name.value.to_uppercase();
            if is_recursive {
                scope.ctes.insert(name.clone(), 0);
            }
            self.cte_names.insert(address(&cte.query), name);
        }
        self.scopes.push(scope);
        reject_if(self.cte_names.len() > MAX_RELATIONS, || {
            too_large(format_args!("{MAX_RELATIONS} common table expressions"))
        })
    }

    fn post_visit_query(&mut self, query: &Query) -> ControlFlow<Error> {
        let relations = self.scopes.pop().unwrap_or_default().relations;
        let Some(name) = self.cte_names.get(&address(query)) else { return self.count(relations) };
        if let Some(scope) = self.scopes.last_mut() {
            let known = scope.ctes.entry(name.clone()).or_default();
            *known = relations.max(*known);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<Error> {
        let at = position(select.select_token.0.span);
        reject_if(select.into.is_some(), || unsupported("SELECT INTO").at(at))?;
        self.wildcards.push(select.projection.iter().any(|item| {
            matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..))
        }));
        self.count(1)
    }

    fn post_visit_select(&mut self, _: &Select) -> ControlFlow<Error> {
        self.wildcards.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<Error> {
        let TableFactor::Table { name, args, .. } = factor else { return self.count(1) };
        let parts: Vec<&Ident> = name.0.iter().filter_map(|part| part.as_ident()).collect();
        let at = parts.first().and_then(|first| position(first.span));
        let [table] = parts[..] else {
            let message = format!("table {name} has a qualifier; write a topic's name as `{name}`");
            return ControlFlow::Break(Error::statement(message).at(at));
        };
        reject_if(table.quote_style == Some('\''), || unsupported("a file path or a URL").at(at))?;
        if args.is_some() {
            self.outline.has_table_function = true;
            let is_series = matches!(&*table.value.to_lowercase(), "generate_series" | "range");
            reject_if(!is_series, || unsupported(&format!("table function {table}")).at(at))?;
            return self.count(1);
        }
        // Quoted names that differ only in case share an entry, so the largest one counts.
        let folded = table.value.to_uppercase();
        let cte = self.scopes.iter().filter_map(|scope| scope.ctes.get(&folded).copied()).max();
        if cte.is_none() {
            self.outline.relations.push(table.clone());
            if self.has_natural || self.wildcards.last() == Some(&true) {
                self.outline.expanded.insert(folded);
            }
        }
        self.count(cte.unwrap_or(0) + 1)
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<Error> {
        self.depth += 1;
        let chain = match expr {
            Expr::CompoundFieldAccess { access_chain, .. } => access_chain.len(),
            Expr::CompoundIdentifier(parts) => parts.len(),
            _ => 0,
        };
        reject_if(self.depth + chain > limits::DEPTH, too_deep)?;
        if let Expr::Identifier(name) = expr
            && self.scopes.len() > 1
        {
            self.outline.unqualified_in_subqueries.insert(name.value.to_uppercase());
        }
        if let Expr::Cube(columns) = expr {
            reject_if(columns.len() > MAX_CUBE_COLUMNS, || {
                too_large(format_args!("{MAX_CUBE_COLUMNS} columns in a CUBE"))
            })?;
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, _: &Expr) -> ControlFlow<Error> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_ident(&mut self, ident: &Ident) -> ControlFlow<Error> {
        self.outline.folded.insert(ident.value.to_uppercase());
        if ident.quote_style.is_some() {
            self.outline.quoted.insert(ident.value.clone());
        }
        ControlFlow::Continue(())
    }
}
