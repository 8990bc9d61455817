# shellcheck shell=bash
# Functions that build Ottla in the cache that all clones share. Sourced by lib.sh, not run.
#
# Cargo runs in a copy of the checkout (see source_copy.py), and only that copy builds into TARGET.
# TARGET is therefore never exported as CARGO_TARGET_DIR, and is not the user's own target directory.

: "${ROOT:?}" "${CACHE:?}"
# The commit of the newest release, from which `scripts/test upgrade` starts.
LAST_RELEASE=e21c2e3f
NEXTEST_VERSION=0.9.132
ROCKSDB_CXX=$ROOT/scripts/rocksdb-cxx
BUILD=$CACHE/build
if [ -n "${CARGO_TARGET_DIR:-}" ]; then
  CARGO_TARGET_DIR=$(realpath -ms -- "$CARGO_TARGET_DIR")
  BUILD=$CARGO_TARGET_DIR/scripts
fi
TARGET=$BUILD/target

# Puts cargo on PATH. The scripts do not install Rust.
need_cargo() {
  if [ -f "$HOME/.cargo/env" ] && ! type -P cargo >/dev/null; then
    # shellcheck source=/dev/null
    . "$HOME/.cargo/env"
  fi
  type -P cargo >/dev/null || { echo 'Rust is missing; see https://rustup.rs' >&2; return 1; }
}

