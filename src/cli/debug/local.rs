//! Collects the files that the user names, which needs no running node.

use std::{
    fs::{self, File},
    io::{self, Read, Seek as _, SeekFrom},
    path::Path,
};

use ottla_core::{
    base::{shell_word, text::decode_file},
    config::{Rejected, Sources, properties},
};
use serde_json::json;

use super::{
    archive::{Content, Item, file_name},
    redact::Redactor,
};
use crate::cluster::config_check;

const LOG_MAX_BYTES: usize = 8 << 20;

/// The settings as `ottla config check` prints them. The file itself is not copied, because its
/// comments and misspelt keys can contain secrets. For the same reason, neither are its errors.
pub(super) fn config(index: usize, path: &Path, redactor: &mut Redactor) -> Item {
    let name = format!("{}.json", name("configs", index, path));
    // Loading drops the rejected settings. A pipe cannot be read twice.
    if path.metadata().is_ok_and(|it| it.is_file() && it.len() <= properties::MAX_BYTES as u64)
        && let Ok(bytes) = fs::read(path)
    {
        let text =
            decode_file(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned());
        redactor.learn_file(&text);
    }
    let (loaded, is_valid) = match Sources::of_process(Some(path)).check() {
        Ok(loaded) => (loaded, true),
        Err(Rejected { remainder: Some(loaded), .. }) => (*loaded, false),
        Err(_) => {
            let file = shell_word(&path.to_string_lossy());
            let reason = format!("cannot load it; 'ottla config check {file}' shows why");
            return (name, Err(reason));
        }
    };
    for (key, value) in &loaded.config.settings {
        redactor.learn(key, value);
    }
    (name, Ok(Content::Json(json!({ "valid": is_valid, "settings": config_check::rows(&loaded) }))))
}

/// The end of a log file, or of standard input for `-`.
pub(super) fn log(index: usize, path: &Path) -> Item {
    let text = if path == "-" { tail(io::stdin(), 0, LOG_MAX_BYTES) } else { file_tail(path) };
    let content = text.map(Content::Log).map_err(|error| format!("{}: {error}", path.display()));
    (name("logs", index, path), content)
}

/// The number separates files of the same name.
fn name(folder: &str, index: usize, path: &Path) -> String {
    let own =
        path.file_name().filter(|_| path != "-").map(|name| file_name(&name.to_string_lossy()));
    format!("local/{folder}/{}-{}", index + 1, own.as_deref().unwrap_or("stdin"))
}

fn file_tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let skipped = file.metadata()?.len().saturating_sub(LOG_MAX_BYTES as u64);
    if skipped > 0 {
        let mut start = [0; 64];
        file.read_exact(&mut start)?;
        check_text(&start)?;
        file.seek(SeekFrom::Start(skipped))?;
    }
    tail(file, skipped, LOG_MAX_BYTES)
}

/// The whole lines among the last `max_bytes`. `skipped` bytes precede the input.
fn tail(mut input: impl Read, mut skipped: u64, max_bytes: usize) -> io::Result<String> {
    let mut bytes = Vec::new();
    while input.by_ref().take(max_bytes as u64).read_to_end(&mut bytes)? > 0 {
        check_text(&bytes)?;
        skipped += bytes.drain(..bytes.len().saturating_sub(max_bytes)).len() as u64;
    }
    let text = String::from_utf8_lossy(&bytes);
    if skipped == 0 {
        return Ok(text.into_owned());
    }
    // A partial line could have a secret without the name that identifies it.
    let whole = text.split_once('\n').map_or("", |(_, rest)| rest);
    Ok(format!("[about {skipped} earlier bytes are omitted]\n{whole}"))
}

/// A segment's name also ends in `.log`. The header of each of its batches has a zero byte.
fn check_text(bytes: &[u8]) -> io::Result<()> {
    if bytes.contains(&0) {
        return Err(io::Error::other("it is not UTF-8 text, and may contain records"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_log_keeps_its_last_whole_lines() {
        let log = "first\nsecond\nthird\n";
        assert_eq!(tail(log.as_bytes(), 0, 19).unwrap(), log);
        assert_eq!(
            tail(log.as_bytes(), 0, 8).unwrap(),
            "[about 11 earlier bytes are omitted]\nthird\n"
        );
    }
}
