//! The scripts must still accept their released arguments and read their released variables.

use std::{fs, io::Write as _, path::Path, process::Command};

use tempfile::TempDir;

use crate::snapshot::Snapshot;

/// Every script checks its arguments first, and then installs or builds something. With these
/// lines at the end of `lib.sh`, it exits with 77 at that point.
const STOP_BEFORE_SET_UP: &str = r#"
for name in $(compgen -A function need_) apt_install conda_install pip_install maven_fetch \
  build_binaries link_compiled_rocksdb git cargo exec; do
  eval "$name() { kill -USR1 $$; exit 77; }"
done
trap 'exit 77' USR1
# scripts/bench-tiered checks its arguments in Python, which imports this client.
if [ "${0##*/}" = bench-tiered ]; then
  need_python_clients() { PYTHON=python3; }
  mkdir -p "$ROOT/scripts/confluent_kafka"
  echo '__getattr__ = lambda name: object' | tee "$ROOT"/scripts/confluent_kafka/{__init__,admin}.py >/dev/null
fi
"#;

/// A copy of `scripts/` that has no effect outside its directory.
struct Scripts(TempDir);

impl Scripts {
    fn copy() -> Self {
        let dir = TempDir::new().expect("create a directory");
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts");
        let status = Command::new("cp").arg("-R").arg(source).arg(dir.path()).status();
        assert!(status.expect("run cp").success());
        let library = fs::File::options().append(true).open(dir.path().join("scripts/lib.sh"));
        library.and_then(|mut file| file.write_all(STOP_BEFORE_SET_UP.as_bytes())).expect("append");
        Self(dir)
    }

    fn accepts(&self, call: &str) -> bool {
        let output = Command::new("bash")
            .args(format!("scripts/{call}").split(' '))
            .current_dir(&self.0)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").expect("PATH is set"))
            .envs(["HOME", "OTTLA_CACHE", "TMPDIR"].map(|name| (name, self.0.path())))
            .output();
        output.expect("run bash").status.code() == Some(77)
    }
}

/// An entry is a script with arguments.
#[test]
fn script_arguments_are_accepted() {
    let scripts = Scripts::copy();
    Snapshot::check_each("script-arguments.txt", |call| scripts.accepts(call));
}

/// A script that accepted everything would make the test above pass without a check.
#[test]
fn unknown_script_arguments_are_detected() {
    let (scripts, snapshot) = (Scripts::copy(), Snapshot::load("script-arguments.txt"));
    // `cargo` passes its arguments on.
    let names = snapshot.released().iter().filter_map(|call| call.split(' ').next());
    let mut names: Vec<_> = names.filter(|name| *name != "cargo").collect();
    names.dedup();
    for name in names {
        assert!(!scripts.accepts(&format!("{name} --unknown")), "{name}");
    }
}

#[test]
fn script_variables_are_read() {
    let output = Command::new("grep")
        .args(["--recursive", "--no-filename", "--invert-match", "^ *#", "scripts"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output();
    let code = String::from_utf8_lossy(&output.unwrap().stdout).into_owned();
    let words: Vec<_> = code.split(|c: char| c != '_' && !c.is_ascii_uppercase()).collect();
    Snapshot::check_each("script-variables.txt", |name| words.contains(&name));
}
