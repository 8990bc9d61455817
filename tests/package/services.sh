# shellcheck shell=bash
# The checks of ottla-connect and ottla-sql in the packages. Sourced after cluster.sh.

: "${work:?}"
WORKER_CONFIG=/etc/ottla-connect/connect.properties

# check_service SERVICE NAME COMMAND…: a check that is skipped if there is no ottla-SERVICE to package.
check_service() {
  local variable=OTTLA_${1^^}_BIN
  if [ -f "${!variable:-$(dirname "$OTTLA_BIN")/ottla-$1}" ]; then
    check "${@:2}"
  else
    skip "$2" "needs ottla-$1 beside OTTLA_BIN, or $variable"
  fi
}

# check_services NAME FUNCTION: calls the function with the name of each service.
check_services() {
  local service
  for service in connect sql; do check_service "$service" "$1 (ottla-$service)" "$2" "$service"; done
}

rejects_an_unfit_service() {
  local -x "OTTLA_${1^^}_BIN=$OTTLA_BIN"
  rejects_binary "$OTTLA_BIN" "not an ottla-$1 binary"
}

packages_have_the_service() {
  local file
  tar -tzf "$work"/packages/1/*.tar.gz >"$work/in-tarball"
  dpkg-deb --contents "$work"/packages/1/*.deb >"$work/in-deb"
  for file in "bin/ottla-$1" "system/ottla-$1.service" "sysusers.d/ottla-$1.conf" "ottla/$1.properties"; do
    has "/$file\$" <"$work/in-tarball"
    has "/$file\$" <"$work/in-deb"
  done
  dpkg-deb --info "$work"/packages/1/*.deb conffiles | has "^/etc/ottla-$1/$1.properties\$"
}

packages_ottla_alone() {
  mkdir "$work/alone"
  ln -s "$(realpath "$OTTLA_BIN")" "$work/alone/ottla"
  OTTLA_BIN=$work/alone/ottla OTTLA_CONNECT_BIN='' OTTLA_SQL_BIN='' "$ROOT/scripts/package" "$work/alone" 2>&1 |
    grep -cE 'have no ottla-(connect|sql)' | has '^2$'
  equals /etc/ottla/ottla.toml dpkg-deb --info "$work"/alone/*.deb conffiles
}

service_is_installed_but_disabled() {
  local name=ottla-$1
  equals disabled on 1 systemctl show --value --property UnitFileState "$name"
  equals inactive on 1 systemctl show --value --property ActiveState "$name"
  equals "root:$name 750" on 1 stat -c '%U:%G %a' "/etc/$name"
  fails_with 'Permission denied' on 1 runuser -u "$name" -- ls /etc/ottla
  equals '' on 1 sh -c "systemd-analyze verify $name.service 2>&1"
  on 1 systemd-analyze security --offline=true --threshold=20 "/lib/systemd/system/$name.service"
}

# Follows docs/install/services.md.
install_service_from_tarball() {
  on 1 install -d -g "ottla-$1" -m 750 "/etc/ottla-$1"
  on 1 cp -n "/usr/local/share/ottla/$1.properties" "/etc/ottla-$1/"
  on 1 systemctl cat "ottla-$1" | has "^ExecStart=/usr/local/bin/ottla-$1 "
}

sql_server_runs_a_query() {
  on 1 systemctl start ottla-sql
  await on 1 ottla sql -e "CREATE TABLE IF NOT EXISTS stock (item STRING PRIMARY KEY, amount INT)
    WITH (KAFKA_TOPIC='stock', VALUE_FORMAT='JSON', PARTITIONS=1); INSERT INTO stock VALUES ('tea', 2);"
  await on 1 sh -c "ottla sql -e 'SELECT * FROM stock;' | grep 'tea  *2'"
  equals ottla-sql on 1 ps -o user:20= -C ottla-sql
  on 1 systemctl stop ottla-sql
  equals success on 1 systemctl show --value --property Result ottla-sql
}

worker_runs_a_connector() {
  on 1 sed -i.saved 's/^#\(ottla.connect.allowed.directories\)/\1/' "$WORKER_CONFIG"
  on 1 systemctl start ottla-connect
  on 1 sh -c 'seq 3 >/var/lib/ottla-connect/lines'
  await on 1 ottla connect apply --name lines --set connector.class=FileStreamSource --set topic=lines \
    --set file=/var/lib/ottla-connect/lines
  await on 1 sh -c 'ottla connect offsets show lines | grep "position.:6"'
  equals ottla-connect on 1 ps -o user:20= -C ottla-connect
  on 1 systemctl stop ottla-connect
  equals success on 1 systemctl show --value --property Result ottla-connect
  on 1 mv "$WORKER_CONFIG.saved" "$WORKER_CONFIG"
}
