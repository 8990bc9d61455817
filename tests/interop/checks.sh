# shellcheck shell=bash
# What the drivers in shell share. Sourced, with `client` set to the name that they report under.

: "${client:?}"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
passed=0 failed=0

# check NAME FUNCTION [ARGUMENT…]: runs a function in a subshell and counts its outcome.
check() {
  local name=$1
  # Not as a condition, in which -e would not count.
  set +e
  (set -euo pipefail; "${@:2}") >"$work/out" 2>&1
  local status=$?
  set -e
  if [ "$status" = 0 ]; then
    echo "ok   $client: $name"
    passed=$((passed + 1))
  else
    echo "FAIL $client: $name"
    tail -n 30 "$work/out" | sed 's/^/     /'
    failed=$((failed + 1))
  fi
}

# has TEXT: fails, and shows what came, unless standard input holds this text.
has() {
  cat >"$work/has"
  grep -q -- "$1" "$work/has" || { echo "no \"$1\" in:"; cat "$work/has"; return 1; }
}

# Prints the counts; fails if a check did.
conclude() {
  echo "$client: $passed passed, $failed failed"
  [ "$failed" = 0 ]
}
