name: Release check
on: workflow_call
permissions:
  contents: read
jobs:
  check:
    runs-on: ubuntu-24.04
    # The tests need Debian, root and namespaces, and a /tmp that can hold an overlay file system.
    container: {image: "rust:bookworm", options: --privileged --init, volumes: [/tmp]}
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: ./.github/actions/setup
      - run: |
          apt-get install -y --no-install-recommends musl-tools gcc-mingw-w64-x86-64
          rustup target add wasm32-wasip2 x86_64-unknown-linux-musl x86_64-pc-windows-gnu
      - run: make dist
      - run: make release-check
        env:
          # The first two need cgroup v1. The others need programs that Debian does not have.
          SKIP: >-
            docker kubernetes forward-auth go:GO_PIKO login:DEX login:KEYCLOAK
            programs-all:code-server programs-all:gitea programs-all:s3-minio
      - uses: actions/upload-artifact@v4
        with: {name: dist-linux, path: dist, retention-days: 7}
      - if: failure()
        uses: actions/upload-artifact@v4
        with: {name: logs, path: .cache/release-check/*/*.log, include-hidden-files: true}
