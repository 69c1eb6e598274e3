# Tests pull requests. Runs on main fill the cache that pull requests read.
name: test

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 75
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build earlier releases from history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - id: toolchain
        run: echo "rust=$(rustc --version | cut -d ' ' -f 2)" >> "$GITHUB_OUTPUT"
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            ~/go/pkg/mod
            ~/.cache/go-build
            ~/.cache/quorate/baselines
            ~/.cache/quorate/bin
            ~/.cache/quorate/stamps
            target/debug
          key: test-${{ steps.toolchain.outputs.rust }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '**/go.sum') }}
          restore-keys: test-${{ steps.toolchain.outputs.rust }}-
      - run: cargo xtask test
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: reports
          path: target/reports

  programs:
    uses: ./.github/workflows/programs.yaml
