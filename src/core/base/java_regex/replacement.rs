//! The replacement strings of Java's `Matcher`.

/// Text with `$1`, `${name}` and backslash escapes.
#[derive(Debug, Clone)]
pub struct Replacement(Vec<Piece>);

#[derive(Debug, Clone)]
enum Piece {
    Literal(String),
    Group(usize),
}

impl Replacement {
    /// Parses `text`. `names` has the name of each group, starting with group 0.
    ///
    /// # Errors
    /// With the cause, if an escape or a reference is invalid.
    pub fn parse(
        text: &str,
        names: impl Iterator<Item = Option<impl AsRef<str>>>,
    ) -> Result<Self, &'static str> {
        let names: Vec<_> = names.collect();
        let (mut pieces, mut input) = (Vec::new(), text.chars());
        while let Some(next) = input.next() {
            let literal = match next {
                '\\' => input.next().ok_or("it ends with a backslash")?,
                '$' => {
                    let found = reference(input.as_str(), &names);
                    let (group, rest) = found.ok_or("a $ does not name a group of the regex")?;
                    pieces.push(Piece::Group(group));
                    input = rest.chars();
                    continue;
                }
                _ => next,
            };
            match pieces.last_mut() {
                Some(Piece::Literal(text)) => text.push(literal),
                _ => pieces.push(Piece::Literal(literal.into())),
            }
        }
        Ok(Self(pieces))
    }

    /// The parts of the result. `group` returns the text of a group, if it matched.
    pub fn expand<'a>(
        &'a self,
        group: impl Fn(usize) -> Option<&'a str>,
    ) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter_map(move |piece| match piece {
            Piece::Literal(text) => Some(text.as_str()),
            Piece::Group(index) => group(*index),
        })
    }
}

/// Reads the reference after a `$`. A number takes as many digits as still name a group.
fn reference<'a>(text: &'a str, names: &[Option<impl AsRef<str>>]) -> Option<(usize, &'a str)> {
    if let Some(braced) = text.strip_prefix('{') {
        let (name, rest) = braced.split_once('}')?;
        // Only Rust's syntax has `${1}`.
        let number = name.parse().ok().filter(|group| *group < names.len());
        let named = names.iter().position(|it| it.as_ref().map(AsRef::as_ref) == Some(name));
        return Some((number.or(named)?, rest));
    }
    let digits = text.bytes().take_while(u8::is_ascii_digit).enumerate();
    let numbers = digits.scan(0, |group, (at, digit)| {
        *group = *group * 10 + usize::from(digit - b'0');
        Some((*group, &text[at + 1..]))
    });
    numbers.take_while(|(group, _)| *group < names.len()).last()
}
