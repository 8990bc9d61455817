//! `consume --search` and `--where`: which records are printed.
//!
//! A search sees decoded data as plain JSON, as in the console, whatever the output's format is. A
//! record whose verdict depends on data that fails to decode is selected, so that the command
//! reports it and no group commits past it unseen.

use clap::Args;
use ottla_core::protocol::batch::Record;
use ottla_schema::{
    format::plain::JsonStyle,
    wire::{Frame, Part, SchemaId},
};
use ottla_search::{Content, HeaderTest, Search, View};

use super::ConsumeArgs;
use crate::{
    common::{failure::Failure, output::warn},
    schema::Decoder,
};

#[derive(Debug, Args)]
#[command(next_help_heading = "Search options")]
pub(super) struct SelectArgs {
    /// Print only records whose key, value or headers contain this text, in any case
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    search: Option<String>,
    /// Print only records that meet these conditions: FIELD OPERATOR OPERAND, perhaps after 'not',
    /// joined by either 'and' or 'or'. Fields: key, value, key.PATH, value.PATH, header.NAME.
    /// Operators: =, !=, <, <=, >, >=, contains, matches, exists. If repeated, each must hold
    #[arg(long = "where", value_name = "CONDITIONS")]
    conditions: Vec<String>,
    /// Allow a search with --group, whose commits then pass the records that do not match
    #[arg(long, requires = "group")]
    commit_skipped: bool,
}

pub(crate) struct Selector {
    search: Search,
    /// Whether the key and the value are decoded.
    decodes: [bool; 2],
    has_warned: [bool; 2],
}

impl Selector {
    pub(super) fn new(args: &ConsumeArgs) -> Result<Self, Failure> {
        let SelectArgs { search: text, conditions, commit_skipped } = &args.select;
        let search = Search::new(text.as_deref(), conditions);
        let search = search.map_err(|error| Failure::usage(error.to_string()))?;
        let (is_given, decodes) = (text.is_some() || !conditions.is_empty(), args.schemas.parts());
        let problem = if is_given && args.share.share_group.is_some() {
            "a share group cannot be searched, because each record that does not match would be \
             acknowledged or lose a delivery attempt; search the topic without --share-group"
        } else if is_given && args.group.is_some() && !commit_skipped {
            "the group would commit past the records that do not match, and never receive them \
             again; add --commit-skipped to accept that, or search without --group"
        } else if !is_given && *commit_skipped {
            "--commit-skipped requires --search or --where"
        } else if !is_given && args.records && decodes.contains(&true) {
            "--records prints the stored bytes, and decodes only for --search or --where; remove \
             --decode-key and --decode-value"
        } else {
            return Ok(Self { search, decodes, has_warned: [false; 2] });
        };
        Err(Failure::usage(problem))
    }

    /// Decodes only if the verdict needs it. Fails if the registry is unavailable or denies access.
    pub(crate) async fn selects(
        &mut self,
        record: &Record,
        decoder: &mut Option<Decoder>,
    ) -> Result<bool, Failure> {
        if self.search.is_empty() {
            return Ok(true);
        }
        let stored = [record.key.as_deref(), record.value.as_deref()];
        let mut contents = [0, 1].map(|at| {
            let (part, data) = ([Part::Key, Part::Value][at], stored[at]?);
            let is_pending = self.decodes[at] || has_schema_id(record, part, data);
            Some(if is_pending { Content::Pending } else { Content::detect(data) })
        });
        if let Some(verdict) = self.search.decide(&Fields { record, contents }) {
            return Ok(verdict);
        }
        let mut decoded = [None, None];
        if let Some(decoder) = decoder {
            decoder.load(std::slice::from_ref(record)).await?;
            decoded = decoder.decode_as(record, JsonStyle::Plain);
        }
        for (content, decoded) in contents.iter_mut().zip(&decoded) {
            if let Some(Ok(decoded)) = decoded {
                *content = Some(Content::Json(decoded.json.get()));
            }
        }
        // The value comes first, because conditions on it are the likelier cause of an open verdict.
        for (at, name) in [(1, "value"), (0, "key")] {
            if let Some(verdict) = self.search.decide(&Fields { record, contents }) {
                return Ok(verdict);
            }
            if !self.decodes[at] && contents[at] == Some(Content::Pending) {
                contents[at] = stored[at].map(Content::detect);
                if !std::mem::replace(&mut self.has_warned[at], true) {
                    warn(&format!(
                        "a {name} seems to have a schema ID, but the search sees only its bytes; \
                         add --decode-{name}"
                    ));
                }
            }
        }
        Ok(self.search.decide(&Fields { record, contents }).unwrap_or(true))
    }
}

fn has_schema_id(record: &Record, part: Part, data: &[u8]) -> bool {
    let header = part.header(record.headers.iter());
    Frame::read(header.as_deref(), data).is_ok_and(|it| !matches!(it.id, SchemaId::Id(..=0)))
}

struct Fields<'a> {
    record: &'a Record,
    /// The key and the value.
    contents: [Option<Content<'a>>; 2],
}

impl View for Fields<'_> {
    fn key(&self) -> Option<Content<'_>> {
        self.contents[0]
    }

    fn value(&self) -> Option<Content<'_>> {
        self.contents[1]
    }

    fn any_header(&self, test: &mut HeaderTest<'_>) -> bool {
        self.record.headers.iter().any(|(name, value)| test(&name, value.as_deref()))
    }
}
