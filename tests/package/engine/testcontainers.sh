# shellcheck shell=bash
# Runs Testcontainers' Kafka modules against the engine, as docs/install/kafka-images.md shows them. Each program in testcontainers/
# starts a container, and then runs its own arguments as a command, with the bootstrap address appended.

: "${work:?}"
PROGRAMS=$ROOT/tests/package/engine/testcontainers
# shellcheck disable=SC2016 # expanded by that shell
ROUND_TRIP=(bash -ec 'echo hello | kcat $KCAT_OPTIONS -b "$0" -P -t greetings
  timeout 300 kcat -b "$0" -q -c 1 -X auto.offset.reset=earliest -f "read %s\n" -G readers greetings')

# library_serves COMMAND…: runs a program on this machine, with a way to the engine and its ports.
library_serves() {
  # Ryuk and the checks need images from a registry.
  local command=(env TESTCONTAINERS_RYUK_DISABLED=true TESTCONTAINERS_CHECKS_DISABLE=true "$@" "${ROUND_TRIP[@]}")
  # shellcheck disable=SC2154 # set by start_engine
  if "$has_guest"; then
    command=(on 1 env HOME="$work" PATH="$PATH" DOCKER_HOST="unix://$work/docker.sock" TESTCONTAINERS_HOST_OVERRIDE="$GUEST_ADDRESS"
      TESTCONTAINERS_CONNECTION_MODE=docker_host "${command[@]}")
  fi
  engine docker tag ottla ottla:8.0.0
  "${command[@]}" | has '^read hello$'
}

# Each of these installs a library, and sets `program` to the command that uses it.
need_testcontainers_java() {
  need_testcontainers_jars && program=("${QUICK_JAVA[@]}" -cp "$TESTCONTAINERS_LIB/*" "$PROGRAMS/Main.java")
}

need_testcontainers_python() {
  # The Kafka module imports packaging, but does not depend on it.
  pip_install "$CACHE/testcontainers-venv" testcontainers==4.16.0 packaging==26.4 && program=("$PYTHON" -B "$PROGRAMS/main.py")
}

need_testcontainers_go() {
  need_go && go -C "$PROGRAMS" build -o "$work/testcontainers" . && program=("$work/testcontainers")
}

need_testcontainers_node() {
  local version=12.2.0
  local prefix=$CACHE/testcontainers-npm-$version
  need_node || return
  [ -f "$prefix/package-lock.json" ] ||
    npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$prefix" "@testcontainers/kafka@$version" || return
  # This version does not wait for the broker's port, whatever the image. With -E, kcat retries like other clients.
  program=(env KCAT_OPTIONS=-E NODE_PATH="$prefix/node_modules" node "$PROGRAMS/main.js")
}

test_testcontainers_libraries() {
  local language program
  for language in java python go node; do
    if "need_testcontainers_$language"; then
      check_in_engine "Testcontainers for $language" library_serves "${program[@]}"
    else
      missing_tool "Testcontainers for $language" 'cannot install it'
    fi
  done
}
