//! `ottla produce`: how it reads its input, and what it reports when it stops early.

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;

use super::{Exited, Shell, node_with_topic, send_signal};

#[tokio::test(flavor = "multi_thread")]
async fn a_file_gives_the_same_records_however_it_was_saved() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    let windows = "\u{feff}k\u{e9}\ta\tb\r\n\t\r\n";
    let utf16: Vec<_> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let inputs = [
        "k\u{e9}\ta\tb\n\t".as_bytes(),
        "k\u{e9}\ta\tb\n\t\n\n\n".as_bytes(),
        windows.as_bytes(),
        &utf16,
    ];
    for input in inputs {
        let output = shell.run_with_input(r"ottla produce t -k '\t'", input).await.ok();
        assert_eq!(output, "2 records (8 bytes) written to t\n");
    }
    let read = shell.run("ottla consume t --from-beginning --until-end -f '[%k|%v]'").await.ok();
    assert_eq!(read, "[k\u{e9}|a\tb][|]".repeat(inputs.len()));
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_that_are_not_utf8_survive_produce_and_json() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    let latin1 = shell.run_with_input("ottla produce t -k :", b"a:b\nk:caf\xe9\n").await;
    latin1.reports(0, "warning: line 2 is not valid UTF-8");
    shell.run_with_input("ottla produce t -k : --raw", b"\xff\xfe:v\r\n").await.ok();

    let read = shell.run("ottla consume t --from-beginning --until-end -o json").await.ok();
    let fields = |line| {
        let record: Value = serde_json::from_str(line).unwrap();
        json!([record["key_base64"], record["value"], record["value_base64"]])
    };
    let expected = [
        json!([null, "b", null]),
        json!([null, "caf\u{fffd}", "Y2Fm6Q=="]),
        json!(["//4=", "v\r", null]),
    ];
    assert_eq!(read.lines().map(fields).collect::<Vec<_>>(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_line_is_named_and_the_lines_before_it_are_written() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    let long = format!("k:{}", "x".repeat(200));
    let cases = [
        ("", 2, "the line is empty"),
        ("plain", 2, "the line has no key separator ':': \"plain\""),
        (&long, 1, "the record exceeds the limit of 100 bytes"),
        (&long[..90], 1, "the record exceeds the limit of 100 bytes"),
    ];
    for (line, code, cause) in cases {
        let input = format!("a:1\nb:2\n{line}\nc:3\n");
        let script = "ottla produce t -k : --max-record-bytes 100 --linger 1h";
        let exited = shell.run_with_input(script, input.as_bytes()).await;
        exited.reports(code, &format!("error: stopped at line 3: {cause}"));
        exited.reports(code, "2 records (6 bytes) written to t\n  not sent: line 3 and later");
    }
    assert_eq!(node.consume("t").await.len(), 2 * cases.len());
    shell.run("ottla produce t -p 1").await.reports(1, "partition t-1 does not exist");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_line_that_the_broker_rejects_is_reported_as_not_written() {
    let node = node_with_topic().await;
    node.create_topic_with("small", &[("max.message.bytes", "200")]).await;
    let shell = Shell::new(&node);
    let input = format!("a\n{}\n", "x".repeat(300));
    let script = "ottla produce small --batch-bytes 1";
    let exited = shell.run_with_input(script, input.as_bytes()).await;
    exited.reports(1, "stopped at line 2: Produce of small-0 failed with MessageTooLarge");
    exited.reports(1, "1 records (1 bytes) written to small\n  not written: 1 (line 2)");
    assert_eq!(node.consume("small").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_reports_the_lines_that_were_written() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    let mut child = shell.spawn("exec ottla produce t");
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"a\nb\n").await.unwrap();
    shell.run("ottla consume t --from-beginning -n 2").await.ok();
    send_signal(&child, Signal::TERM);
    let report = "stopped at line 3: interrupted by SIGTERM\n  2 records (2 bytes) written";
    Exited::wait(child).await.reports(1, report);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_line_without_a_response_is_reported_as_unknown() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    let mut child = shell.spawn("exec ottla produce t --timeout 2s");
    child.stdin.as_mut().unwrap().write_all(b"a\n").await.unwrap();
    shell.run("ottla consume t --from-beginning -n 1").await.ok();
    let _held = node.hold_logs();
    child.stdin.as_mut().unwrap().write_all(b"b\n").await.unwrap();
    let report = "1 records (1 bytes) written to t\n  unknown, may have been written: 1 (line 2)";
    Exited::wait(child).await.reports(3, report);
}
