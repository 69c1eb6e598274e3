# Builds the released programs on each platform, and uploads them as the artifacts programs-PLATFORM.
name: programs

on: workflow_call

permissions:
  contents: read

jobs:
  build:
    name: ${{ matrix.platform }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    strategy:
      fail-fast: false
      matrix:
        include:
          - { platform: linux-amd64, runner: ubuntu-24.04 }
          - { platform: linux-arm64, runner: ubuntu-24.04-arm }
          - { platform: darwin-amd64, runner: macos-15-intel }
          - { platform: darwin-arm64, runner: macos-15 }
    env:
      PLATFORM: ${{ matrix.platform }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # Installs the compiler that rust-toolchain.toml names.
      - run: rustup toolchain install --no-self-update
      # Releases are built without a cache.
      - if: github.ref_type != 'tag'
        uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: |
            ~/.cargo/registry
            target
          key: programs-${{ matrix.platform }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'rust-toolchain.toml') }}
      - name: Build for Linux
        if: runner.os == 'Linux'
        env:
          # Supports kernels with pages of up to 64 KiB.
          AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE: 16
        run: cargo xtask release --programs-to "$RUNNER_TEMP/programs"
      - name: Build for macOS
        if: runner.os == 'macOS'
        env:
          # Otherwise the C code would target the runner's version.
          MACOSX_DEPLOYMENT_TARGET: "11.0"
        run: |
          cargo build --release --locked -p quorate-ctl -p quorate-kubectl
          mkdir -p "$RUNNER_TEMP/programs/$PLATFORM"
          for program in quoratectl kubectl-quorate; do
            cp "target/release/$program" "$RUNNER_TEMP/programs/$PLATFORM/"
            "$RUNNER_TEMP/programs/$PLATFORM/$program" --help > /dev/null
          done
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: programs-${{ matrix.platform }}
          path: ${{ runner.temp }}/programs
          if-no-files-found: error
          retention-days: 7
