name: Set up the runner
description: Installs the Rust and Go toolchains on an Ubuntu runner, and frees disk space for the build and for kind.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@v5
      with:
        go-version: stable
        cache: false
    - shell: bash
      run: |
        rustup toolchain install stable --no-self-update --profile minimal --component clippy,rustfmt
        sudo rm -rf /usr/local/lib/android /usr/share/dotnet
