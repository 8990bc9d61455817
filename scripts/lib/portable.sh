# shellcheck shell=bash
# Builds the binaries of a release. Sourced after lib.sh, not run.
#
# Zig compiles the C and C++ libraries, and links against the symbols of an old glibc, whichever one this machine has.
# It links the C++ library statically, so the binaries need no other library.

: "${CACHE:?}" "${BUILD:?}" "${TARGET:?}"
# That of RHEL 8, the oldest system that the tarball supports.
OLDEST_GLIBC=2.28
ZIG_PACKAGES=(cargo-zigbuild==0.24.1 ziglang==0.16.0)

need_zig() {
  local venv=$CACHE/zig-venv
  pip_install "$venv" "${ZIG_PACKAGES[@]}" || return 1
  ZIGBUILD=$venv/bin/cargo-zigbuild
  export CARGO_ZIGBUILD_PYTHON_PATH=$PYTHON CARGO_ZIGBUILD_CACHE_DIR=$CACHE/zig ZIG_GLOBAL_CACHE_DIR=$CACHE/zig/objects
}

# build_portable PACKAGE…: builds with the profile release, and sets BINARIES to the output directory.
build_portable() {
  local machine target
  machine=$(uname -m) target=$machine-unknown-linux-gnu
  need_cargo && apt_install build-essential clang libclang-dev pkg-config git python3 && need_zig || return 1
  say "building $* for $machine and glibc $OLDEST_GLIBC"
  # The variables of need_rocksdb would select a library for this machine. RocksDB is compiled again whenever the path of its
  # compiler changes, so that path is in the source copy, which all clones share.
  in_source_copy env -u ROCKSDB_LIB_DIR -u ROCKSDB_STATIC -u CARGO_BUILD_RUSTFLAGS \
    "CXX_${target//-/_}=$BUILD/source/scripts/rocksdb-cxx" \
    OTTLA_CXX="$ZIGBUILD zig c++ -- -g0 -target $machine-linux-gnu.$OLDEST_GLIBC" \
    "$ZIGBUILD" zigbuild --release --locked --target "$target.$OLDEST_GLIBC" --bins "${@/#/--package=}" || return 1
  # shellcheck disable=SC2034 # the result
  BINARIES=$TARGET/$target/release
}

# newer_system_needs BINARY: prints the symbol versions and libraries that a system with only OLDEST_GLIBC lacks.
newer_system_needs() {
  {
    readelf --version-info --wide "$1" | sed -nE 's/.*Name: GLIBC_([0-9.]+) .*/\1/p' | cat - <(echo "$OLDEST_GLIBC") |
      sort -uV | tail -n 1 | sed "/^$OLDEST_GLIBC\$/d; s/^/glibc /"
    readelf --dynamic "$1" | sed -nE 's/.*\(NEEDED\).*\[(libstdc\+\+.*)\]$/\1/p'
  } | paste -sd , | sed 's/,/ and /'
}
