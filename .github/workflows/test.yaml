# Runs the default tests for each push and pull request, and every tier each night. A release calls
# this workflow too. See docs/development/testing.md.
name: Test

on:
  push:
    branches: ["**"]
  pull_request:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  tiers:
    runs-on: ubuntu-24.04
    outputs:
      tiers: ${{ steps.select.outputs.tiers }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - id: select
        name: Select the tiers
        run: |
          tiers=(default)
          if [[ $GITHUB_REF_TYPE = tag || $GITHUB_EVENT_NAME =~ schedule|workflow_dispatch ]]; then
            tiers+=(system proofs upgrade services release kubernetes)
          fi
          if [[ $GITHUB_EVENT_NAME =~ schedule|workflow_dispatch ]]; then
            for part in $(tests/kubernetes/run --parts); do tiers+=("kubernetes $part"); done
          fi
          echo "tiers=$(jq -cn '$ARGS.positional' --args "${tiers[@]}")" >>"$GITHUB_OUTPUT"

  test:
    name: ${{ matrix.tier }}
    needs: tiers
    runs-on: ubuntu-24.04
    # The tests install Debian's packages. They create loop devices, mounts and namespaces, and
    # need temporary files on a real file system.
    container:
      image: rust:1-bookworm
      options: --privileged --init --volume /dev:/dev --volume /var/tmp:/tmp
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        tier: ${{ fromJSON(needs.tiers.outputs.tiers) }}
    steps:
      - uses: actions/checkout@v5
        with:
          # The tier `upgrade` builds earlier releases.
          fetch-depth: 0
          persist-credentials: false

      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none

      - name: Run the tests
        shell: bash
        env:
          TIER: ${{ matrix.tier }}
        run: |
          git config --global --add safe.directory '*'
          rustup toolchain install
          read -ra tier <<<"$TIER"
          tests/run "${tier[@]}"
