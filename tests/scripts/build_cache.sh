# shellcheck shell=bash
# Checks of scripts/lib/build.sh and scripts/source_copy.py. Sourced after checks.sh.
# shellcheck disable=SC2016 # the commands are expanded in the clone's shell

: "${work:?}"

# Creates the clones a and b in a new current directory. All their files are older than any build. The
# program prints a constant, and a file that it finds through CARGO_MANIFEST_DIR.
create_clones() {
  cd "$(mktemp -d "$work/with space.XXXX")" || return
  export OTTLA_CACHE=$PWD/cache
  unset CARGO_TARGET_DIR
  mkdir -p a/{scripts,src}
  cp -r "$ROOT"/scripts/{lib,lib.sh,source_copy.py} a/scripts
  printf '[package]\nname = "sample"\nedition = "2024"\n[workspace]\n' >a/Cargo.toml
  echo 'mod word; fn main() { let data = concat!(env!("CARGO_MANIFEST_DIR"), "/src/data");
    print!("{} {}", word::WORD, std::fs::read_to_string(data).unwrap()) }' >a/src/main.rs
  echo 1 >a/src/data
  set_word a one
  git -C a init --quiet && git -C a add .
  cp -r a b
  find a b -exec touch --date 2001-01-01 {} +
}

# set_word CLONE WORD: changes the source, but not its time.
set_word() {
  echo "pub const WORD: &str = \"$2\";" >"$1/src/word.rs"
  touch --date 2001-01-01 "$1/src/word.rs"
}

# in_clone CLONE COMMANDS
in_clone() {
  bash -euc ". $1/scripts/lib.sh; $2"
}

# prints CLONE TEXT: builds and runs the program. Cargo's messages go to the file `log`.
prints() {
  in_clone "$1" 'in_source_copy cargo build --verbose --color never 2>log; "$TARGET/debug/sample"' | has "^$2\$"
}

differing_clones() {
  create_clones
  set_word b two && echo 2 >b/src/data
  prints a 'one 1'
  prints b 'two 2'
  prints a 'one 1'
  set_word a six
  prints a 'six 1'
  in_clone b 'lock_build_cache; [ ! -e "$TARGET/debug/sample" ]'
  [ -z "$(find a/src b/src/word.rs -type f -newermt 2002-01-01)" ]
}

equal_clones() {
  create_clones
  prints a 'one 1'
  rm -rf a b/.git && touch b/src/*
  prints b 'one 1'
  has 'Fresh sample' <log
}

reuse_in_ci() {
  create_clones
  unset CI
  prints a 'one 1'
  CI=true prints b 'one 1'
  has 'Fresh sample' <log
}

moved_files() {
  create_clones
  prints a 'one 1'
  set_word b two && mv b/src/word.rs .
  if prints b 'one 1'; then return 1; fi
  has 'file not found for module' <log
  mkdir b/src/word && mv word.rs b/src/word/mod.rs
  prints b 'two 1'
  touch a/src/word
  prints a 'one 1'
}

shared_target_directory() {
  create_clones
  export CARGO_TARGET_DIR=$PWD/shared
  prints a 'one 1'
  echo 'fn main() {}' >b/src/main.rs
  cargo build --manifest-path b/Cargo.toml
  prints a 'one 1'
}

written_files() {
  create_clones
  in_clone a 'in_source_copy sh -c "echo 5 | tee src/data src/new"'
  cat a/src/{data,new} | paste -s -d ' ' | has '^5 5$'
  if in_clone a 'in_source_copy sh -c "echo 6 >src/data; echo 7 >\"$ROOT/src/data\""' 2>log; then return 1; fi
  has 'src/data was edited' <log
  prints a 'one 7'
  # The output of a killed command must not reach another clone.
  echo 8 >cache/build/source/src/data
  prints b 'one 1'
}

private_files() {
  local clone
  create_clones
  rm -rf b/.git
  for clone in a b; do
    mkdir "$clone/nodes" && (umask 077 && echo "$clone" | tee "$clone"/{nodes,src}/key)
    in_clone "$clone" 'in_source_copy test ! -e nodes; in_source_copy stat -c %a src/key' | has '^600$'
  done
}

concurrent_clones() {
  local holder waiter
  create_clones
  set_word b two
  in_clone a 'lock_build_cache; echo $$ >holder; exec sleep 600' &
  await_text . holder
  holder=$(<holder)
  # shellcheck disable=SC2064 # the variable is local
  trap "kill $holder || true" EXIT
  prints a 'one 1'
  prints b 'two 1' &
  waiter=$!
  await_text 'waiting for' log
  cache/build/target/debug/sample | has '^one 1$'
  kill -KILL "$holder" && trap - EXIT
  wait "$waiter"
}

# await_text TEXT FILE
await_text() {
  timeout 120 sh -c 'until grep -qs "$0" "$1"; do sleep 0.1; done' "$@"
}

test_build_cache() {
  check 'clones that differ each run their own code and read their own files' differing_clones
  check 'a new copy of a built tree compiles nothing' equal_clones
  check 'CI compiles nothing that the cache has' reuse_in_ci
  check 'removed, moved and untracked files count' moved_files
  check "plain cargo in the user's target directory does not affect the cache" shared_target_directory
  check 'files that a command writes reach the checkout, but replace no edit' written_files
  check 'data directories are not copied, and private files stay private' private_files
  check "a clone waits while another one's script runs" concurrent_clones
}
