# shellcheck shell=bash
# Runs the services of the Compose file on the image. Sourced after containers.sh.

: "${work:?}"

# compose FILTER: queries the Compose file as Docker Compose resolves it.
compose() {
  jq -r "$1" "$work/compose.json"
}

# start_service HOST SERVICE
start_service() {
  local options
  mapfile -t options < <(compose ".services[\"$2\"]"' |
    (.environment // {} | to_entries[] | "-e", "\(.key)=\(.value)"),
    (.volumes[] | "-v", "\(.source):\(.target):\(if .read_only then "ro" else "rw" end)"),
    (select(.read_only) | "--read-only"),
    (.entrypoint // empty | "--entrypoint", .[0], "--", .[1:][]), (.command // [])[]')
  start_container "$1" "${options[@]}"
}

generates_the_secret_once() {
  start_service 1 secret
  exits_with 1 0
  cp "$work/volumes/secret/cluster.secret" "$work/secret"
  start_service 1 secret
  exits_with 1 0
  cmp "$work/volumes/secret/cluster.secret" "$work/secret"
}

starts_healthy_services() {
  local host probe
  mapfile -t probe < <(compose '.services["ottla-1"].healthcheck.test[1:][]')
  start_service 1 ottla-1
  fails_with 127.0.0.1:9092 inside 1 "${probe[@]}"
  for host in 2 3; do start_service "$host" "ottla-$host"; done
  for host in "${HOSTS[@]}"; do
    logs "$host"
    await inside "$host" "${probe[@]}"
  done
}

advertises_the_published_ports() {
  local host port
  for host in "${HOSTS[@]}"; do
    port=".services[\"ottla-$host\"].ports[0]"
    on "$host" kcat -L -b "ottla-$host:$(compose "$port.target")" |
      has "broker $host at $(compose "$port | .host_ip + \":\" + .published")"
  done
}

test_docker() {
  check 'compose: the nodes return after a reboot' equals unless-stopped compose '[.services[].restart // empty] | unique[]'
  check_on_new_hosts 'compose: the secret is generated once' generates_the_secret_once
  check 'compose: the health check passes once the cluster has formed' starts_healthy_services
  check 'compose: the cluster serves kcat' serves_kcat
  check 'compose: each node advertises its published port' advertises_the_published_ports
}
