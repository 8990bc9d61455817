#!/usr/bin/env bash
# Benchmarks Ottla against Apache Kafka on this machine with stock clients, and prints tables with the
# ratio of Ottla to Kafka. Run it on an idle machine, and compare only the ratios.
#
#   scripts/compare [SECONDS_PER_RUN] [ROUNDS] [NODES] [LOADS] [OPTION…]
#
# The defaults are 5 seconds, 2 rounds and 3 nodes. LOADS is a regular expression that selects rows by
# name. --help lists the rows and options, and docs/benchmarks/methods.md has examples. This file installs what the
# selected rows need; benches/benchmark does the rest.
#
#   scripts/compare 4 12 3 go-6 --against HEAD
#
# With --against COMMIT or --against BINARY, it compares two Ottla builds instead, by default in 12 rounds of 4 seconds.
set -euo pipefail

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"
export PYTHONPATH=$ROOT/benches PYTHONDONTWRITEBYTECODE=1

build_cluster_plane() {
  need_build_tools
  say 'building benches/cluster_plane'
  CLUSTER_PLANE_BIN=$(in_source_copy cargo bench --locked --bench cluster_plane --no-run \
    --profile "${OTTLA_BUILD_PROFILE:-release}" \
    --message-format json-render-diagnostics | sed -n 's/.*"executable":"\([^"]*\/cluster_plane-[^"]*\)".*/\1/p')
}

# Builds once for each version of the sources.
build_franz_load() {
  local module=$ROOT/benches/benchmark/franz
  FRANZ_LOAD=$CACHE/franz-load-$(cat "$module"/{*.go,go.mod} | sha256sum | cut -c1-12)
  [ -x "$FRANZ_LOAD" ] || { need_go && go -C "$module" build -o "$FRANZ_LOAD" .; }
}

# build_commit COMMIT: sets COMMIT_BIN to a build of the commit, and OTTLA_BIN, unless it is set, to one of the checkout.
build_commit() {
  local profile=${OTTLA_BUILD_PROFILE:-fast}
  local -x PYTHONPATH=$ROOT/scripts
  local build=(python3 "$ROOT/scripts/lib/commit_build.py" "$ROOT" "$BUILD" "$TARGET" "$profile")
  need_build_tools
  if [ -n "${OTTLA_BIN:-}" ]; then
    echo "note: the ratios mean little unless OTTLA_BIN was also built with the profile $profile" >&2
  fi
  # The commit is first, because the build cache may still hold it.
  COMMIT=$1 COMMIT_BIN=$("${build[@]}" "$1")
  OTTLA_BIN=${OTTLA_BIN:-$("${build[@]}")}
}

need_python || { echo 'install Python 3.14 or micromamba' >&2; exit 1; }
PYTHON=python3
needs=$(python3 -m benchmark --needs "$@")
# Any other output is the help text.
if [[ $needs != needs:* ]]; then echo "$needs" && exit; fi
if [[ $needs == *perf* && $needs != *commit=* ]]; then OTTLA_BUILD_PROFILE=${OTTLA_BUILD_PROFILE:-profiling}; fi
for need in ${needs#needs:}; do
  case $need in
  commit=*) build_commit "${need#*=}" ;;
  confluent-kafka) need_python_clients || { echo 'cannot install confluent-kafka; check that pip works' >&2; exit 1; } ;;
  java) need_kafka_jars || { echo 'install Java 25 or newer and Maven to run Kafka' >&2; exit 1; } ;;
  franz-go) build_franz_load || { echo 'cannot build the franz-go load; it needs Go 1.27 or newer' >&2; exit 1; } ;;
  librdkafka) need_rdkafka_performance || { echo 'cannot build rdkafka_performance' >&2; exit 1; } ;;
  # With OTTLA_BIN, the caller expects no build.
  cluster-plane) if [ -z "${CLUSTER_PLANE_BIN:-}${OTTLA_BIN:-}" ]; then build_cluster_plane; fi ;;
  ottla)
    need_ottla
    have "$OTTLA_BIN" || { echo "OTTLA_BIN=$OTTLA_BIN is not an executable; correct or unset it" >&2; exit 2; }
    ;;
  kcat) need_kcat ;;
  openssl) apt_install openssl ;;
  perf) have perf || apt_install linux-perf ;;
  xfs) PATH=$PATH:/usr/sbin:/sbin have mkfs.xfs || apt_install xfsprogs ;;
  esac
done
export CACHE KAFKA_VERSION OTTLA_BIN COMMIT COMMIT_BIN CLUSTER_PLANE_BIN RDKAFKA_PERFORMANCE FRANZ_LOAD
exec "$PYTHON" -m benchmark "$@"
