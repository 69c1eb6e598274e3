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
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          # The upgrade tests build earlier releases from history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - id: toolchain
        run: echo "rust=$(rustc --version | cut -d ' ' -f 2)" >> "$GITHUB_OUTPUT"
      - uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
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
      - run: cargo xtask test --system --install
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: ${{ !cancelled() }}
        with:
          name: reports
          path: target/reports

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup toolchain install --no-self-update
      - run: cargo install cargo-deny --locked --debug --version 0.22.3
      - run: cargo deny --locked --all-features check

  programs:
    uses: ./.github/workflows/programs.yaml
