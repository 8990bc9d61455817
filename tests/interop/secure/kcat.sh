# shellcheck shell=bash
# Runs kcat against SSL_BOOTSTRAP or SASL_BOOTSTRAP. Sourced after checks.sh.

: "${work:?}"

kc() {
  timeout 90 kcat -X "ssl.ca.location=$SECURE_DIR/ca.crt" -X topic.metadata.refresh.interval.ms=500 \
    "${login[@]}" "$@"
}

use_certificate() {
  login=(-b "$SSL_BOOTSTRAP" -X security.protocol=SSL -X "ssl.certificate.location=$SECURE_DIR/$1.crt"
    -X "ssl.key.location=$SECURE_DIR/$1.key")
}

use_sasl() {
  login=(-b "$SASL_BOOTSTRAP" -X security.protocol=SASL_SSL -X "sasl.mechanism=$1" -X "sasl.username=$2"
    -X "sasl.password=$3")
}

round_trip() {
  local topic=app-kcat-$RANDOM-$RANDOM
  seq 200 | kc -P -t "$topic" -X enable.idempotence=true
  kc -G "$topic" -X auto.offset.reset=earliest -c 200 -q "$topic" | diff - <(seq 200)
}

# rejected PATTERN: fails unless kcat reports a matching error. kcat would retry until its timeout, so
# it is stopped at the first match.
rejected() {
  local pid
  exec 3< <(exec kcat -X "ssl.ca.location=$SECURE_DIR/ca.crt" "${login[@]}" -L -m 60 2>&1)
  pid=$!
  tee "$work/errors" <&3 | { grep -m 1 -E -- "$1" && kill "$pid"; } || true
  grep -qE -- "$1" "$work/errors" || { cat "$work/errors"; return 1; }
}
