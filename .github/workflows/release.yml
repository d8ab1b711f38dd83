name: Release

# A tag such as v0.3.0 makes a draft of a release. A start by hand only builds the files.
on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    uses: ./.github/workflows/tests.yml
    with:
      full: true

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # The tests of the packages make a Debian of their own, which needs mounts.
    container:
      image: rust:1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: The tag names the version of the program
        if: github.ref_type == 'tag'
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends mmdebstrap e2fsprogs qemu-system-x86 qemu-user-static iproute2 jq
      - run: apt-get install -y -qq gcc-aarch64-linux-gnu gcc-arm-linux-gnueabihf
      - run: .ci/package --locked
      - run: mesh/cli/package/build
      - run: mesh/cli/package/try package
      - run: mesh/cli/package/try tarball
      - run: mesh/cli/package/try arm64 --preset wan
      - run: mesh/cli/package/try armhf --preset wan
      - uses: actions/upload-artifact@v4
        with:
          name: release-files
          path: target/release-files
          if-no-files-found: error

  publish:
    if: github.ref_type == 'tag'
    needs: [tests, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release-files
      - run: sha256sum --check SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Hedgerow ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md." ./*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
