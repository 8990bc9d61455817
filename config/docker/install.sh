#!/bin/bash
# Adds Ottla's user and files to the Debian system in ROOT, for both the Dockerfile and scripts/package.
# BUILD has the binaries in bin/, and THIRD-PARTY-LICENSES.
#
#   config/docker/install.sh BUILD ROOT
set -euo pipefail

here=$(dirname "$(realpath "$0")")
build=$(realpath "$1")
cd "$2"
umask 022
ID=10001

echo "ottla:x:$ID:$ID::/var/lib/ottla:/usr/sbin/nologin" >>etc/passwd
echo "ottla:x:$ID:" >>etc/group
install -d -m 1777 tmp
# A new named volume takes its owner from the directory that it is mounted on.
install -d -o "$ID" -g "$ID" var/lib/ottla etc/ottla bitnami{,/kafka{,/data}} tmp/{kraft-combined,kafka}-logs \
  var/lib/kafka{,/data} etc/kafka{,/secrets} mnt/shared/config opt/kafka{,/config} etc/confluent/docker

install -D -t usr/local/bin "$build"/bin/*
install -D "$here/ottla.sh" usr/local/sbin/ottla
install -D "$here/entrypoint.sh" usr/local/bin/ottla-entrypoint
install -D "$here/run.sh" etc/kafka/docker/run
install -D -m 644 -t usr/share/doc/ottla "$here/../../LICENSE" "$build/THIRD-PARTY-LICENSES"
install -D -m 644 -t usr/share/ottla "$here"/*.properties
# The copies show whether a user has replaced a file.
for name in usr/share/ottla/*.properties; do cp "$name"{,.dist}; done

mkdir -p dev usr/bin usr/local/libexec opt/kafka/bin
# dash drops variables with a hyphen, such as KAFKA_LISTENER_NAME_X_SCRAM-SHA-512_SASL_JAAS_CONFIG.
ln -sf bash usr/bin/sh

# A script instead of links to the binary, because some callers run `bash kafka-topics.sh`.
install /dev/stdin usr/local/libexec/kafka-script <<'SCRIPT'
#!/bin/sh
exec /usr/local/sbin/ottla "${0##*/}" "$@"
SCRIPT
while read -r name _; do
  for link in "opt/kafka/bin/$name.sh" "usr/bin/$name"{,.sh}; do ln -s /usr/local/libexec/kafka-script "$link"; done
done <"$here/../../src/cli/kafka_scripts/names.txt"

# Testcontainers for Go, Node.js and Python know only Confluent's paths, and edit two of the scripts.
ln -s /etc/kafka/docker/run etc/confluent/docker/run
ln -s /etc/kafka/docker/run etc/confluent/docker/launch
: >etc/confluent/docker/bash-config
for name in configure ensure; do
  install -o "$ID" -g "$ID" /dev/stdin "etc/confluent/docker/$name" <<'SCRIPT'
#!/bin/sh
echo "$0: skipped, because Ottla reads its variables and formats its storage at startup" >&2
exit 0
SCRIPT
done
