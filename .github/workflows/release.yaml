# Publishes a release for each tag such as v1.2.3. See docs/releasing.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: write # creates the GitHub release
  packages: write # pushes to the container registry

concurrency: release-${{ github.ref }}

defaults:
  run:
    shell: bash # The default in a container is sh.

jobs:
  test:
    uses: ./.github/workflows/test.yaml
    permissions:
      contents: read

  release:
    needs: test
    runs-on: ubuntu-24.04
    # The images take their programs from the distribution that builds them.
    container: rust:1-bookworm
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - uses: azure/setup-helm@v5
        with:
          version: v4.2.0

      - name: Install the tools
        run: |
          apt-get update -q
          apt-get install -qy --no-install-recommends gh jq rpm skopeo gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
          rustup toolchain install
          rustup target add aarch64-unknown-linux-gnu
          cargo install --locked --no-default-features --version 3.8.0 cargo-deb
          echo "REGISTRY=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >>"$GITHUB_ENV"

      # The build scripts of dependencies run before any credential is stored.
      - name: Build
        run: dist/release --only build --tag "$GITHUB_REF_NAME" "$REGISTRY"

      - name: Push
        env:
          TOKEN: ${{ github.token }}
        run: |
          skopeo login --username "$GITHUB_ACTOR" --password-stdin "${REGISTRY%%/*}" <<<"$TOKEN"
          helm registry login --username "$GITHUB_ACTOR" --password-stdin "${REGISTRY%%/*}" <<<"$TOKEN"
          dist/release --only push "$REGISTRY"

      - name: Create the GitHub release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          install="helm install holdfast oci://$REGISTRY/charts/holdfast --version ${GITHUB_REF_NAME#v}"
          gh release create "$GITHUB_REF_NAME" target/publish/files/* --title "Holdfast ${GITHUB_REF_NAME#v}" \
            --notes "Install it with \`$install -n holdfast-system --create-namespace\`. CHANGELOG.md lists the changes."
