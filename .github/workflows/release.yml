# Publishes a tag to this repository's releases and container registry. See docs/contributing/release.md.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions: {}

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    permissions:
      contents: write
      packages: write
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v7
        with:
          # The build runs the scripts of many crates, which must not find the token.
          persist-credentials: false

      - name: Prepare the runner
        run: |
          # A registry's names are in lower case.
          echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_ENV"
          # Only the host can register the emulator that installs the arm64 image's packages.
          sudo apt-get update -q
          sudo apt-get install -q -y qemu-user-static
          # The two builds need the space.
          sudo rm -rf /usr/local/lib/android

      - name: Build
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          docker run --rm -v "$PWD:/checkout:ro" -v "$RUNNER_TEMP/files:/files" "rust:$rust-bookworm" bash -ec '
            git config --global safe.directory "*"
            git clone --quiet /checkout /source
            /source/scripts/release --tag "$1" --image "$2" /files' - "$GITHUB_REF_NAME" "$IMAGE"

      - name: Publish
        working-directory: ${{ runner.temp }}/files
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          version=${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          tags=("${version//+/_}") options=(--prerelease)
          if [[ $version != *-* ]]; then options=(); fi
          # A fix for an older release does not become the latest image.
          earlier=$(gh release list --exclude-drafts --exclude-pre-releases --limit 1000 --json tagName --jq '.[].tagName')
          newest=$(printf '%s\n' "$earlier" "$GITHUB_REF_NAME" | sort -V | tail -n 1)
          if [[ $version != *-* && $newest == "$GITHUB_REF_NAME" ]]; then tags+=(latest); fi
          for tag in "${tags[@]}"; do
            skopeo copy --all --preserve-digests "oci-archive:ottla-$version-linux-all.oci.tar" "docker://$IMAGE:$tag"
          done
          helm push "ottla-$version.tgz" "oci://$IMAGE/charts"
          address=$GITHUB_SERVER_URL/$GH_REPO/releases/download/$GITHUB_REF_NAME
          gh release create "$GITHUB_REF_NAME" ./* --verify-tag --title "Ottla $version" "${options[@]}" --notes-file - <<NOTES
              curl -fsSL $address/install.sh | sh -s $address
              docker run -p 127.0.0.1:9092:9092 $IMAGE:${tags[0]}

          Before you upgrade, read the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md).
          NOTES
