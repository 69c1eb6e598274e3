name: Set up the runner
description: Installs Go and the Rust toolchain of rust-toolchain.toml on an Ubuntu runner, and frees disk space for the build and for kind.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with:
        go-version: stable
        cache: false
    - shell: bash
      run: |
        rustup toolchain install --no-self-update
        sudo rm -rf /usr/local/lib/android /usr/share/dotnet
