//! A file gives the same records in every encoding and with every line terminator.

use super::*;

/// In UTF-16, the second line has the bytes of LF and CR inside its characters.
const LINES: [&str; 4] = ["é1", "上\u{d0a}😀", "", "last"];

fn encode(text: &str, encoding: &str) -> Vec<u8> {
    match encoding {
        "UTF-16LE" => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        "UTF-16BE" => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        _ => text.into(),
    }
}

#[tokio::test(start_paused = true)]
async fn every_form_gives_the_same_lines_if_it_arrives_whole_or_byte_by_byte() {
    for encoding in ["UTF-8", "UTF-16LE", "UTF-16BE"] {
        for (mark, end) in [("\u{feff}", "\r\n"), ("\u{feff}", "\n"), ("", "\r\n"), ("", "\r")] {
            let bytes = encode(&format!("{mark}{}{end}", LINES.join(end)), encoding);
            for chunk_bytes in [1, bytes.len()] {
                let mut tail = Tail::new();
                if mark.is_empty() && encoding != "UTF-8" {
                    tail.keys.push(("ottla.file.encoding", encoding));
                }
                let mut lines = Vec::new();
                for chunk in bytes.chunks(chunk_bytes) {
                    append(&tail.log, chunk);
                    tail.task = None;
                    tail.poll().await.unwrap();
                    tail.poll().await.unwrap();
                    lines.append(&mut tail.lines);
                    assert!(tail.bad_records.is_empty() && tail.problems().is_empty());
                }
                assert_eq!(lines, LINES, "{encoding} {mark:?} {end:?} {chunk_bytes}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_encoding_is_an_error_that_names_it() {
    let utf32 = "\u{feff}a\n".chars().flat_map(|it| u32::from(it).to_le_bytes()).collect();
    for (bytes, expected) in [
        (encode("one\r\ntwo\r\n", "UTF-16LE"), "set ottla.file.encoding to UTF-16LE"),
        (encode("上\n", "UTF-16BE"), "set ottla.file.encoding to UTF-16BE"),
        (encode("да\n", "UTF-16BE"), "UTF-16BE"),
        (encode("中文\n", "UTF-16BE"), "UTF-16BE"),
        (encode("你好\n", "UTF-16LE"), "UTF-16LE"),
        (encode("a\n", "UTF-16BE"), "UTF-16BE"),
        (encode("你好\n你好\n", "UTF-16BE"), "UTF-16BE"),
        (encode("你好\r你好\r", "UTF-16BE"), "UTF-16BE"),
        (encode("あい\nうえ\nお", "UTF-16LE"), "UTF-16LE"),
        (utf32, "UTF-32"),
        ("é😀\n".chars().flat_map(|it| u32::from(it).to_le_bytes()).collect(), "UTF-32"),
        ("a\n".chars().flat_map(|it| u32::from(it).to_be_bytes()).collect(), "UTF-32"),
        (vec![0x1f, 0x8b, 8, b'\n'], "gzip"),
    ] {
        let mut tail = Tail::new();
        append(&tail.log, &bytes);
        let error = tail.poll().await.unwrap_err();
        assert!(matches!(&error, Error::Fatal(text) if text.contains(expected)), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stray_nul_at_any_position_does_not_make_utf8_look_like_utf16() {
    let text = "café 12\nsecond\nthird\n";
    let with_nul = text.char_indices().map(|(at, _)| format!("{}\0{}", &text[..at], &text[at..]));
    for text in with_nul.chain(["ok\0\n".to_owned(), "ok\0\nyes\0\n".repeat(4)]) {
        let mut tail = Tail::new();
        append(&tail.log, text.as_bytes());
        assert_eq!(tail.read(1).await, text.trim_end().replace('\n', "|"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_plausible_in_two_encodings_is_a_problem_until_the_config_decides() {
    for (bytes, encoding, expected, alternative) in [
        (encode("你好\n", "UTF-16BE"), "auto", "O`Y}\0", Some("UTF-16BE")),
        (encode("上海\n", "UTF-16BE"), "auto", "N|mw\0", Some("UTF-16BE")),
        (encode("你\n好", "UTF-16LE"), "auto", "`O", Some("UTF-16LE")),
        (encode("你好\n", "UTF-16BE"), "UTF-16BE", "你好", None),
        (encode("ok\0\nok\0\n", "UTF-8"), "UTF-8", "ok\0|ok\0", None),
        (encode("ok\0\nnext\n", "UTF-8"), "auto", "ok\0|next", None),
    ] {
        let mut tail = Tail::new();
        tail.keys.push(("ottla.file.encoding", encoding));
        append(&tail.log, &bytes);
        assert_eq!(tail.read(1).await, expected);
        let problems = tail.problems();
        let is_right = alternative.map_or(problems.is_empty(), |name| problems.contains(name));
        assert!(is_right, "{expected:?}: {problems}");
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_text_is_a_bad_record_unless_the_config_names_its_encoding_or_the_loss() {
    let encoding = |name| ("ottla.file.encoding", name);
    for (bytes, key, expected, bad_position) in [
        (&b"ok\ncaf\xe9 \x80\nend\n"[..], encoding("auto"), "ok|end", Some(3)),
        (
            b"caf\xe9 \x80\nok\n",
            ("ottla.lossy.modes", "replace_text"),
            "caf\u{fffd} \u{fffd}|ok",
            None,
        ),
        (b"caf\xe9 \x80\nok\n", encoding("windows-1252"), "café €|ok", None),
        (b"\x81\n", encoding("windows-1252"), "", Some(0)),
        ("\u{feff}a\n\u{feff}b\u{fffd}\n".as_bytes(), encoding("auto"), "a|b\u{fffd}", None),
        (b"caf\xe9\n", encoding("iso-8859-1"), "café", None),
        (b"\xff\xfe\x00\xd8\n\0", encoding("auto"), "", Some(0)),
        (b"one\n\0\0\0two\n", encoding("auto"), "one|\0\0\0two", None),
    ] {
        let mut tail = Tail::new();
        tail.keys.push(key);
        append(&tail.log, bytes);
        assert_eq!(tail.read(1).await, expected);
        let positions =
            tail.bad_records.iter().map(|it| it.description.split(" of ").next().unwrap());
        let expected = bad_position.map(|at| format!("the line at position {at}"));
        assert_eq!(Vec::from_iter(positions), Vec::from_iter(expected));
        assert_eq!(tail.offsets.values().next().unwrap()["position"], bytes.len());
    }
}

#[tokio::test(start_paused = true)]
async fn a_last_line_without_a_terminator_becomes_a_problem() {
    let mut tail = Tail::new();
    append(&tail.log, "\u{feff}".as_bytes());
    assert_eq!((tail.read(70).await, tail.problems()), Default::default());
    append(&tail.log, b"one\ntwo");
    assert_eq!((tail.read(2).await, tail.problems()), ("one".into(), String::new()));
    assert_eq!(tail.read(70).await, "");
    assert!(tail.problems().contains("at position 7, has no line break"));
    append(&tail.log, b"\n");
    assert_eq!((tail.read(1).await, tail.problems()), ("two".into(), String::new()));
}

#[tokio::test(start_paused = true)]
async fn a_released_offset_inside_a_utf16_terminator_resumes_at_the_next_line() {
    let mut tail = Tail::new();
    append(&tail.log, &encode("\u{feff}a\r\nb\r\n", "UTF-16LE"));
    tail.resume_at(7);
    assert_eq!(tail.read(1).await, "b");
    assert!(tail.problems().contains("continued at position 7"));
}
