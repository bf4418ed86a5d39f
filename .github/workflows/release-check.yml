name: Release check
on:
  workflow_call:
    inputs:
      skip: {type: string, default: "", description: Further suites to omit}
permissions:
  contents: read
env:
  CARGO_INCREMENTAL: 0
  # The first two need cgroup v1. The others need programs that Debian does not have.
  SKIP: >-
    docker kubernetes forward-auth go:GO_PIKO login:DEX login:KEYCLOAK
    balancers-all:Traefik programs-all:code-server programs-all:gitea programs-all:s3-minio ${{ inputs.skip }}
# A hosted runner has 6 hours and 14 GB.
jobs:
  dist:
    runs-on: ubuntu-24.04
    container: rust:bookworm
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: ./.github/actions/setup
      - run: |
          tools/apt/install musl-tools gcc-mingw-w64-x86-64
          rustup target add x86_64-unknown-linux-musl x86_64-pc-windows-gnu aarch64-unknown-linux-gnu armv7-unknown-linux-gnueabihf
      - run: make dist DISCARD_BUILDS=1
      - uses: actions/upload-artifact@v4
        with: {name: dist-linux, path: dist, retention-days: 7}
      - id: list
        run: |
          suites=$(tests/release-check --list --skip="$SKIP")
          echo "suites=$suites" >>"$GITHUB_OUTPUT"
  suite:
    needs: dist
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.dist.outputs.suites) }}
    timeout-minutes: 150
    runs-on: ubuntu-24.04
    # The tests need Debian, root and namespaces, and a /tmp that can hold an overlay file system.
    container: {image: "rust:bookworm", options: --privileged --init, volumes: [/tmp]}
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@v4
        with: {name: dist-linux, path: dist}
      - run: tools/setup lint test image package && rustup target add wasm32-wasip2
      - run: tests/release-check --skip="$SKIP" --only "$SUITE"
        env:
          SUITE: ${{ matrix.suite }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with: {name: "log-${{ matrix.suite }}", path: .cache/release-check/*/*.log, include-hidden-files: true}
