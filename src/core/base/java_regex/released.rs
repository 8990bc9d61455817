//! The meaning that Ottla 0.2.0 gave to a pattern in a transform or a SQL function.
//!
//! That release rewrote some of Java's syntax and left the rest to the `regex` crate.

use std::fmt::Write as _;

const POSIX: &str =
    "Alnum Alpha ASCII Blank Cntrl Digit Graph Lower Print Punct Space Upper XDigit";

/// The pattern in Rust's syntax, or `None` if 0.2.0 rejected it.
pub(super) fn translate(pattern: &str) -> Option<String> {
    let (mut out, mut input) = ("(?R)".to_owned(), pattern.chars());
    let (mut class_depth, mut after_repeat) = (0_usize, false);
    while let Some(next) = input.next() {
        let rest = input.as_str();
        let follows_repeat = std::mem::take(&mut after_repeat);
        match next {
            '\\' => input = escape(rest, &mut out)?.chars(),
            '[' => {
                class_depth += 1;
                let (open, rest) = rest.strip_prefix('^').map_or(("[", rest), |rest| ("[^", rest));
                let (first, rest) = rest.strip_prefix(']').map_or(("", rest), |rest| (r"\]", rest));
                out.extend([open, first]);
                input = rest.chars();
            }
            ']' if class_depth > 0 => {
                class_depth -= 1;
                out.push(']');
            }
            ':' | '~' if class_depth > 0 => literal(next, &mut out),
            '-' if class_depth > 0 && rest.starts_with('-') => return None,
            _ if class_depth > 0 => out.push(next),
            '+' if follows_repeat => return None,
            '(' if has_other_flag(rest) => return None,
            _ => {
                after_repeat = matches!(next, '*' | '+' | '?' | '}');
                out.push(next);
            }
        }
    }
    super::is_rust(&out).then_some(out)
}

fn has_other_flag(group: &str) -> bool {
    let flags = group.strip_prefix('?').unwrap_or_default().chars();
    flags.take_while(|c| c.is_alphabetic() || *c == '-').any(|flag| !"ims-".contains(flag))
}

/// Translates what follows a backslash, and returns the remaining text.
fn escape<'a>(text: &'a str, out: &mut String) -> Option<&'a str> {
    let mut input = text.chars();
    let (letter, rest) = (input.next()?, input.as_str());
    let open = if letter.is_ascii_uppercase() { "[[:^" } else { "[[:" };
    match letter {
        'Q' => {
            let (quoted, rest) = rest.split_once(r"\E").unwrap_or((rest, ""));
            quoted.chars().for_each(|c| literal(c, out));
            return Some(rest);
        }
        'p' | 'P' => {
            let (name, rest) = rest.strip_prefix('{')?.split_once('}')?;
            if name.len() <= 2 {
                out.extend(["\\", &text[..1], "{", name, "}"]);
            } else {
                let class = POSIX.split(' ').find(|class| *class == name)?.to_ascii_lowercase();
                out.extend([open, class.as_str(), ":]]"]);
            }
            return Some(rest);
        }
        'Z' => out.push_str(r"\z"),
        'd' | 'D' => out.extend([open, "digit:]]"]),
        's' | 'S' => out.extend([open, "space:]]"]),
        'w' | 'W' => out.extend([open, "word:]]"]),
        _ if "AzbBtnrfaux".contains(letter) => out.extend(['\\', letter]),
        _ if letter.is_alphanumeric() => return None,
        _ => literal(letter, out),
    }
    Some(rest)
}

fn literal(character: char, out: &mut String) {
    _ = write!(out, r"\x{{{:x}}}", u32::from(character));
}
