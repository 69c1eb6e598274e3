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
  KUBEADM_IMAGE_REPOSITORY: ${{ vars.KUBEADM_IMAGE_REPOSITORY }}
  RELEASE_PUBLIC_KEY: ${{ vars.RELEASE_PUBLIC_KEY }}

jobs:
  prepare:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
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
      - name: Check the image repositories
        run: |
          kubeadm=$(cargo xtask release --print-repositories --image-repository "$IMAGE_REPOSITORY" \
            ${KUBEADM_IMAGE_REPOSITORY:+--kubeadm-image-repository "$KUBEADM_IMAGE_REPOSITORY"} | tail -n 1)
          if [[ "${kubeadm%%/*}" != "${IMAGE_REPOSITORY%%/*}" ]]; then
            echo "$kubeadm and $IMAGE_REPOSITORY must be in the same registry, because there is one set of credentials" >&2
            exit 1
          fi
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
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          # The upgrade tests build earlier releases from history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - if: matrix.part == 'arm64'
        run: rustup target add aarch64-unknown-linux-gnu
      # Fault injection needs root.
      - name: Test
        env:
          PART: ${{ matrix.part }}
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask test --full --install "$PART"
      - name: Make the reports readable
        if: ${{ !cancelled() }}
        run: sudo chown -R "$USER" .
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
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
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: programs-*
          merge-multiple: true
          path: target/programs
      # Compiles xtask, so that no build script runs in the step that has the key.
      - run: cargo xtask tools helm mdbook
      - name: Package and sign
        env:
          RELEASE_SIGNING_KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
        run: |
          key=$(mktemp)
          trap 'rm -f "$key"' EXIT
          echo "${RELEASE_SIGNING_KEY:?set this secret}" > "$key"
          unset RELEASE_SIGNING_KEY
          cargo xtask release --programs-from target/programs --signing-key "$key" --image-repository "$IMAGE_REPOSITORY" \
            ${KUBEADM_IMAGE_REPOSITORY:+--kubeadm-image-repository "$KUBEADM_IMAGE_REPOSITORY"} --install \
            --download-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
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
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          sparse-checkout: .github
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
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
      # A job output cannot carry this name: GitHub drops an output that contains a secret, such as the registry's user name.
      - name: Read the repository of the image for kubeadm
        run: |
          image=$(tar -xOf "quorate-kubeadm-image-${GITHUB_REF_NAME#v}-linux-amd64.tar" manifest.json | jq -er '.[0].RepoTags[0]')
          echo "KUBEADM_REPOSITORY=${image%:*}" >> "$GITHUB_ENV"
      - name: Push the image
        env:
          REGISTRY_USERNAME: ${{ secrets.REGISTRY_USERNAME }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          docker login --username "$REGISTRY_USERNAME" --password-stdin "${IMAGE_REPOSITORY%%/*}" <<<"$REGISTRY_PASSWORD"
          ../.github/scripts/push-image.sh "$IMAGE_REPOSITORY:${GITHUB_REF_NAME#v}" quorate-image
          ../.github/scripts/push-image.sh "$KUBEADM_REPOSITORY:${GITHUB_REF_NAME#v}" quorate-kubeadm-image
      - name: Check that the image can be pulled without credentials
        run: |
          for repository in "$IMAGE_REPOSITORY" "$KUBEADM_REPOSITORY"; do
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

  manual:
    needs: publish
    if: vars.PUBLISH_MANUAL == 'true' && !contains(github.ref_name, '-')
    permissions:
      contents: read
      pages: write
      id-token: write
    uses: ./.github/workflows/manual.yaml
