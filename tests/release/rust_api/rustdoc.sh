#!/usr/bin/env bash
# Runs rustdoc with JSON output, which is unstable. Cargo itself must not see RUSTC_BOOTSTRAP, because
# build scripts watch that variable and everything would be compiled again.
set -euo pipefail

RUSTC_BOOTSTRAP=1 rustdoc "$@" -Z unstable-options --output-format json --document-hidden-items

while [ $# -gt 1 ]; do
  case $1 in
    --crate-name) crate=$2 ;;
    -o | --out-dir) output=$2 ;;
  esac
  shift
done
# Cargo skips an unchanged crate only if this file exists.
if [ -n "${crate:-}" ] && [ -n "${output:-}" ]; then
  mkdir -p "$output/$crate"
  ln -sf "../$crate.json" "$output/$crate/index.html"
fi