# Installs what the build needs, and locks the build cache. Inside the checkout, `cargo` then uses it.
need_build_tools() {
  need_cargo && apt_install build-essential clang libclang-dev pkg-config git python3 || return 1
  lock_build_cache && need_rocksdb || return 1
  # shellcheck disable=SC2317 # called by the scripts
  cargo() {
    if [[ $(pwd -P)/ == "$ROOT"/* ]]; then in_source_copy cargo "$@"; else command cargo "$@"; fi
  }
}

# Reserves the build cache for this checkout until the script exits, because tests run the binaries in
# TARGET long after cargo has built them. Scripts of the same checkout share the lock.
lock_build_cache() {
  local lock owner has_waited=false
  if [ -n "${BUILD_LOCK_PID:-}" ] && kill -0 "$BUILD_LOCK_PID" 2>/dev/null; then return 0; fi
  mkdir -p "$TARGET" && touch "$BUILD/checkout" && exec {lock}>>"$BUILD/lock" || return 1
  while :; do
    flock --shared "$lock" || return 1
    owner=$(<"$BUILD/checkout")
    if [ "$owner" = "$ROOT" ]; then break; fi
    if flock --exclusive --timeout 2 "$lock"; then
      # The other checkout's binaries. Cargo links them here again if they are current.
      find "$TARGET" -mindepth 2 -maxdepth 2 -type f -perm -u+x -delete &&
        echo "$ROOT" >"$BUILD/checkout" || return 1
    elif ! "$has_waited"; then
      echo "waiting for a script or shell in $owner, which is using $BUILD." \
        'To run both concurrently, set OTTLA_CACHE to another directory.' >&2
      has_waited=true
    fi
  done
  # One process holds the lock, so that a server which outlives the script does not inherit it.
  BUILD_LOCK_PID=$(setsid tail --pid=$$ -s 0.2 -f /dev/null >/dev/null 2>&1 & echo $!)
  exec {lock}>&-
}

unlock_build_cache() {
  kill "$BUILD_LOCK_PID"
  BUILD_LOCK_PID=
}

# in_source_copy PROGRAM ARGUMENT…: runs a program at the top of an up-to-date copy of the checkout.
in_source_copy() {
  local status=0 source_copy=(python3 -B "$ROOT/scripts/source_copy.py")
  lock_build_cache && "${source_copy[@]}" update "$ROOT" "$BUILD/source" || return 1
  (
    # `rustup override` applies by directory.
    if toolchain=$(cd "$ROOT" && rustup show active-toolchain 2>/dev/null); then
      export RUSTUP_TOOLCHAIN=${toolchain%%[[:space:]]*}
    fi
    # With CI set, cargo turns incremental compilation off, and so would reuse none of the crates in the
    # cache. The second variable overrides a shared `build.build-dir` in the user's configuration.
    cd "$BUILD/source" && exec env -u CI CARGO_TARGET_DIR="$TARGET" CARGO_BUILD_BUILD_DIR="$TARGET" "$@"
  ) || status=$?
  "${source_copy[@]}" collect "$ROOT" "$BUILD/source" || return 1
  return "$status"
}

# build_binaries PACKAGE…: builds with the Cargo profile OTTLA_BUILD_PROFILE (release), and sets
# BINARIES to the output directory. One call builds the packages' common dependencies only once.
build_binaries() {
  local profile=${OTTLA_BUILD_PROFILE:-release}
  need_build_tools || return 1
  say "building $* with the profile $profile"
  in_source_copy cargo build --profile "$profile" --locked --bins "${@/#/--package=}" || return 1
  BINARIES=$TARGET/${profile/#dev/debug}
}

# need_binaries PACKAGE…: builds the binaries whose variables are unset, and exports the variables.
# The variable of ottla-sql is OTTLA_SQL_BIN, for example.
need_binaries() {
  local package variable missing=() variables=()
  for package in "$@"; do
    variable=${package^^}_BIN variable=${variable//-/_}
    if [ -z "${!variable:-}" ]; then missing+=("$package") variables+=("$variable"); fi
  done
  if [ "${#missing[@]}" = 0 ]; then return 0; fi
  build_binaries "${missing[@]}" || return 1
  for package in "${!missing[@]}"; do export "${variables[package]}=$BINARIES/${missing[package]}"; done
}

need_ottla() {
  need_binaries ottla
}

# Builds the three binaries of LAST_RELEASE from git once, and sets OTTLA_RELEASED_BIN to its ottla.
need_last_release() {
  local dir=$CACHE/release-$LAST_RELEASE
  if [ -n "${OTTLA_RELEASED_BIN:-}" ]; then return 0; fi
  if ! "$dir/bin/ottla" --version >/dev/null 2>&1; then
    if ! git -C "$ROOT" cat-file -e "$LAST_RELEASE^{commit}" 2>/dev/null; then
      echo "$ROOT lacks commit $LAST_RELEASE; run 'git fetch --unshallow', or set OTTLA_RELEASED_BIN" >&2
      return 1
    fi
    say "building release $LAST_RELEASE (once)"
    rm -rf "$dir" && mkdir -p "$dir/source/bin" || return 1
    PYTHONPATH=$ROOT/scripts python3 -B "$ROOT/scripts/lib/commit_build.py" export "$ROOT" "$LAST_RELEASE" "$dir/source" &&
      (build_release_in "$dir/source") && mv "$dir/source/bin" "$dir" && rm -rf "$dir/source" || return 1
  fi
  export OTTLA_RELEASED_BIN=$dir/bin/ottla
}

# build_release_in DIRECTORY: shares the unchanged dependencies with the tests. Selecting a test gives
# them the same features. The release's own crates stay separate because their version differs, and are
# not optimized, which would take longer than the one test that runs them.
build_release_in() {
  if [ "$(crate_version ottla)" = "$(ROOT=$1 crate_version ottla)" ]; then
    echo "the workspace still has the version of release $LAST_RELEASE; raise it in Cargo.toml" >&2
    return 1
  fi
  cd "$1" && ROOT=$1 need_rocksdb &&
    CARGO_TARGET_DIR=$1/target CARGO_BUILD_BUILD_DIR=$TARGET CARGO_INCREMENTAL=0 \
      command cargo build --workspace --locked --bin=ottla{,-connect,-sql} --test architecture \
      --config=profile.dev.package.ottla-{client,core}.opt-level=0 &&
    cp target/debug/ottla{,-connect,-sql} bin
}

# crate_version NAME: the version in Cargo.lock, such as 0.19.0+11.8.1 for librocksdb-sys. The version
# of a bundled library follows the plus sign.
crate_version() {
  awk -v name="name = \"$1\"" '$0 == name { getline; gsub(/version = |"/, ""); print }' "$ROOT/Cargo.lock"
}

# Selects the RocksDB library that cargo links: conda-forge's if micromamba is on PATH, otherwise
# one compiled from source. OTTLA_ROCKSDB=source forces the latter, for a self-contained binary.
need_rocksdb() {
  if [ "${OTTLA_ROCKSDB:-}" = source ] || ! link_prebuilt_rocksdb; then link_compiled_rocksdb; fi
}

# Binaries load this shared library from the cache, so they run only on this machine.
link_prebuilt_rocksdb() {
  local version prefix flags=CARGO_BUILD_RUSTFLAGS
  version=$(crate_version librocksdb-sys)
  prefix=$CACHE/rocksdb-${version#*+}
  # Cargo splits compiler flags at white space.
  if [[ $prefix == *[[:space:]]* ]]; then return 1; fi
  conda_install "$prefix" "rocksdb=${version#*+}=*default" || return 1
  export ROCKSDB_LIB_DIR=$prefix/lib
  unset ROCKSDB_STATIC
  # CARGO_BUILD_RUSTFLAGS adds to .cargo/config.toml, but RUSTFLAGS overrides both.
  if [ -n "${RUSTFLAGS+set}" ]; then flags=RUSTFLAGS; fi
  local rpath=-Clink-arg=-Wl,-rpath,$prefix/lib
  if [[ ${!flags:-} != *"$rpath"* ]]; then export "$flags=${!flags:+${!flags} }$rpath"; fi
}

# has_rocksdb DIRECTORY: whether it holds a complete static library of the version in Cargo.lock.
has_rocksdb() {
  [ -f "$1/librocksdb.a" ] && [ "$(cat "$1/version" 2>/dev/null)" = "$(crate_version librocksdb-sys)" ]
}

# Compiles an optimized static RocksDB once for all profiles and clones. Until that exists, the
# profile `quick` uses an unoptimized one.
link_compiled_rocksdb() {
  local lib=$CACHE/rocksdb profile=release flags
  if [ "${OTTLA_BUILD_PROFILE:-}" = quick ] && ! has_rocksdb "$lib"; then lib+=-quick profile=quick; fi
  if ! has_rocksdb "$lib"; then
    say "compiling RocksDB with the profile $profile (once)"
    rm -rf "$lib" && mkdir -p "$lib" || return 1
    env -u ROCKSDB_LIB_DIR CARGO_{TARGET,BUILD_BUILD}_DIR="$lib/build" CARGO_PROFILE_RELEASE_DEBUG=false \
      OTTLA_CXX="${CXX:-c++}" CXX="$ROCKSDB_CXX" \
      cargo build --profile "$profile" --locked --manifest-path "$ROOT/Cargo.toml" -p librocksdb-sys || return 1
    mv "$lib/build/$profile"/build/librocksdb-sys/*/out/librocksdb.a "$lib" || return 1
    rm -rf "$lib/build"
    crate_version librocksdb-sys >"$lib/version"
  fi
  # A calling script may have selected the prebuilt library.
  for flags in RUSTFLAGS CARGO_BUILD_RUSTFLAGS; do
    if [ -n "${!flags:-}" ] && [ -n "${ROCKSDB_LIB_DIR:-}" ]; then
      export "$flags=${!flags/"-Clink-arg=-Wl,-rpath,$ROCKSDB_LIB_DIR"/}"
    fi
  done
  export ROCKSDB_LIB_DIR=$lib ROCKSDB_STATIC=1
}

# need_cargo_tool NAME VERSION: puts a Rust program on PATH, prebuilt if micromamba is available.
need_cargo_tool() {
  local name=$1 version=$2 prefix=$CACHE/$1-$2
  if [ ! -x "$prefix/bin/$name" ] && ! conda_install "$prefix" "$name=$version"; then
    exclusively tool-build compile_cargo_tool "$name" "$version" "$prefix" || return 1
  fi
  export PATH=$prefix/bin:$PATH
}

# compile_cargo_tool NAME VERSION PREFIX
compile_cargo_tool() {
  say "compiling $1 $2 (once)"
  CARGO_TARGET_DIR=$CACHE/tool-build CARGO_PROFILE_DEV_DEBUG=false \
    command cargo install --debug --locked --root "$3" "$1@$2" && rm -rf "$CACHE/tool-build"
}

need_nextest() {
  need_cargo_tool cargo-nextest "$NEXTEST_VERSION"
}
