use std::{
    env,
    error::Error,
    fmt::{Display, Formatter},
    io::Read as _,
    os::unix::process::ExitStatusExt as _,
    process::{Command, Stdio},
    sync::mpsc,
};

use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, Signal, setrlimit};
use tracing_subscriber::layer::SubscriberExt as _;

use super::*;
use crate::queue::{Dropped, MAX_BYTES};

const HANG_GUARD: Duration = Duration::from_secs(60);
const WAIT: [(&[Class], Duration); 1] = [(&[], HANG_GUARD)];

#[derive(Default)]
struct Captured(Mutex<Vec<u8>>);

impl Captured {
    fn text(&self) -> String {
        String::from_utf8(self.0.lock().clone()).unwrap()
    }
}

impl io::Write for &Captured {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A queue whose thread is blocked in the line `first` until the sender is dropped.
fn stalled() -> (Arc<Queue>, mpsc::Sender<()>, Arc<Captured>) {
    let ((resume, resumed), (enter, entered)) = (mpsc::channel(), mpsc::channel());
    let output = Arc::new(Captured::default());
    let captured = Arc::clone(&output);
    let queue = Queue::spawn("test", move |bytes| {
        let _ = (enter.send(()), resumed.recv());
        (&*captured).write(bytes)
    });
    queue.push(Class::Ordinary, b"first\n");
    entered.recv().unwrap();
    (queue, resume, output)
}

/// The lines, with each report reduced to its numbers, in either format.
fn lines_of(output: &Captured) -> Vec<String> {
    let shorten = |line: &str| match line.split_once("standard error") {
        Some((_, counts)) => {
            let numbers = counts.split(|c: char| !c.is_ascii_digit()).filter(|it| !it.is_empty());
            format!("dropped {}", numbers.collect::<Vec<_>>().join(" "))
        }
        None => line.trim_end().to_owned(),
    };
    output.text().lines().map(shorten).collect()
}

#[test]
fn a_flood_drops_only_the_oldest_lines_of_its_own_class() {
    let (queue, resume, output) = stalled();
    queue.push(Class::AuditChange, b"change\n");
    queue.push(Class::Error, b"error\n");
    // Three lines fit in each class.
    for class in [Class::Ordinary, Class::AuditEvent] {
        let padding = " ".repeat(MAX_BYTES[class as usize] / 4);
        for number in 0..5 {
            queue.push(class, format!("{class:?} {number}{padding}\n").as_bytes());
        }
    }
    queue.push(Class::Ordinary, &vec![b'x'; MAX_BYTES[0]]);
    assert_eq!(queue.dropped(), Dropped { lines: 5, audit: 2 });

    drop(resume);
    assert!(queue.flush(&WAIT));
    let expected = "first,dropped 5 2,change,error,Ordinary 2,Ordinary 3,Ordinary 4,\
                    AuditEvent 2,AuditEvent 3,AuditEvent 4";
    assert_eq!(lines_of(&output).join(","), expected);
}

#[test]
fn a_flush_gives_up_the_backlog_for_the_last_errors() {
    let (queue, resume, output) = stalled();
    for number in 0..6 {
        for class in [Class::Ordinary, Class::AuditChange, Class::Error] {
            queue.push(class, format!("{class:?} {number}\n").as_bytes());
        }
    }
    let steps = FLUSH_STEPS.map(|(classes, _)| (classes, Duration::ZERO));
    assert!(!queue.flush(&steps), "the log has not reported the audit lines yet");

    drop(resume);
    assert!(queue.flush(&WAIT));
    assert_eq!(lines_of(&output).join(","), "first,dropped 14 6,Error 2,Error 3,Error 4,Error 5");
}

#[test]
fn a_slow_reader_gets_the_last_lines_of_a_clean_stop() {
    let (queue, resume, output) = stalled();
    for number in 0..6 {
        queue.push(Class::Ordinary, format!("{number}\n").as_bytes());
    }
    queue.flush(&[(FLUSH_STEPS[1].0, Duration::ZERO)]);
    drop(resume);
    assert!(queue.flush(&WAIT));
    assert_eq!(lines_of(&output).join(","), "first,dropped 2 0,2,3,4,5");
}

#[test]
fn a_failed_write_is_counted_and_a_write_that_would_block_is_repeated() {
    use io::ErrorKind::{BrokenPipe, Interrupted, StorageFull, WouldBlock};
    let results = [Err(WouldBlock), Ok(2), Err(Interrupted), Ok(2), Ok(1), Err(StorageFull)];
    let mut results = results.into_iter().chain([Err(BrokenPipe); 2]);
    let output = Arc::new(Captured::default());
    let captured = Arc::clone(&output);
    let queue = Queue::spawn("test", move |bytes| {
        let count = results.next().unwrap_or(Ok(bytes.len()))?;
        (&*captured).write(&bytes[..count])
    });
    queue.push(Class::Ordinary, b"one\n");
    queue.push(Class::AuditEvent, b"two\n");
    assert!(!queue.flush(&WAIT));

    queue.push(Class::Ordinary, b"three\n");
    assert!(queue.flush(&WAIT));
    assert_eq!(lines_of(&output), ["one", "t", "dropped 1 1", "three"]);
}

#[derive(Debug)]
struct Failure(&'static str, Option<Box<Self>>);

impl Display for Failure {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0)
    }
}

