# Turns the tag vVERSION into a draft release with archives, Debian packages, images and their checksums.
# These files are built without a cache, so that no earlier run can affect them.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v5
      - name: Compare the tag with the sources
        run: |
          require_line() {
            grep --quiet --fixed-strings --line-regexp "$2" "$1" && return
            echo "::error file=$1::the tag $GITHUB_REF_NAME needs this line in $1: $2"
            return 1
          }

          version="${GITHUB_REF_NAME#v}"
          require_line Cargo.toml "version = \"$version\""
          require_line deploy/helm/kubemq/Chart.yaml "appVersion: $version"
          require_line deploy/CHANGELOG.md "## $version"

  tests:
    needs: version
    uses: ./.github/workflows/ci.yml

  packages:
    needs: version
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # Linked against the runner's newer glibc, the program would not start on Debian 12.
    container: rust:1.95-bookworm
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup toolchain install
      - run: deploy/package
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: target/packages/kubemq*
          if-no-files-found: error

  images:
    needs: version
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        option: ["", --slim]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
      - run: sudo apt-get update && sudo apt-get install --yes podman
      - run: rustup toolchain install
      - run: deploy/container/build ${{ matrix.option }}
      - run: gzip --no-name target/container/*.tar
      # The full image would otherwise have the same file name as the program's archive.
      - name: Name the image
        working-directory: target/container
        run: for file in kubemq-*; do mv "$file" "kubemq-image-${file#kubemq-}"; done
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ runner.arch }}${{ matrix.option }}
          path: target/container/*.tar.gz
          if-no-files-found: error

  draft:
    needs: [tests, packages, images]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          merge-multiple: true
      - run: sha256sum kubemq* | tee SHA256SUMS
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          changelog="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/deploy/CHANGELOG.md"
          gh release create "$GITHUB_REF_NAME" kubemq* SHA256SUMS --repo "$GITHUB_REPOSITORY" --draft --verify-tag \
            --title "kubemq ${GITHUB_REF_NAME#v}" --notes "The [changelog]($changelog) lists what is new and how to upgrade."
