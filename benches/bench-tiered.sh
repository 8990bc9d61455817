#!/usr/bin/env bash
# Measures tiered storage on three nodes and a local S3 server, and prints Markdown tables.
#
#   scripts/bench-tiered [PART…] [OPTION…]
#
#   cpu       the brokers' CPU time per GiB, with and without tiering
#   history   remote reads, start-up and memory, and a new replica, for one large partition
#   objects   start-up and memory for a partition with many objects
#
# The default is all parts, and --help lists the sizes. OTTLA_BIN names the binary; otherwise the script
# builds a release. STORE_TMPDIR puts the store's data on another file system than the nodes'.
# STORE=minio starts MinIO instead of SeaweedFS. It verifies checksums, so the nodes download nothing.
# Run it on an idle machine. docs/benchmarks/methods.md describes the method.
set -euo pipefail

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"
# shellcheck source=scripts/lib/secure.sh
. "$ROOT/scripts/lib/secure.sh"
# shellcheck source=scripts/lib/connect.sh
. "$ROOT/scripts/lib/connect.sh"
# shellcheck source=scripts/lib/tiered.sh
. "$ROOT/scripts/lib/tiered.sh"
export PYTHONPATH=$ROOT/benches PYTHONDONTWRITEBYTECODE=1

need_python_clients || { echo 'cannot install confluent-kafka; check that pip works' >&2; exit 1; }
# Ends the script on --help or a wrong option, before anything is built.
checked=$("$PYTHON" -m benchmark.tiered --check "$@")
if [ -n "$checked" ]; then echo "$checked" && exit; fi
case ${STORE:=seaweedfs} in
  seaweedfs) need_seaweedfs ;;
  minio) need_minio ;;
  *) usage ;;
esac || { echo "install micromamba, which installs $STORE" >&2; exit 1; }
need_ottla

work=$(mktemp -d)
STORE_DIR=$(mktemp -d -p "${STORE_TMPDIR:-$work}")
trap 'stop_s3; rm -rf "$work" "$STORE_DIR"' EXIT
if [ "$STORE" = minio ]; then start_minio "$STORE_DIR"; else start_s3 "$STORE_DIR"; fi
export OTTLA_BIN STORE_DIR
export -f s3_curl
TMPDIR=$work "$PYTHON" -m benchmark.tiered "$@"
