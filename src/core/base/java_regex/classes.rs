//! The sets of characters that Java's escapes, properties and case-insensitive matching denote.

use std::{fmt::Write as _, sync::LazyLock};

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, HirKind};

use super::translate::{Flags, SyntaxError};

pub(super) const LINE_BREAKS: &str = "\n\r\u{85}\u{2028}\u{2029}";
/// A class without members.
pub(super) const NOTHING: &str = r"[^\x00-\x{10ffff}]";

const CATEGORIES: &str = "C Cc Cf Cn Co L LC Ll Lm Lo Lt Lu M Mc Me Mn N Nd Nl No P Pc Pd Pe Pf \
                          Pi Po Ps S Sc Sk Sm So Z Zl Zp Zs";
const POSIX: &str = "Alnum Alpha Blank Cntrl Digit Graph Lower Print Punct Space Upper XDigit";

/// Each character that has another case, its upper case, and the lower case of that.
static CASES: LazyLock<Vec<[char; 3]>> = LazyLock::new(|| {
    let cased = known(r"\p{Changes_When_Casemapped}");
    cased.iter().flat_map(|range| range.start()..=range.end()).map(cases).collect()
});

fn cases(c: char) -> [char; 3] {
    let upper = Some(c.to_uppercase()).filter(|it| it.len() == 1).and_then(|mut it| it.next());
    let upper = upper.unwrap_or(c);
    [c, upper, upper.to_lowercase().next().unwrap_or(upper)]
}

pub(super) fn of(members: impl IntoIterator<Item = char>) -> ClassUnicode {
    ClassUnicode::new(members.into_iter().map(|c| ClassUnicodeRange::new(c, c)))
}

pub(super) fn negated_if(condition: bool, mut set: ClassUnicode) -> ClassUnicode {
    if condition {
        set.negate();
    }
    set
}

/// The characters that match one code point.
pub(super) fn single(code: u32, flags: Flags) -> ClassUnicode {
    match char::from_u32(code).map(cases) {
        Some([_, upper, lower]) if flags.has('i') && flags.has('u') && upper != lower => {
            range(lower.into(), lower.into(), flags)
        }
        _ => range(code, code, flags),
    }
}

/// The characters that match an inclusive range of code points. Text has no surrogates.
pub(super) fn range(first: u32, last: u32, flags: Flags) -> ClassUnicode {
    let first = char::from_u32(first).unwrap_or('\u{e000}');
    let last = char::from_u32(last).unwrap_or('\u{d7ff}');
    let mut set = ClassUnicode::new((first <= last).then(|| ClassUnicodeRange::new(first, last)));
    if flags.has('i') {
        let cased = CASES.iter().take_while(|[c, ..]| c.is_ascii() || flags.has('u'));
        let equal = cased.filter(|forms| forms.iter().any(|form| (first..=last).contains(form)));
        set.union(&of(equal.map(|[c, ..]| *c)));
    }
    set
}

/// The class of an escape such as `\w` or `\W`.
pub(super) fn predefined(letter: char, flags: Flags) -> Option<ClassUnicode> {
    let members = match (letter.to_ascii_lowercase(), flags.has('U')) {
        ('d', false) => "0-9",
        ('s', false) => "[:space:]",
        ('w', false) => "[:word:]",
        ('d', true) => r"\d",
        ('s', true) => r"\s",
        ('w', true) => r"\w",
        ('h', _) => r"\t\p{Zs}\x{180e}",
        ('v', _) => r"\n-\r\x85\x{2028}\x{2029}",
        _ => return None,
    };
    Some(negated_if(letter.is_ascii_uppercase(), known(members)))
}

/// The class of `\p{NAME}`.
pub(super) fn property(name: &str, flags: Flags) -> Result<ClassUnicode, SyntaxError> {
    let block = Err(SyntaxError::Unsupported("a Unicode block"));
    let is_posix = POSIX.split(' ').any(|posix| posix.eq_ignore_ascii_case(name));
    let found = if let Some((kind, value)) = name.split_once('=') {
        match kind.to_ascii_lowercase().as_str() {
            "sc" | "script" => script(value),
            "gc" | "general_category" => category(value, flags),
            "blk" | "block" => return block,
            _ => None,
        }
    } else if name.starts_with("In") {
        return block;
    } else if let Some(name) = name.strip_prefix("Is") {
        unicode(name, flags).or_else(|| category(name, flags)).or_else(|| script(name))
    } else if is_posix && flags.has('U') {
        unicode(name, flags)
    } else {
        category(name, flags)
    };
    found.ok_or(SyntaxError::Invalid("unknown or unsupported character property"))
}

