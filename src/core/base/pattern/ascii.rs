//! Sets of ASCII characters, and the ASCII members of RE2's named classes.

use std::ops::{BitOr, Not};

/// The Unicode categories and scripts that RE2/J knows and that have no ASCII member.
const NON_ASCII_CLASSES: &str = "Cf Co Cs Lm Lo Lt M Mc Me Mn Nl No Pf Pi So Zl Zp \
    Arabic Armenian Avestan Balinese Bamum Batak Bengali Bopomofo Brahmi Braille Buginese Buhid \
    Canadian_Aboriginal Carian Cherokee Coptic Cuneiform Cypriot Cyrillic Deseret Devanagari \
    Egyptian_Hieroglyphs Ethiopic Georgian Glagolitic Gothic Greek Gujarati Gurmukhi Han Hangul \
    Hanunoo Hebrew Hiragana Imperial_Aramaic Inherited Inscriptional_Pahlavi \
    Inscriptional_Parthian Javanese Kaithi Kannada Katakana Kayah_Li Kharoshthi Khmer Lao Lepcha \
    Limbu Linear_B Lycian Lydian Malayalam Mandaic Meetei_Mayek Mongolian Myanmar New_Tai_Lue \
    Nko Ogham Ol_Chiki Old_Italic Old_Persian Old_South_Arabian Old_Turkic Oriya Osmanya \
    Phags_Pa Phoenician Rejang Runic Samaritan Saurashtra Shavian Sinhala Sundanese Syloti_Nagri \
    Syriac Tagalog Tagbanwa Tai_Le Tai_Tham Tai_Viet Tamil Telugu Thaana Tibetan Tifinagh \
    Ugaritic Unknown Vai Yi";

/// Bit `n` is set if the character with code `n` is a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AsciiSet(u128);

impl AsciiSet {
    pub(super) const EMPTY: Self = Self(0);
    pub(super) const ALL: Self = Self(u128::MAX);

    fn matching(is_member: impl Fn(&u8) -> bool) -> Self {
        Self((0..128).filter(is_member).fold(0, |bits, byte| bits | (1 << byte)))
    }

    pub(super) fn of(members: &str) -> Self {
        Self::matching(|byte| members.as_bytes().contains(byte))
    }

    /// The members of an inclusive range of code points.
    pub(super) fn range(low: u32, high: u32, ignore_case: bool) -> Self {
        let contains = |code: u32| (low..=high).contains(&code);
        let set = Self::matching(|byte| contains(u32::from(*byte)));
        if !ignore_case {
            return set;
        }
        // The long s and the Kelvin sign are the only other characters that fold to ASCII.
        let folded = Self::matching(|byte| match byte {
            b's' => contains(0x17f),
            b'k' => contains(0x212a),
            _ => false,
        });
        (set | folded).with_both_cases()
    }

    pub(super) fn with_both_cases(self) -> Self {
        Self::matching(|byte| {
            self.contains(byte.to_ascii_lowercase()) || self.contains(byte.to_ascii_uppercase())
        })
    }

    /// The class `[:name:]`.
    pub(super) fn posix(name: &str) -> Option<Self> {
        Some(match name {
            "alnum" => Self::matching(u8::is_ascii_alphanumeric),
            "alpha" => Self::matching(u8::is_ascii_alphabetic),
            "ascii" => Self::ALL,
            "blank" => Self::of(" \t"),
            "cntrl" => Self::matching(u8::is_ascii_control),
            "digit" => Self::matching(u8::is_ascii_digit),
            "graph" => Self::matching(u8::is_ascii_graphic),
            "lower" => Self::matching(u8::is_ascii_lowercase),
            "print" => Self::matching(u8::is_ascii_graphic) | Self::of(" "),
            "punct" => Self::matching(u8::is_ascii_punctuation),
            "space" => Self::of(" \t\n\x0b\x0c\r"),
            "upper" => Self::matching(u8::is_ascii_uppercase),
            "word" => Self::matching(u8::is_ascii_alphanumeric) | Self::of("_"),
            "xdigit" => Self::matching(u8::is_ascii_hexdigit),
            _ => return None,
        })
    }

    /// The class `\d`, `\s` or `\w`.
    pub(super) fn perl(letter: char) -> Option<Self> {
        match letter {
            'd' => Self::posix("digit"),
            's' => Some(Self::of(" \t\n\x0c\r")),
            'w' => Self::posix("word"),
            _ => None,
        }
    }

    /// The class `\p{name}`.
    pub(super) fn unicode(name: &str) -> Option<Self> {
        Some(match name {
            "Any" => Self::ALL,
            "L" | "Latin" => Self::matching(u8::is_ascii_alphabetic),
            "Common" => !Self::matching(u8::is_ascii_alphabetic),
            "Ll" => Self::matching(u8::is_ascii_lowercase),
            "Lu" => Self::matching(u8::is_ascii_uppercase),
            "N" | "Nd" => Self::matching(u8::is_ascii_digit),
            "C" | "Cc" => Self::matching(u8::is_ascii_control),
            "Z" | "Zs" => Self::of(" "),
            "P" => Self::of("_-([{)]}!\"#%&'*,./:;?@\\"),
            "Pc" => Self::of("_"),
            "Pd" => Self::of("-"),
            "Ps" => Self::of("([{"),
            "Pe" => Self::of(")]}"),
            "Po" => Self::of("!\"#%&'*,./:;?@\\"),
            "S" => Self::of("$^`+<=>|~"),
            "Sc" => Self::of("$"),
            "Sk" => Self::of("^`"),
            "Sm" => Self::of("+<=>|~"),
            _ if NON_ASCII_CLASSES.split(' ').any(|known| known == name) => Self::EMPTY,
            _ => return None,
        })
    }

    fn contains(self, byte: u8) -> bool {
        (self.0 >> byte) & 1 == 1
    }

    /// The set as a byte class of the `regex` crate.
    pub(super) fn to_class(self) -> String {
        if self == Self::EMPTY {
            return r"[^\x00-\xff]".to_owned();
        }
        let mut class = String::from("[");
        let mut bits = self.0;
        while bits != 0 {
            let low = bits.trailing_zeros();
            let end = low + (bits >> low).trailing_ones();
            class += &format!(r"\x{low:02x}-\x{:02x}", end - 1);
            bits &= u128::MAX.checked_shl(end).unwrap_or(0);
        }
        class + "]"
    }
}

impl BitOr for AsciiSet {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl Not for AsciiSet {
    type Output = Self;

    fn not(self) -> Self {
        Self(!self.0)
    }
}
