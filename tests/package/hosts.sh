# shellcheck shell=bash
# Three disposable Debian hosts, ottla-1 to ottla-3, each booted with systemd in its own namespaces.
# They share a private network with no route out, and see /proc/sys read-only. A host's root is an
# overlay on a cached minimal system without Rust. Sourced, with `work` set.

: "${work:?}"
HOSTS=(1 2 3)
HOST_PACKAGES=dbus,iproute2,kcat,man-db,procps,systemd,systemd-sysv
BASE=$CACHE/debian-12-$(sha256sum <<<"$HOST_PACKAGES" | cut -c 1-8)
HOST_PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin
cgroup=$(findmnt --first-only --noheadings --types cgroup2 --output TARGET || true)
cgroup=${cgroup:+$cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)/ottla-test-$$}
launchers=() inits=()

# await COMMAND…: repeats a command until it succeeds, for at most `await_s` seconds (120).
await() {
  local deadline=$((SECONDS + ${await_s:-120}))
  until "$@" >"$work/probe" 2>&1; do
    if [ "$SECONDS" -ge "$deadline" ]; then
      echo "timed out: $*"
      tail -n 10 "$work/probe"
      return 1
    fi
    sleep 0.3
  done
}

has_namespaces() {
  [ "$(id -u)" = 0 ] && grep -qw overlay /proc/filesystems && unshare --mount --net --pid --cgroup --fork true 2>/dev/null
}

can_boot_hosts() {
  has_namespaces && [ -n "$cgroup" ] && [ -w "${cgroup%/*}" ]
}

# Installs the minimal system once, from the Debian mirror that apt uses.
need_base_system() {
  local mirror part
  if [ -d "$BASE" ]; then return; fi
  apt_install debootstrap || return 1
  # shellcheck disable=SC2016 # a field of apt's
  mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' 'Release: bookworm' | sed -n 1p)
  say 'installing a minimal Debian 12 (once)'
  part=$(mktemp -d "$BASE.XXXXXX")
  chmod 755 "$part"
  if ! unshare --mount debootstrap --variant=minbase --include="$HOST_PACKAGES" bookworm "$part" \
    ${mirror:+"$mirror"} >"$work/debootstrap" 2>&1; then
    tail "$work/debootstrap" >&2
    rm -rf --one-file-system "$part"
    return 1
  fi
  rm -f "$part"/var/cache/apt/archives/*.deb
  mv -T "$part" "$BASE" || rm -rf --one-file-system "$part"
}

host_names() {
  printf '%s\n' '127.0.0.1 localhost' 192.0.2.{1' ottla-1',2' ottla-2',3' ottla-3'}
}

# become_init BASE DIRECTORY PACKAGES NAME: the first process of a host. The packages appear in /mnt.
become_init() {
  local base=$1 dir=$2 packages=$3 name=$4 device
  mount -t overlay overlay -o "lowerdir=$base,upperdir=$dir/upper,workdir=$dir/work" "$dir/root"
  cd "$dir/root" || exit
  mount -t proc proc proc
  mount --bind -o ro proc/sys proc/sys
  mount -t sysfs -o ro sysfs sys
  mount -t cgroup2 cgroup2 sys/fs/cgroup
  mount -t tmpfs -o mode=755 tmpfs dev
  for device in null zero full random urandom tty; do cp -a "/dev/$device" dev/; done
  mkdir dev/pts
  mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
  ln -s pts/ptmx dev/ptmx
  mount --bind -o ro "$packages" mnt
  echo "$name" >etc/hostname
  host_names >etc/hosts
  : >etc/resolv.conf
  : >etc/machine-id
  ln -s /dev/null etc/systemd/system/timers.target
  ln -s /dev/null etc/systemd/system/getty.target
  pivot_root . media
  umount --lazy /media
  exec env -i container=ottla-test setpriv --bounding-set -sys_module,-sys_time,-sys_rawio \
    /lib/systemd/systemd --unit multi-user.target
}

# on HOST COMMAND…: runs a command as root on a host.
on() {
  nsenter --target "${inits[$1]}" --mount --uts --ipc --net --pid --root --wd \
    env -i PATH="$HOST_PATH" "${@:2}"
}

is_booted() {
  [[ $(on "$1" systemctl is-system-running) =~ ^(running|degraded)$ ]]
}

# Whether the host has left this machine's file system, so that `on` is safe.
has_own_root() {
  [ "$(cat "/proc/${inits[$1]}/comm")" = systemd ]
}

# boot_hosts PACKAGES: replaces the hosts with new ones.
boot_hosts() {
  local host dir
  halt_hosts
  for host in "${HOSTS[@]}"; do
    dir=$work/hosts/$host
    mkdir -p "$dir"/{upper,work,root} "$cgroup/$host"
    (
      echo "$BASHPID" >"$cgroup/$host/cgroup.procs"
      exec unshare --mount --uts --ipc --net --pid --cgroup --fork --kill-child \
        bash -euc "$(declare -f host_names become_init); become_init \"\$@\"" - "$BASE" "$dir" "$1" "ottla-$host"
    ) </dev/null >"$dir/log" 2>&1 &
    launchers[host]=$!
  done
  for host in "${HOSTS[@]}"; do
    await pgrep -P "${launchers[host]}" && inits[host]=$(<"$work/probe") &&
      await has_own_root "$host" && await is_booted "$host" && connect "$host" && continue
    cat "$work/hosts/$host/log"
    return 1
  done
}

# become_bare_init DIRECTORY NAME
become_bare_init() {
  mount --bind "$1/names" /etc/hosts
  mount --bind /dev/null /etc/resolv.conf
  mount --bind "$1/bin" /usr/local/sbin
  hostname "$2"
  ip link set lo up
  exec sleep infinity
}

# Replaces the hosts with ones that have this machine's files and OTTLA_BIN, and no systemd.
boot_bare_hosts() {
  local host dir=$work/hosts
  halt_hosts
  mkdir -p "$dir/bin"
  ln -s "$(realpath "$OTTLA_BIN")" "$dir/bin/ottla"
  host_names >"$dir/names"
  for host in "${HOSTS[@]}"; do
    unshare --mount --uts --ipc --net --pid --fork --kill-child --mount-proc \
      bash -euc "$(declare -f become_bare_init); become_bare_init \"\$@\"" - "$dir" "ottla-$host" \
      </dev/null >>"$dir/log" 2>&1 &
    launchers[host]=$!
  done
  for host in "${HOSTS[@]}"; do
    await pgrep -P "${launchers[host]}" -x sleep && inits[host]=$(<"$work/probe") && connect "$host" && continue
    cat "$dir/log"
    return 1
  done
}

# Adds a host to the network, whose bridge is on the first host.
connect() {
  local host=$1
  if [ "$host" = 1 ]; then on 1 ip link add lan up type bridge || return; fi
  nsenter --target "${inits[1]}" --net \
    ip link add "port$host" up master lan type veth peer eth0 netns "${inits[host]}" &&
    on "$host" ip address add "192.0.2.$host/24" dev eth0 && on "$host" ip link set eth0 up
}

halt_hosts() {
  local host
  for host in "${!launchers[@]}"; do
    # The kernel ends every process of a host with its first one.
    kill -KILL "${inits[host]:-${launchers[host]}}" 2>/dev/null || true
    wait "${launchers[host]}" 2>/dev/null || true
  done
  launchers=() inits=()
  if [ -d "$cgroup" ]; then await find "$cgroup" -depth -type d -delete; fi
  rm -rf "$work/hosts"
}