fn script(name: &str) -> Option<ClassUnicode> {
    let is_name = name.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
    is_name.then(|| parse(&format!(r"\p{{sc={name}}}")))?
}

/// A general category, a POSIX class in ASCII, or a test of `java.lang.Character`.
fn category(name: &str, flags: Flags) -> Option<ClassUnicode> {
    let is_in = |names: &str| names.split(' ').any(|one| one == name);
    Some(match name {
        "Lu" | "Ll" | "Lt" if flags.has('i') => known(r"\p{gc=LC}"),
        "Lower" | "Upper" if flags.has('i') => known("[:alpha:]"),
        _ if is_in(CATEGORIES) => known(&format!(r"\p{{gc={name}}}")),
        _ if is_in(POSIX) || name == "ASCII" => known(&format!("[:{}:]", name.to_lowercase())),
        "Cs" => of([]),
        "all" => negated_if(true, of([])),
        "L1" => known(r"\x00-\xff"),
        "LD" | "javaLetterOrDigit" => known(r"\pL\d"),
        "javaDefined" => known(r"\P{Cn}"),
        "javaISOControl" => known(r"\p{Cc}"),
        "javaSpaceChar" => known(r"\pZ"),
        "javaWhitespace" => known(r"\t-\r\x1c-\x1f\pZ--\xa0\x{2007}\x{202f}"),
        "javaLowerCase" | "javaUpperCase" | "javaTitleCase" | "javaAlphabetic"
        | "javaIdeographic" | "javaDigit" | "javaLetter" => {
            unicode(name.strip_prefix("java")?, flags)?
        }
        _ => return None,
    })
}

/// A binary property, or a POSIX class in Unicode.
fn unicode(name: &str, flags: Flags) -> Option<ClassUnicode> {
    Some(known(match name.to_ascii_lowercase().as_str() {
        "lower" | "lowercase" | "upper" | "uppercase" | "titlecase" if flags.has('i') => {
            r"\p{Cased}"
        }
        "lower" | "lowercase" => r"\p{Lowercase}",
        "upper" | "uppercase" => r"\p{Uppercase}",
        "titlecase" => r"\p{Lt}",
        "alnum" => r"\p{Alphabetic}\d",
        "alpha" | "alphabetic" => r"\p{Alphabetic}",
        "assigned" => r"\P{Cn}",
        "blank" => r"\t\p{Zs}",
        "cntrl" | "control" => r"\p{Cc}",
        "digit" => r"\d",
        "graph" => r"^\pZ\p{Cc}\p{Cn}",
        "ideographic" => r"\p{Ideographic}",
        "joincontrol" | "join_control" => r"\p{Join_Control}",
        "letter" => r"\pL",
        "noncharactercodepoint" | "noncharacter_code_point" => r"\p{Noncharacter_Code_Point}",
        "print" => r"^\p{Zl}\p{Zp}\p{Cc}\p{Cn}",
        "punct" | "punctuation" => r"\pP",
        "space" | "whitespace" | "white_space" => r"\s",
        "word" => r"\w",
        "xdigit" | "hexdigit" | "hex_digit" => r"\d\p{Hex_Digit}",
        _ => return None,
    }))
}

/// A class whose members are a constant in the `regex` crate's syntax.
pub(super) fn known(members: &str) -> ClassUnicode {
    parse(members).expect("the constant is a valid class")
}

fn parse(members: &str) -> Option<ClassUnicode> {
    match regex_syntax::parse(&format!("[{members}]")).ok()?.into_kind() {
        HirKind::Class(Class::Unicode(set)) => Some(set),
        HirKind::Literal(only) => Some(of(str::from_utf8(&only.0).ok()?.chars())),
        _ => None,
    }
}

/// Appends an expression that matches one member of `set`.
pub(super) fn write(set: &ClassUnicode, out: &mut String) {
    let literal = |c: char, out: &mut String| {
        if c.is_ascii_alphanumeric() {
            out.push(c);
        } else {
            _ = write!(out, r"\x{{{:x}}}", u32::from(c));
        }
    };
    match set.ranges() {
        [] => out.push_str(NOTHING),
        [only] if only.start() == only.end() => literal(only.start(), out),
        ranges => {
            out.push('[');
            for range in ranges {
                literal(range.start(), out);
                if range.start() != range.end() {
                    out.push('-');
                    literal(range.end(), out);
                }
            }
            out.push(']');
        }
    }
}
