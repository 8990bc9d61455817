# shellcheck shell=bash
# Builds and runs the Rust tests for scripts/test. Sourced after counts.sh.

: "${work:?}" "${run_directory:?}"
TEST_TIMES=$CACHE/test-times.tsv
# Lists the test binaries whose ignored tests the step `unit` has counted.
counted_binaries=$run_directory/counted-binaries

# Builds the binaries together with the tests. Any other selection would enable other features in
# the dependencies and compile them again. Later calls build only if a step has replaced a program.
build() {
  if list_programs | cmp -s - "$run_directory/programs"; then return; fi
  cargo build --workspace --locked --bins --tests --message-format json-render-diagnostics >"$work/built" &&
    mv "$work/built" "$run_directory/artifacts.json" && list_programs >"$run_directory/programs"
}

list_programs() {
  find "$TARGET/debug" -maxdepth 1 -type f -perm -u+x -printf '%f %i %T@\n' 2>/dev/null | sort
}

# The number before WORD in the summary of the latest nextest run.
summary_count() {
  grep -E '^ *Summary \[' "$work/output" | grep -oE "[0-9]+ $1" | awk '{ n = $1 } END { print n + 0 }'
}

# nextest FILTER [OPTION…]: runs Rust tests and adds those that ran to the counts. Lists them in the file
# `results` as junit.py does, and creates the file `complete` unless the run ended early.
nextest() {
  local status=0 ran succeeded
  rm -f "$work/complete" "$work/junit.xml"
  : | tee "$work/output" >"$work/results"
  # Tests also start the binaries of other packages, which nextest does not build.
  build || { fail 'the build'; return; }
  need_nextest || { fail 'cannot install nextest'; return; }
  # Concurrent steps would overwrite each other's report if .config/nextest.toml named it.
  printf "[profile.default.junit]\npath = '%s'\nstore-failure-output = false\n" "$work/junit.xml" >"$work/junit.toml"
  # Fixed cases, so that only a change can make a property test fail.
  PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1} NEXTEST_NO_TESTS=fail \
    cargo nextest run --workspace --locked --color never --tool-config-file "ottla:$work/junit.toml" -E "$@" 2>&1 |
    tee "$work/output" || status=$?
  ran=$(summary_count 'tests? run' || true) succeeded=$(summary_count passed || true)
  passed=$((passed + succeeded)) failed=$((failed + ran - succeeded))
  if [ "$status" != 0 ] && [ "$ran" = "$succeeded" ]; then
    fail "nextest exited with status $status"
  elif ! exclusively test-times python3 -B "$ROOT/scripts/lib/junit.py" "$work/junit.xml" "$TEST_TIMES" \
    >"$work/results"; then
    fail "cannot read nextest's report"
  elif [ "$(wc -l <"$work/results")" = "$ran" ]; then
    touch "$work/complete"
  fi
}

# nextest_default FILTER [OPTION…]: the same, and counts the ignored tests.
nextest_default() {
  nextest "$@"
  ignored=$((ignored + $(summary_count skipped || true)))
  cut -f 1 "$work/results" | sort -u >"$counted_binaries"
}

# nextest_only FILTER [OPTION…]: runs the tests that match, even if they are ignored.
nextest_only() {
  nextest "$@" --run-ignored all
  if [ -s "$counted_binaries" ]; then
    ignored=$((ignored - $(cut -f 1 "$work/results" | grep -cxFf "$counted_binaries" || true)))
  fi
}

# print_slowest RESULTS
print_slowest() {
  if [ ! -s "$1" ]; then return; fi
  echo "the slowest tests that ran; $TEST_TIMES has the latest time of every test"
  sort -t $'\t' -k 3,3gr "$1" | awk -F '\t' 'NR <= 20 { printf "%8.1f s  %s %s\n", $3, $1, $4 }'
}
