#!/bin/bash
# The image's entry point. Runs a program such as `sh`, and passes any other arguments to `ottla`.
# A command of ottla wins over a program of the same name, such as `link`.
if [[ ${1:-} != -* && ${1:-} == */* ]] || { type -P -- "${1:-}" && ! ottla help "$1"; } >/dev/null 2>&1; then
  exec "$@"
fi
exec ottla "$@"