impl Error for Failure {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(self.1.as_deref()?)
    }
}

type BoxedLayer = Box<dyn Layer<tracing_subscriber::Registry> + Send + Sync>;

/// Logs `text` in nine places of one event.
fn log(text: &'static str, layer: impl FnOnce(Arc<Captured>) -> BoxedLayer) -> String {
    let output = Arc::new(Captured::default());
    let subscriber = tracing_subscriber::registry().with(layer(Arc::clone(&output)));
    tracing::subscriber::with_default(subscriber, || {
        let span = tracing::info_span!("span", early = %text, late = tracing::field::Empty);
        span.record("late", tracing::field::display(text));
        let cause = Failure(text, Some(Box::new(Failure("root", None))));
        let error: &dyn Error = &Failure(text, Some(Box::new(cause)));
        let (alone, raw): (&dyn Error, _) = (&Failure(text, None), format_args!("{text}"));
        span.in_scope(|| tracing::info!(%text, string = text, ?raw, error, alone, n = 1, "{text}"));
    });
    output.text()
}

#[test]
fn control_characters_are_escaped_in_every_part_of_a_line() {
    const TEXT: &str = "a\n\r\t\x0b\x1b\x7f\u{85}\u{2028}\u{2029}é";
    let logged = [false, true].map(|is_json| log(TEXT, |output| layer(is_json, output)));
    for line in &logged {
        let line = line.strip_suffix('\n').unwrap();
        assert!(!line.contains(['\n', '\r', '\t', '\x0b', '\x7f', '\u{85}']), "{line:?}");
        assert!(!line.contains(['\u{2028}', '\u{2029}']), "{line:?}");
    }
    // The ninth is the quoted string, which has Rust's escapes.
    assert_eq!(logged[0].matches(r"a\n\r\t\x0b\x1b\x7f\u{85}\u{2028}\u{2029}é").count(), 8);
    let json: serde_json::Value = serde_json::from_str(&logged[1]).unwrap();
    for pointer in ["/message", "/text", "/string", "/raw", "/error", "/span/early", "/span/late"] {
        assert_eq!(json.pointer(pointer).unwrap(), TEXT);
    }
}

#[test]
fn other_text_keeps_the_default_format() {
    let lines = |output| fmt::layer().with_writer(output).with_ansi(false).without_time();
    let text = r#"a "b" \ é"#;
    let default = log(text, |output| lines(output).boxed());
    assert_eq!(log(text, |output| lines(output).fmt_fields(EscapedFields).boxed()), default);
}

