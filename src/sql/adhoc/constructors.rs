//! Translates ksqlDB's `MAP(k := v)` and `STRUCT(a := v)` to DataFusion's syntax.
//!
//! sqlparser reads `:=` as a comparison, or as the name of an argument, which DataFusion's `MAP` drops.

use sqlparser::{
    keywords::Keyword,
    tokenizer::{Token, TokenWithSpan},
};

use super::errors::position;
use crate::model::{Error, Result};

/// The items between a pair of brackets.
struct List {
    /// The keyword before the opening parenthesis, if any.
    keyword: Keyword,
    /// The positions in the output of the opening bracket, and of the current item.
    opening: usize,
    item: usize,
    /// The current item's `:=` in a `MAP`, or its name in a `STRUCT`.
    label: Option<TokenWithSpan>,
    /// Whether the earlier items have labels.
    is_labelled: Option<bool>,
}

/// Returns the tokens with `make_map(k, v)` and `STRUCT(v AS a)`.
pub(super) fn translate(tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>> {
    let (mut out, mut lists) = (Vec::<TokenWithSpan>::new(), Vec::<List>::new());
    for mut token in tokens {
        match (&token.token, lists.last_mut()) {
            (Token::LParen | Token::LBracket | Token::LBrace, _) => {
                let keyword = match (out.last().map(|it| &it.token), &token.token) {
                    (Some(Token::Word(word)), Token::LParen) => word.keyword,
                    _ => Keyword::NoKeyword,
                };
                let (opening, item) = (out.len(), out.len() + 1);
                lists.push(List { keyword, opening, item, label: None, is_labelled: None });
            }
            (Token::Assignment, Some(list)) if list.keyword == Keyword::MAP => {
                if list.label.replace(token.clone()).is_some() {
                    return Err(malformed(list.keyword, &token));
                }
                out[list.opening - 1].token = Token::make_word("make_map", None);
                token.token = Token::Comma;
            }
            (Token::Assignment, Some(list)) if list.keyword == Keyword::STRUCT => {
                let has_name =
                    matches!(out[list.item..], [TokenWithSpan { token: Token::Word(_), .. }]);
                if !has_name || list.label.is_some() {
                    return Err(malformed(list.keyword, &token));
                }
                list.label = out.pop();
                continue;
            }
            (Token::Comma | Token::RParen | Token::RBracket | Token::RBrace, Some(list)) => {
                let label = list.label.take();
                if list.is_labelled.replace(label.is_some()) == Some(label.is_none()) {
                    return Err(malformed(list.keyword, &token));
                }
                if let Some(name) = label.filter(|_| list.keyword == Keyword::STRUCT) {
                    out.extend([TokenWithSpan::new(Token::make_keyword("AS"), name.span), name]);
                }
                list.item = out.len() + 1;
                if token.token != Token::Comma {
                    lists.pop();
                }
            }
            _ => {}
        }
        out.push(token);
    }
    Ok(out)
}

fn malformed(keyword: Keyword, token: &TokenWithSpan) -> Error {
    let form = if keyword == Keyword::MAP { "MAP as key" } else { "STRUCT as name" };
    Error::statement(format!("syntax error: write every item of this {form} := value"))
        .at(position(token.span))
}
