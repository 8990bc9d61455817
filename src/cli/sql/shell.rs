//! The interactive shell: reads statements with a line editor, and survives their failures.

use std::{
    fs::{self, DirBuilder, OpenOptions, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use ottla_console::ksql;
use rustyline::{
    CompletionType, Config, Editor, config::Behavior, error::ReadlineError, history::FileHistory,
};
use serde_json::json;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::oneshot,
    time::timeout,
};

use super::{
    completion::{LISTINGS, Names},
    session::{Script, Session},
};
use crate::{
    common::{
        failure::Failure,
        output::{Out, warn},
        profile_store::user_directory,
    },
    report,
};

const PROMPT: &str = "sql> ";
const HISTORY_ENTRIES: usize = 1000;
/// How long the prompt waits for the names to complete. The previous ones remain after that.
const NAMES_TIMEOUT: Duration = Duration::from_secs(1);
const HELP: &str = "\
End each statement with a semicolon. Tab completes a word, Ctrl-R searches the history, and Ctrl-C
stops a query or clears the input.

  SHOW TOPICS | STREAMS | TABLES | QUERIES | FUNCTIONS | PROPERTIES | VARIABLES;
  DESCRIBE name [EXTENDED];
  PRINT 'topic' FROM BEGINNING LIMIT 10;
  SELECT ... FROM name [EMIT CHANGES];
  SET 'auto.offset.reset' = 'earliest';   UNSET 'auto.offset.reset';
  DEFINE name = 'value';                  UNDEFINE name;
  RUN SCRIPT 'file.sql';
  HELP, CLEAR, EXIT";

type LineEditor = Editor<Names, FileHistory>;

/// An input that is not SQL, and needs no semicolon.
pub(super) enum Command {
    Help,
    Clear,
    Exit,
}

impl Command {
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text.trim().trim_end_matches(';').to_uppercase().as_str() {
            "HELP" => Some(Self::Help),
            "CLEAR" => Some(Self::Clear),
            "EXIT" | "QUIT" => Some(Self::Exit),
            _ => None,
        }
    }
}

pub(super) async fn run(mut session: Session, out: &mut Out) -> Result<(), Failure> {
    session.is_interactive = true;
    // This reports a wrong URL or login before the user types anything.
    session.client.execute(&json!({ "ksql": "SHOW VARIABLES;" }), true).await?;
    let config = Config::builder().completion_type(CompletionType::List);
    let config = config.behavior(Behavior::PreferTerm).max_history_size(HISTORY_ENTRIES);
    let config = config.map_err(io::Error::other)?.history_ignore_space(true).build();
    let mut editor = LineEditor::with_config(config).map_err(io::Error::other)?;
    editor.set_helper(Some(Names::default()));
    let mut history = open_history(&mut editor);
    out.note(&format!("Connected to {}. Type HELP for help.", session.client.url()))?;
    loop {
        let listings = json!({ "ksql": format!("{} {LISTINGS}", ksql::SOURCES) });
        if let Ok(Ok(all)) = timeout(NAMES_TIMEOUT, session.client.execute(&listings, true)).await {
            editor.set_helper(Some(Names::new(&all)));
        }
        let input;
        (editor, input) = read(editor).await?;
        let text = match input {
            Ok(text) => text,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(io::Error::other(error).into()),
        };
        if editor.add_history_entry(text.as_str()).unwrap_or(false)
            && let Some(path) = &history
            && let Err(error) = editor.append_history(path)
        {
            warn(&format!("cannot save the history to {}: {error}", path.display()));
            history = None;
        }
        match Command::parse(&text) {
            Some(Command::Exit) => return Ok(()),
            Some(Command::Help) => out.write(|writer| writeln!(writer, "{HELP}"))?,
            Some(Command::Clear) => editor.clear_screen().map_err(io::Error::other)?,
            None => execute(&mut session, &Script::typed(text), out).await?,
        }
    }
}

/// Fails only if the shell cannot continue.
async fn execute(session: &mut Session, script: &Script, out: &mut Out) -> Result<(), Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let result = tokio::select! {
        biased;
        _ = interrupt.recv() => None,
        result = session.run(script, out) => Some(result),
    };
    match result {
        None => out.paragraph("Stopped. A change that was already sent still takes effect."),
        Some(Err(failure)) if !matches!(failure, Failure::Output(_)) => {
            report(&failure);
            Ok(())
        }
        Some(result) => result,
    }
}

/// Reads on another thread, so that the runtime can close the connection of a stopped query.
async fn read(mut editor: LineEditor) -> io::Result<(LineEditor, rustyline::Result<String>)> {
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new().name("sql-input".to_owned()).spawn(move || {
        let input = editor.readline(PROMPT);
        drop(sender.send((editor, input)));
    })?;
    receiver.await.map_err(io::Error::other)
}

/// Loads the history, and returns its path. The shell also works without one.
fn open_history(editor: &mut LineEditor) -> Option<PathBuf> {
    let path = user_directory("XDG_STATE_HOME", ".local/state")?.join("sql-history");
    // A link to /dev/null disables the history, and the device must keep its mode.
    if path.metadata().is_ok_and(|it| !it.is_file()) {
        return None;
    }
    let loaded =
        create_private(&path).and_then(|()| editor.load_history(&path).map_err(io::Error::other));
    if let Err(error) = loaded {
        warn(&format!("cannot use the history in {}: {error}", path.display()));
        return None;
    }
    Some(path)
}

/// Statements can contain a user's data.
fn create_private(path: &Path) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    // rustyline appends without the header that makes it restore line breaks.
    if file.metadata()?.len() == 0 {
        fs::write(path, "#V2\n")?;
    }
    file.set_permissions(Permissions::from_mode(0o600))
}
