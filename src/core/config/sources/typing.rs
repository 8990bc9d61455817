//! Recognizes text that was pasted from a web page or a word processor, or written for another
//! file format.

use super::Reason;

/// Names a character in `text` that is hard to tell from the intended one.
pub(super) fn hint(text: &str) -> Option<String> {
    if text.starts_with("```") {
        return Some("remove the Markdown code fence".to_owned());
    }
    text.chars().find_map(|character| {
        let name = match character {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
                "an invisible character"
            }
            '\u{2018}'..='\u{201f}' => "a typographic quote",
            '\u{2010}'..='\u{2015}' | '\u{2212}' => "a typographic dash",
            '\u{3000}' | '\u{ff01}'..='\u{ff5e}' => "a full-width character",
            _ => return None,
        };
        Some(format!("contains {name}, U+{:04X}; retype it", u32::from(character)))
    })
}

/// Rejects quotes and a trailing comment in a source that has no syntax for either.
pub(super) fn check_verbatim(text: &str) -> Result<(), Reason> {
    let is_quote = |character: char| matches!(character, '"' | '\'' | '\u{2018}'..='\u{201f}');
    let text = text.trim();
    if text.strip_prefix(is_quote).is_some_and(|rest| rest.ends_with(is_quote)) {
        return Err(Reason::Quoted);
    }
    if text.contains(" #") || text.contains("\t#") {
        return Err(Reason::Comment);
    }
    Ok(())
}
