# shellcheck shell=bash
# Azurite and MinIO, for tiered storage. Sourced after lib.sh, secure.sh and connect.sh.

AZURITE_VERSION=3.38.0
MINIO_VERSION=2025.01.20.14.49.07

# Installs MinIO and sets MINIO to its binary. Fails without micromamba.
need_minio() {
  MINIO=$CACHE/minio-$MINIO_VERSION/bin/minio
  conda_install "${MINIO%/bin/minio}" "minio-server=$MINIO_VERSION" && apt_install curl
}

# start_minio DIRECTORY: like start_s3, but without S3_COMMAND. stop_s3 stops it.
start_minio() {
  local dir=$1 port
  port=$(free_port 8)
  export OTTLA_TEST_S3=http://127.0.0.1:$port OTTLA_TEST_S3_KEY=key-$RANDOM OTTLA_TEST_S3_SECRET=minio-$RANDOM-$RANDOM
  mkdir -p "$dir/data"
  # By default, it asks its makers for updates.
  MINIO_UPDATE=off MINIO_BROWSER=off MINIO_ROOT_USER=$OTTLA_TEST_S3_KEY MINIO_ROOT_PASSWORD=$OTTLA_TEST_S3_SECRET \
    "$MINIO" server --address "127.0.0.1:$port" --certs-dir "$dir/certs" "$dir/data" >"$dir/log" 2>&1 &
  export S3_PID=$!
  await_server "$S3_PID" "$dir/log" s3_put test
}

# Installs Azurite and sets AZURITE to its blob service.
need_azurite() {
  local prefix=$CACHE/azurite-$AZURITE_VERSION
  AZURITE=$prefix/node_modules/azurite/dist/src/blob/main.js
  need_node && apt_install curl openssl || return 1
  # npm writes this file last.
  [ -f "$prefix/package-lock.json" ] ||
    npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$prefix" "azurite@$AZURITE_VERSION"
}

# start_azure DIRECTORY: starts Azurite with the account `ottla` and the container `test`. Sets
# OTTLA_TEST_AZURE (the endpoint), OTTLA_TEST_AZURE_KEY, AZURE_PID, and AZURE_COMMAND (which starts it
# again). The log is DIRECTORY/log.
start_azure() {
  local dir=$1 port
  port=$(free_port 1)
  OTTLA_TEST_AZURE_KEY=$(head -c 32 /dev/urandom | base64)
  export OTTLA_TEST_AZURE=http://127.0.0.1:$port/ottla OTTLA_TEST_AZURE_KEY
  mkdir -p "$dir"
  # By default, it reports usage to its makers.
  local command=(env -C "$dir" "AZURITE_ACCOUNTS=ottla:$OTTLA_TEST_AZURE_KEY" node "$AZURITE" --blobHost 127.0.0.1
    --blobPort "$port" --location "$dir" --disableTelemetry --skipApiVersionCheck)
  "${command[@]}" >"$dir/log" 2>&1 &
  AZURE_PID=$!
  export AZURE_PID AZURE_COMMAND="${command[*]}"
  await_server "$AZURE_PID" "$dir/log" azure_curl PUT test restype=container
}

stop_azure() {
  if [ -z "${AZURE_PID:-}" ]; then return 0; fi
  stop_children KILL "$AZURE_PID"
  AZURE_PID=''
}

# azure_curl METHOD CONTAINER QUERY: sends a request with a Shared Key signature. The query must be sorted.
azure_curl() {
  local date version=2023-11-03 key signature
  date=$(LC_ALL=C date -u '+%a, %d %b %Y %T GMT')
  key=$(base64 -d <<<"$OTTLA_TEST_AZURE_KEY" | od -An -v -tx1 | tr -d ' \n')
  signature=$(printf '%s\n\n\n\n\n\n\n\n\n\n\n\nx-ms-date:%s\nx-ms-version:%s\n/ottla/ottla/%s\n%s' \
    "$1" "$date" "$version" "$2" "$(tr '=&' ':\n' <<<"$3")" |
    openssl dgst -sha256 -mac HMAC -macopt "hexkey:$key" -binary | base64)
  curl -fsS --noproxy '*' --max-time 20 -X "$1" -H "x-ms-date: $date" -H "x-ms-version: $version" \
    -H 'Content-Length: 0' -H "Authorization: SharedKey ottla:$signature" "$OTTLA_TEST_AZURE/$2?$3"
}
