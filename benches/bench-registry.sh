#!/usr/bin/env bash
# Benchmarks the Schema Registry on one node, which runs on CPU 0. The clients run on CPU 1.
#
#   - registers Avro schemas with ten versions per subject, restarts the node, and looks up random IDs;
#   - produces 100-byte records with kcat, with and without validation in the broker.
#
#   scripts/bench-registry [VERSIONS] [RECORDS]
#
# The defaults are 100000 versions and 3000000 records per run. OTTLA_BIN names the binary; otherwise
# the script builds a release.
set -euo pipefail

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"
versions=${1:-100000} records=${2:-3000000}
if [ $# -gt 2 ] || ! [[ "$versions $records" =~ ^[1-9][0-9]*\ [1-9][0-9]*$ ]]; then usage; fi
ROUNDS=5
work=$(mktemp -d)
trap 'stop_node; rm -rf "$work"' EXIT
apt_install curl kcat wrk
need_ottla
port=$(free_port 4)
BOOTSTRAP=127.0.0.1:$port url=http://127.0.0.1:$((port + 3))
taskset -cp 1 $$ >/dev/null

now_ms() {
  echo $((${EPOCHREALTIME/[.,]/} / 1000))
}

get() {
  curl -fsS --noproxy '*' "$url$1" "${@:2}"
}

# start PATH: starts the node, and waits until the registry serves that path.
start() {
  taskset -c 0 "$OTTLA_BIN" dev --dir "$work/node" --kafka-port "$port" --cluster-port "$((port + 1))" \
    --http-port "$((port + 2))" --registry-port "$((port + 3))" >"$work/log" 2>&1 &
  NODE_PID=$!
  until get "$1" >/dev/null 2>&1; do
    kill -0 "$NODE_PID" || { cat "$work/log" >&2; exit 1; }
    sleep 0.02
  done
}

memory_mib() {
  awk -v field="$1:" '$1 == field { print int($2 / 1024) }' "/proc/$NODE_PID/status"
}

cpu_ms() {
  awk -v hertz="$(getconf CLK_TCK)" '{ print int(($14 + $15) * 1000 / hertz) }' "/proc/$NODE_PID/stat"
}

register_versions() {
  cat >"$work/register.lua" <<LUA
local sent, done = 0, 0
function request()
  local number = sent % $versions
  sent = sent + 1
  local subject, fields = number % math.ceil($versions / 10), {}
  for i = 1, 9 do fields[i] = string.format('{"name":"field_%d","type":["null","string"],"default":null}', i) end
  fields[10] = string.format('{"name":"field_%d","type":"long","default":0}', number + 10)
  local schema = string.format('{"type":"record","name":"Event%d","fields":[%s]}', subject, table.concat(fields, ","))
  return wrk.format("POST", "/subjects/topic-" .. subject .. "-value/versions",
    { ["Content-Type"] = "application/json" }, string.format('{"schema":%q}', schema))
end
function response(status, _, body)
  if status ~= 200 then print(body); os.exit(1) end
  done = done + 1
  if done > $versions + 1024 then os.exit(0) end
end
LUA
  wrk -t 1 -c 128 -d 1h --timeout 60s -s "$work/register.lua" "$url" >"$work/wrk" || { cat "$work/wrk" >&2; return 1; }
}

look_up_ids() {
  echo "function request() return wrk.format('GET', '/schemas/ids/' .. math.random($versions)) end" >"$work/get.lua"
  wrk -t 1 -c 32 -d 10s -s "$work/get.lua" "$url" >"$work/wrk"
  if grep -E 'Non-2xx|Socket errors' "$work/wrk" >&2; then return 1; fi
  awk '/^Requests.sec/ { print int($2) }' "$work/wrk"
}

# produce NAME CODEC [CONFIG]: one run on a new topic. Appends records per second and the node's CPU time.
produce() {
  local started cpu
  "$OTTLA_BIN" -b "$BOOTSTRAP" topic create t --partitions 1 ${3:+--config "$3"} >/dev/null
  started=$(now_ms) cpu=$(cpu_ms)
  kcat -P -b "$BOOTSTRAP" -t t -z "$2" -X enable.idempotence=true -X queue.buffering.max.messages=1000000 \
    -D '|' -l "$work/records"
  echo "$((records * 1000 / ($(now_ms) - started))) $((($(cpu_ms) - cpu) * 1000000 / records))" >>"$work/$1-$2"
  "$OTTLA_BIN" -b "$BOOTSTRAP" topic delete t >/dev/null
}

# median FILE COLUMN
median() {
  cut -d ' ' -f "$2" "$1" | sort -n | sed -n "$((ROUNDS / 2 + 1))p"
}

start /subjects
# Schema 1, and records with its ID and a string of 93 characters.
get /subjects/t-value/versions -H 'Content-Type: application/json' -d '{"schema":"\"string\""}' | grep -qE '"id":1\b'
awk -v count="$records" 'BEGIN { for (i = 0; i < count; i++) printf "AAAABCB%093.0f|", rand() * 1e15 }' |
  tr ABC '\000\001\272' >"$work/records"
for _ in $(seq "$ROUNDS"); do
  for codec in none lz4; do
    produce off "$codec"
    produce id "$codec" confluent.value.schema.validation=true
    produce payload "$codec" ottla.value.payload.validation=true
  done
done
say "$records records of 100 bytes, median of $ROUNDS runs"
printf '%-12s %-12s %12s %20s\n' Compression Validation Records/s 'Node CPU ns/record'
for codec in none lz4; do
  for name in off id payload; do
    printf '%-12s %-12s %12d %20d\n' "$codec" "$name" "$(median "$work/$name-$codec" 1)" "$(median "$work/$name-$codec" 2)"
  done
done

say "$versions versions"
started=$(now_ms)
register_versions
echo "registrations per second:  $((versions * 1000 / ($(now_ms) - started)))"
stop_node
started=$(now_ms)
start "/schemas/ids/$versions"
echo "start to first lookup, ms: $(($(now_ms) - started))"
echo "lookups by ID per second:  $(look_up_ids)"
echo "resident memory, MiB:      $(memory_mib VmRSS) (peak $(memory_mib VmHWM))"