#[test]
fn a_flood_of_one_warning_is_limited_and_hides_no_other_line() {
    for is_json in [false, true] {
        let output = Arc::new(Captured::default());
        let subscriber = tracing_subscriber::registry().with(layer(is_json, Arc::clone(&output)));
        tracing::subscriber::with_default(subscriber, || {
            for number in 0..1_000 {
                tracing::warn!(number, "flood");
                tracing::warn!(name: AUDIT_EVENT, "denied");
                tracing::error!("broken");
            }
            tracing::warn!("another");
        });
        let text = output.text();
        let count = |word: &str| text.matches(word).count();
        assert!((limit::BURST as usize..200).contains(&count("flood")), "{}", count("flood"));
        assert_eq!(["denied", "broken", "another"].map(count), [1_000, 1_000, 1]);
        let line = text.lines().find(|line| line.contains("suppressed")).unwrap();
        assert_eq!(serde_json::from_str::<serde_json::Value>(line).is_ok(), is_json, "{line}");
    }
}

const IN_CHILD: &str = "OTTLA_TEST_LOG_CHILD";
/// More than a pipe holds.
const CHILD_LINES: usize = 2_000;

/// In a child process, logs a backlog and panics. Otherwise starts that process.
fn panicking_child(test: &str, is_fatal: bool) -> std::process::Child {
    if env::var_os(IN_CHILD).is_some() {
        setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }).unwrap();
        report_panics(is_fatal);
        let subscriber = tracing_subscriber::registry().with(layer(false, Stderr::QUEUE));
        tracing::subscriber::set_global_default(subscriber).unwrap();
        (0..CHILD_LINES).for_each(|number| tracing::info!("{number:<500}"));
        thread::spawn(|| panic!("bad\ninput")).join().unwrap_err();
        if is_fatal {
            std::process::abort();
        }
        std::process::exit(0);
    }
    let mut command = Command::new(env::current_exe().unwrap());
    command.args([test, "--nocapture"]).env(IN_CHILD, "1").env("RUST_BACKTRACE", "0");
    command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
}

#[test]
fn a_fatal_panic_reaches_a_slow_reader_after_the_earlier_lines() {
    let mut child = panicking_child("a_fatal_panic_reaches_a_slow_reader", true);
    let (mut stderr, mut text) = (child.stderr.take().unwrap(), String::new());
    // At this rate, the backlog would take ten seconds.
    while (&mut stderr).take(4096).read_to_string(&mut text).unwrap() > 0 {
        thread::sleep(Duration::from_millis(40));
    }
    assert_eq!(child.wait().unwrap().signal(), Some(Signal::ABORT.as_raw()));
    let lines: Vec<_> = text.lines().collect();
    let [earlier @ .., panic] = &lines[..] else { panic!("{text}") };
    // A report stands in the place of the lines that it counts.
    let mut number = 0;
    for line in earlier {
        if let Some((_, counts)) = line.split_once(" lines=") {
            number += counts.strip_suffix(" audit_lines=0").unwrap().parse::<usize>().unwrap();
        } else {
            assert!(line.trim_end().ends_with(&format!(" {number}")), "{line}");
            number += 1;
        }
    }
    assert!(number == CHILD_LINES && earlier.len() < CHILD_LINES, "{number}");
    assert!(panic.contains("panicked at") && panic.ends_with(r": bad\ninput"), "{panic}");
}

#[test]
fn a_panic_with_an_unread_log_blocks_neither_its_thread_nor_the_exit() {
    let mut child = panicking_child("a_panic_with_an_unread_log_blocks_neither", false);
    let _unread = child.stderr.take();
    assert!(child.wait().unwrap().success());
}

#[test]
fn an_exit_without_a_flush_writes_the_queued_lines() {
    let child = panicking_child("an_exit_without_a_flush_writes_the_queued_lines", false);
    let text = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
    assert!(text.ends_with(": bad\\ninput\n"), "{text}");
}
