//! Quotes the arguments of the commands that messages suggest.

use std::fmt::Write as _;

/// Returns `text` as one word of a shell command, without control characters.
///
/// Prefers double quotes, because messages enclose a whole command in single quotes.
#[must_use]
pub fn shell_word(text: &str) -> String {
    if !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "/._-+:,@".contains(c)) {
        return text.to_owned();
    }
    if !text.contains(char::is_control) {
        return if text.contains(['"', '\\', '$', '`', '!']) {
            format!("'{}'", text.replace('\'', r"'\''"))
        } else {
            format!("\"{text}\"")
        };
    }
    let mut word = "$'".to_owned();
    for byte in text.bytes() {
        if (byte == b' ' || byte.is_ascii_graphic()) && !matches!(byte, b'\'' | b'\\') {
            word.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(word, "\\{byte:03o}");
        }
    }
    word + "'"
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_reads_each_name_as_one_unchanged_word() {
        assert_eq!(shell_word("/etc/a-b_c.toml"), "/etc/a-b_c.toml");
        for name in
            ["", "billing #2", "it's", "~", "*", "a;b", "$HOME's \"`\\!", "é\u{1b}[2K\n1'\\"]
        {
            let word = shell_word(name);
            assert!(!word.contains(char::is_control), "{word}");
            let script = format!("printf '<%s>' {word} end");
            let printed = Command::new("bash").args(["-c", &script]).output().unwrap().stdout;
            assert_eq!(String::from_utf8(printed).unwrap(), format!("<{name}><end>"));
        }
    }
}
