# Publishes a release when a version tag is pushed. See docs/internals/releasing.md.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions:
  contents: read

concurrency: release-${{ github.ref }}

defaults:
  run:
    # Naming the shell enables pipefail.
    shell: bash

env:
  IMAGE_REPOSITORY: ${{ vars.IMAGE_REPOSITORY }}
  RELEASE_PUBLIC_KEY: ${{ vars.RELEASE_PUBLIC_KEY }}

jobs:
  prepare:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check the tag and the configuration
        env:
          RELEASE_SIGNING_KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
          REGISTRY_USERNAME: ${{ secrets.REGISTRY_USERNAME }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          : "${IMAGE_REPOSITORY:?set this repository variable}" "${RELEASE_PUBLIC_KEY:?set this repository variable}"
          : "${RELEASE_SIGNING_KEY:?set this secret}" "${REGISTRY_USERNAME:?set this secret}" "${REGISTRY_PASSWORD:?set this secret}"
          if ! grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml; then
            echo "tag $GITHUB_REF_NAME does not match the version in Cargo.toml" >&2
            exit 1
          fi
          key=$(mktemp)
          trap 'rm -f "$key"' EXIT
          echo "$RELEASE_SIGNING_KEY" > "$key"
          public=$(ssh-keygen -y -P '' -f "$key" | cut -d ' ' -f 1,2)
          if [[ "$RELEASE_PUBLIC_KEY" != "$public"* ]]; then
            echo "RELEASE_PUBLIC_KEY is not the public key of RELEASE_SIGNING_KEY" >&2
            exit 1
          fi
      - run: rustup toolchain install --no-self-update
      - id: list
        name: List the parts of the full test
        run: |
          parts=$(cargo xtask test --full --list | jq --compact-output --null-input --raw-input '[inputs]')
          echo "parts=$parts" >> "$GITHUB_OUTPUT"

  test:
    needs: prepare
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.prepare.outputs.parts) }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build earlier releases from history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      # Fault injection needs root.
      - name: Test
        env:
          PART: ${{ matrix.part }}
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask test --full "$PART"
      - name: Make the reports readable
        if: ${{ !cancelled() }}
        run: sudo chown -R "$USER" .
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: reports-${{ matrix.part }}
          path: target/reports
          if-no-files-found: ignore

  programs:
    needs: prepare
    uses: ./.github/workflows/programs.yaml

  package:
    needs: [test, programs]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@v4
        with:
          pattern: programs-*
          merge-multiple: true
          path: target/programs
      # Compiles xtask, so that no build script runs in the step that has the key.
      - run: cargo xtask tools helm
      - name: Package and sign
        env:
          RELEASE_SIGNING_KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
        run: |
          key=$(mktemp)
          trap 'rm -f "$key"' EXIT
          echo "${RELEASE_SIGNING_KEY:?set this secret}" > "$key"
          unset RELEASE_SIGNING_KEY
          cargo xtask release --programs-from target/programs --signing-key "$key" --image-repository "$IMAGE_REPOSITORY" \
            --download-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  publish:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    defaults:
      run:
        shell: bash
        working-directory: dist
    env:
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/checkout@v4
        with:
          sparse-checkout: .github
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist
      - name: Verify the signature and the checksums
        run: |
          echo "quorate $RELEASE_PUBLIC_KEY" > "$RUNNER_TEMP/allowed_signers"
          ssh-keygen -Y verify -f "$RUNNER_TEMP/allowed_signers" -I quorate -n quorate-release -s SHA256SUMS.sig < SHA256SUMS
          sha256sum --check SHA256SUMS
      - name: Refuse to replace a release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          releases=$(gh release list --limit 1000 --json tagName --jq '.[].tagName')
          if grep -qxF "$GITHUB_REF_NAME" <<<"$releases"; then
            echo "release $GITHUB_REF_NAME exists; publish a new version" >&2
            exit 1
          fi
      - name: Push the image
        env:
          REGISTRY_USERNAME: ${{ secrets.REGISTRY_USERNAME }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          docker login --username "$REGISTRY_USERNAME" --password-stdin "${IMAGE_REPOSITORY%%/*}" <<<"$REGISTRY_PASSWORD"
          ../.github/scripts/push-image.sh "$IMAGE_REPOSITORY:${GITHUB_REF_NAME#v}" quorate-image
          ../.github/scripts/push-image.sh "$IMAGE_REPOSITORY/etcd:${GITHUB_REF_NAME#v}" quorate-kubeadm-image
      - name: Check that the image can be pulled without credentials
        run: |
          for repository in "$IMAGE_REPOSITORY" "$IMAGE_REPOSITORY/etcd"; do
            if ! skopeo inspect --no-creds --raw "docker://$repository:${GITHUB_REF_NAME#v}" > /dev/null; then
              echo "cannot pull $repository without credentials; make the repository public, then run this job again" >&2
              exit 1
            fi
          done
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: >-
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$PRERELEASE" --generate-notes
          --notes "SHA256SUMS is signed with \`$RELEASE_PUBLIC_KEY\`." ./*
