# Runs .ci/run on Debian 12. See CONTRIBUTING.md.
name: ci

on:
  pull_request:
  # Pull requests can restore a cache that main has saved, but not each other's.
  push:
    branches: [main]

permissions: {}

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    permissions:
      contents: read
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v7
        with:
          # The build runs the scripts of many crates, which must not find the token.
          persist-credentials: false

      # The scripts install what Debian 12 lacks with it, such as Java 25.
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none

      - name: Prepare the runner
        id: runner
        run: |
          # The build and the servers need the space.
          sudo rm -rf /usr/local/lib/android
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          docker pull --quiet "rust:$rust-bookworm"
          echo "IMAGE=rust:$rust-bookworm" >>"$GITHUB_ENV"
          echo "compiler=$(docker run --rm "rust:$rust-bookworm" rustc --version | cut -d ' ' -f 2)" >>"$GITHUB_OUTPUT"

      # There are no restore-keys, because nothing removes outdated tools and builds from a cache.
      - uses: actions/cache@v6
        with:
          path: ${{ runner.temp }}/cache
          key: ci-${{ steps.runner.outputs.compiler }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'scripts/lib.sh', 'scripts/lib/*.sh') }}

      - name: Test
        run: |
          # The tests kill servers, whose children only --init reaps.
          docker run --rm --init -e CI -e CARGO_INCREMENTAL=0 -e OTTLA_CACHE=/cache -v "$PWD:/checkout:ro" \
            -v "$RUNNER_TEMP/cache/ottla:/cache" -v "$RUNNER_TEMP/cache/crates:/usr/local/cargo/registry" \
            -v "$RUNNER_TEMP/bin/micromamba:/usr/local/bin/micromamba:ro" "$IMAGE" bash -ec '
            rustup component add clippy rustfmt
            git config --global safe.directory "*"
            git clone --quiet /checkout /source
            /source/.ci/run'
          # The runner's user saves the cache, which root has written.
          sudo chown -R "$USER" "$RUNNER_TEMP/cache"
