//! Commands whose standard output fails or is closed, odd names, and files saved on Windows.

use ottla_client::{Committed, Partition};

use super::{Shell, node_with_topic};

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_pipe_is_quiet_and_a_failed_write_is_an_error() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    shell.run("seq 3 | ottla produce t; mkfifo closed").await.ok();
    for command in [
        "--help",
        "--version",
        "completions bash",
        "config explain retention.ms",
        "topic describe t",
        "topic list -o json",
        "group list",
        "produce t",
        "consume t --from-beginning",
        "consume t --from-beginning -o json",
    ] {
        // Descriptor 4 is a pipe without a reader.
        shell.run(&format!("exec 3<>closed 4>closed 3<&-; ottla {command} >&4")).await.ok();
        let full = shell.run(&format!("ottla {command} > /dev/full")).await;
        full.reports(1, "cannot write to standard output");
    }
    shell.run("ottla topic list 1< /dev/null").await.reports(1, "Bad file descriptor");
    // No further record arrives, so no write can fail.
    assert_eq!(shell.run("ottla consume t --from-beginning | head -1").await.ok(), "1\n");
    shell
        .run("exec 3<>closed 4>closed 3<&-; ottla --log-level trace topic list >&4 2>&4")
        .await
        .ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_pipe_does_not_hide_a_failed_check() {
    let shell = Shell::new(&node_with_topic().await);
    shell.run("mkfifo closed; echo torn > 00000000000000000000.log").await.ok();
    let verify = shell.run("exec 3<>closed 4>closed 3<&-; ottla log verify . >&4").await;
    verify.reports(1, "found 1 problem(s)");
    shell.run("ottla log dump .").await.reports(0, "the 5 bytes from position 0 are not a valid");
    shell.run("mkdir empty; ottla log verify empty").await.reports(0, "contains no log segments");
}

#[tokio::test(flavor = "multi_thread")]
async fn config_and_certificate_files_may_have_a_byte_order_mark() {
    let shell = Shell::new(&node_with_topic().await);
    shell.run("ottla cert ca --dir ca").await.ok();
    let path = |name: &str| shell.directory.path().join(name);
    let certificate = std::fs::read_to_string(path("ca/ca.crt")).unwrap();
    let config = "\"node.id\" = 1\r\n\"no.such.key\" = 1\r\n";
    let utf8 = |text: &str| format!("\u{feff}{text}").into_bytes();
    let utf16 =
        |text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let encoders: [fn(&str) -> Vec<u8>; 2] = [utf8, utf16];
    for encode in encoders {
        std::fs::write(path("saved.crt"), encode(&certificate)).unwrap();
        shell.run("ottla cert show saved.crt").await.ok();
        std::fs::write(path("saved.toml"), encode(config)).unwrap();
        shell.run("ottla server --config saved.toml").await.reports(2, "line 2: no.such.key");
    }
    std::fs::write(path("saved.toml"), b"\n# caf\xe9\n").unwrap();
    shell.run("ottla server --config saved.toml").await.reports(2, "line 2 is not valid UTF-8");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_stays_on_its_line_and_is_quoted_in_a_suggested_command() {
    let node = node_with_topic().await;
    let offsets = [(Partition::new("t", 0), Committed::at(0))].into();
    node.shared_client.commit("billing\u{1b}[2K\npay\u{202e}ments", &offsets).await.unwrap();
    let (shell, shown) = (Shell::new(&node), r"billing\u{1b}[2K\npay\u{202e}ments");

    let listed = shell.run("ottla group list").await.ok();
    assert!(listed.lines().count() == 2 && listed.contains(shown), "{listed}");
    let described =
        shell.run(r"ottla group describe $'billing\e[2K\npay\xe2\x80\xaements'").await.ok();
    assert!(described.starts_with(&format!("Group {shown}  state")), "{described}");
    shell.run(r"ottla txn describe $'billing\e[2K\npay\xe2\x80\xaements'").await.reports(1, shown);

    let rejected = shell.run("ottla consume t --share-group 'billing #2' --from-beginning").await;
    rejected.reports(2, r#"ottla group reset-offsets "billing #2" --share"#);
}
