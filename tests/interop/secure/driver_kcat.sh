#!/usr/bin/env bash
# kcat against the secured node. Debian's build has librdkafka 2.0, which repeats its SCRAM nonce,
# cannot request a token from an issuer and does not re-authenticate.
set -euo pipefail

client=kcat
# shellcheck source=tests/interop/checks.sh
. "$(dirname "${BASH_SOURCE[0]}")/../checks.sh"
# shellcheck source=tests/interop/secure/kcat.sh
. "$(dirname "${BASH_SOURCE[0]}")/kcat.sh"

use_certificate certificate-user
check 'produces and consumes with a client certificate' round_trip
use_certificate foreign-user
check 'reports a client certificate from a foreign CA' rejected alert
while read -r mechanism user password; do
  use_sasl "$mechanism" "$user" "$password"
  # Kafka 4.4 rejects the repeated nonce, and Ottla accepts it.
  if [ "$SYSTEM" = ottla ] || [ "$mechanism" = PLAIN ]; then
    check "produces and consumes with $mechanism" round_trip </dev/null
  fi
  use_sasl "$mechanism" "$user" "$WRONG_PASSWORD"
  check "reports a wrong $mechanism password" rejected 'error: Authentication failed' </dev/null
done <<USERS
PLAIN plain-user $PLAIN_PASSWORD
SCRAM-SHA-256 scram-user $SCRAM_PASSWORD
SCRAM-SHA-512 scram-user $SCRAM_PASSWORD
USERS
login=(-b "$SASL_BOOTSTRAP" -X security.protocol=SASL_SSL -X sasl.mechanism=OAUTHBEARER
  -X enable.sasl.oauthbearer.unsecure.jwt=true -X sasl.oauthbearer.config=principal=oauth-client)
check 'reports an unsigned token' rejected invalid_token
login=(-b "$SSL_BOOTSTRAP")
check 'reports plaintext sent to a TLS listener' rejected 'security.protocol|SSL listener'
conclude
