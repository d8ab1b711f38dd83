name: Tests

# A push or a pull request runs the gate. All checks run each night, after a start by hand, and for a release.
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:
    inputs:
      full:
        type: boolean
        default: false

permissions:
  contents: read

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    env:
      CHECKS: ${{ (inputs.full || github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && 'full' || 'run' }}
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
          key: tests-${{ env.CHECKS }}-${{ hashFiles('Cargo.lock', '.ci/**') }}
          restore-keys: |
            tests-${{ env.CHECKS }}-
            tests-
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      # The cache also records what has passed. A repeated run can still find a rare failure.
      - run: rm -rf ~/.cache/hedgerow/passed
      - run: '".ci/$CHECKS"'
      # This check needs the internet, and its result can change without a commit.
      - run: PATH="$HOME/.cache/hedgerow/tools/bin:$PATH" cargo deny --locked check advisories
