name: Tests

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # .ci/setup installs packages of Debian 12. The tests need root, namespaces, FUSE and loop devices.
    container:
      image: rust:1-bookworm
      options: --privileged --init --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v4
        with:
          # The tests of updates build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: ~/.cache/hedgerow
          key: tests-${{ hashFiles('Cargo.lock', '.ci/**') }}
          restore-keys: tests-
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: .ci/run
      # This check needs the internet, and its result can change without a commit.
      - run: PATH="$HOME/.cache/hedgerow/tools/bin:$PATH" cargo deny --locked check advisories
