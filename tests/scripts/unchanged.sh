# shellcheck shell=bash
# Checks what scripts/test reruns after each kind of change. Sourced after checks.sh.
#
# The real script and scripts/lib/inputs.toml run on a small workspace with Ottla's layout. Its tests and
# suites append their names to a file, so the checks observe what ran. Each check continues from the last.
# shellcheck disable=SC2016 # the sample's scripts expand their variables

: "${work:?}"
SAMPLE="$work/sample workspace"
EVERYTHING='broker cluster connect docs kafka_tool link lint secure'

# put FILE LINE…
put() {
  mkdir -p "$(dirname "$1")"
  printf '%s\n' "${@:2}" >"$1"
}

# put_package DIRECTORY NAME LINE…
put_package() {
  put "$1/Cargo.toml" '[package]' "name = \"$2\"" 'edition = "2024"' "${@:3}"
}

# rust_test NAME [STATEMENTS]: prints a test that fails if the file `fail-NAME` exists beside the workspace.
rust_test() {
  echo "#[test] fn $1() { use std::io::Write; let dir = std::path::PathBuf::from(std::env::var(\"SAMPLE_LOG\").unwrap());
    let mut log = std::fs::File::options().append(true).open(dir.join(\"ran\")).unwrap(); writeln!(log, \"$1\").unwrap();
    assert!(!dir.join(\"fail-$1\").exists()); ${2:-} }"
}

# put_suite FILE NAME [COMMAND]: the file `during-NAME` beside the workspace adds commands to it.
put_suite() {
  put "$1" '#!/bin/sh -e' "echo $2 >>\"\$SAMPLE_LOG/ran\"; counts='1 passed, 0 failed, 0 skipped'; ${3:-}" \
    "if [ -f \"\$SAMPLE_LOG/during-$2\" ]; then . \"\$SAMPLE_LOG/during-$2\"; fi; echo \"$2: \$counts\""
  chmod +x "$1"
}

create_sample() {
  mkdir -p "$SAMPLE/scripts" && cd "$SAMPLE" || return
  cp -r "$ROOT"/scripts/{test,lib,lib.sh,source_copy.py} scripts
  # The sample installs nothing. Of the ignored tests in `unit`, it has only one that needs Kafka's jars.
  put scripts/sample.sh 'KAFKA_LIB=' {unshare,need_avro_jars,need_streams_test_jars}'() { false; }' \
    {apt_install,missing_tool,need_rocksdb,need_nextest,need_kafka_jars}'() { true; }' \
    {script_tests,check_generated_code}'() { check true; }'
  sed -i 's/^need_build_tools$/. scripts\/sample.sh; &/' scripts/test
  put_package . ottla '[dependencies]' 'ottla-broker.path = "src/broker"' '[workspace]' 'members = ["src/connect"]'
  put_package src/broker ottla-broker '[lib]' 'path = "lib.rs"'
  put_package src/connect ottla-connect '[lib]' 'path = "lib.rs"' '[[bin]]' 'name = "ottla-connect"' 'path = "main.rs"'
  put src/main.rs 'fn main() { println!("{}", ottla_broker::word()) }'
  put src/broker/lib.rs '/// ```text' '///     no example' '/// ```' 'pub fn word() -> u8 { 1 }' '#[cfg(test)] mod tests;'
  put src/broker/tests.rs "$(rust_test broker 'std::fs::read("../../docs/names.md").unwrap(); assert_ne!(crate::word(), 0);')" \
    '#[ignore]' "$(rust_test kafka_tool)"
  put src/connect/lib.rs '/// ```' '/// assert_eq!(ottla_connect::word(), 1);' '/// ```' 'pub fn word() -> u8 { 1 }' \
    "$(rust_test connect)" '#[ignore]' "$(rust_test needs_a_server)"
  put src/connect/main.rs 'fn main() { println!("1") }'
  put .config/nextest.toml '[profile.default]'
  put tests/cluster.rs "$(rust_test cluster)" '#[ignore]' "$(rust_test long)"
  put tests/docs.rs "$(rust_test docs)"
  put_suite scripts/lint lint
  put_suite tests/interop/secure/run secure '"$OTTLA_BIN"'
  put_suite tests/interop/link/run link '"$OTTLA_BIN" <docs/migration.md'
  local file
  for file in docs/names.md docs/migration.md docs/other.md tests/release/fixtures/data.txt; do put "$file" 1; done
  cargo generate-lockfile --offline
  git init --quiet && git add .
}

# runs 'NAME…' [ARGUMENT…]: runs scripts/test, and compares the tests and suites that ran. Its output
# goes to the file `log`. Only the variables in `variables` differ between calls.
runs() {
  local variable removed=(-u CI -u CARGO_TARGET_DIR) arguments=("${@:2}")
  if [ $# = 1 ]; then arguments=(scripts unit secure link); fi
  for variable in $(compgen -e OTTLA_); do removed+=(-u "$variable"); done
  : >"$work/ran"
  env "${removed[@]}" OTTLA_CACHE="$work/sample-cache" SAMPLE_LOG="$work" "${variables[@]}" \
    "$SAMPLE/scripts/test" "${arguments[@]}" >"$work/log" 2>&1 || true
  sort "$work/ran" | paste -sd ' ' | has "^$1\$" ||
    { grep -E '^(changed|error|warning|FAIL)' "$work/log"; return 1; }
}
variables=()

# ends_with PASSED FAILED SKIPPED
ends_with() {
  tail -n 1 "$work/log" | has "^$1 passed, $2 failed, $3 skipped\$"
}

first_runs() {
  create_sample
  runs "$EVERYTHING"
  ends_with 10 0 2
  has '^ *[0-9.]* s  ottla::cluster cluster$' <"$work/log"
  has $'^ottla-connect\tok\t[0-9.]*\tconnect$' <"$work/sample-cache/test-times.tsv"
  touch src/broker/lib.rs tests/interop/secure/run
  runs ''
  ends_with 0 0 0
  grep -c 'of CPU  unchanged$' "$work/log" | has '^8$'
}

changed_sources() {
  sed -i 's/{ 1 }/{ 2 }/' "$SAMPLE/src/broker/lib.rs"
  runs 'broker cluster docs kafka_tool link secure'
  has '^unit .* partly unchanged$' <"$work/log"
  sed -i 's/"1"/"2"/' "$SAMPLE/src/connect/main.rs"
  runs 'cluster docs' unit secure
}

changed_pages() {
  echo 2 >"$SAMPLE/docs/other.md"
  runs docs
  echo 2 | tee "$SAMPLE/docs/names.md" "$SAMPLE/docs/migration.md"
  runs 'broker docs kafka_tool link' scripts unit link
}

computed_pages() {
  local command
  for command in ': $(cat docs/other.md)' 'page=other; : "docs/$page.md"'; do
    put_suite "$SAMPLE/tests/interop/link/run" link "$command"
    runs link link
    echo 3 >>"$SAMPLE/docs/other.md"
    runs link link
  done
}

odd_inputs() {
  runs secure --force secure
  ln -s nowhere "$SAMPLE/docs/dangling"
  runs secure secure
  echo '{"passed": {}}' >"$work/sample-cache/passed/secure.json"
  runs secure secure
  runs '' secure
}

changed_script() {
  echo : >>"$SAMPLE/tests/interop/secure/run"
  runs 'docs link lint secure'
}

changed_fixture() {
  echo 2 >"$SAMPLE/tests/release/fixtures/data.txt"
  runs "$EVERYTHING"
}

changed_tool() {
  sed -i 's/^KAFKA_VERSION=.*/&.1/' "$SAMPLE/scripts/lib.sh"
  runs "$EVERYTHING"
}

unknown_inputs() {
  put "$SAMPLE/new/file" 1
  runs secure secure
  rm "$SAMPLE/new/file"
  runs secure secure
  variables=(SEEDS=1)
  runs secure secure
}

forced_runs() {
  runs secure secure
  runs secure --force secure
  variables=(CI=true)
  runs secure secure
  variables=(OTTLA_BIN=true)
  runs secure secure
  runs secure secure
}

# Each follows a success with the same inputs, which must not hide it. The edit keeps the file's content.
unrecorded_steps() {
  local commands
  for commands in 'exit 1' "counts='1 passed, 0 failed, 1 skipped'" 'echo 2 >tests/release/fixtures/data.txt'; do
    echo "$commands" >"$work/during-secure"
    runs secure --force secure
    rm "$work/during-secure"
    runs secure secure
  done
  runs '' secure
}

failed_binary() {
  touch "$work/fail-cluster"
  runs 'broker cluster connect docs kafka_tool' --force unit
  rm "$work/fail-cluster"
  has ' passed, 1 failed, ' <"$work/log"
  runs cluster unit
  ends_with 1 0 1
}

lost_test() {
  sed -i 's/fn kafka_tool/fn renamed/' "$SAMPLE/src/broker/tests.rs"
  runs 'broker docs' unit
  has '^FAIL nextest exited' <"$work/log"
}

new_examples() {
  local example
  runs '' examples
  ends_with 1 0 0
  grep '^running ' "$work/log" | paste -sd ' ' | has '^running 1 test$'
  cp "$SAMPLE/src/broker/lib.rs" "$work/lib.rs"
  put "$SAMPLE/src/broker/page.md" '```' 'panic!();' '```'
  for example in $'/// ```\n/// panic!();\n/// ```' $'/// Text.\n///\n///     panic!();' '#[doc = include_str!("page.md")]'; do
    put "$SAMPLE/src/broker/lib.rs" "$(<"$work/lib.rs")" "$example" 'pub struct New;'
    runs '' examples
    ends_with 1 1 0
  done
}

replaced_program() {
  runs 'link secure' --force secure link
  grep -c Finished "$work/log" | has '^1$'
  echo 'rm "$OTTLA_BIN"; echo false >"$OTTLA_BIN"; chmod +x "$OTTLA_BIN"' >"$work/during-secure"
  runs 'link secure' --force secure link
  rm "$work/during-secure"
  ends_with 2 0 0
}

long_forms() {
  echo 'echo "$@" >"$SAMPLE_LOG/arguments"' >"$work/during-link"
  runs link link --long
  has '^--long$' <"$work/arguments"
  runs '' unit --long
  has 'must follow a step that has a long form' <"$work/log"
}

test_unchanged_steps() {
  check 'a second run reports every step as unchanged, and none as passed' first_runs
  check 'a source file reruns the tests that contain or start its code' changed_sources
  check 'a page reruns the tests that read it' changed_pages
  check "a suite's script reruns the suites and the linters" changed_script
  check 'a fixture reruns the tests' changed_fixture
  check 'a pinned tool reruns the tests' changed_tool
  check 'a new file, a removed file and a variable rerun a step' unknown_inputs
  check '--force, CI=true and OTTLA_BIN run an unchanged step' forced_runs
  check 'a step runs again after a failure, a skipped check, or an edit while it ran' unrecorded_steps
  check 'a dangling link reruns a step, and a damaged record is replaced' odd_inputs
  check 'only the test binary that failed runs again' failed_binary
  check 'a filter that no longer matches a test fails' lost_test
  check 'rustdoc skips a library without an example, until it gets one' new_examples
  check 'a run builds once, and again if a step has replaced a program' replaced_program
  check '--long selects the long form of a step' long_forms
  check 'a page with a computed name reruns the suite that reads it' computed_pages
}
