name: CI
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true
jobs:
  ci:
    timeout-minutes: 90
    runs-on: ubuntu-24.04
    # The tests need Debian, root and namespaces, and a /tmp that can hold an overlay file system.
    container: {image: "rust:bookworm", options: --privileged --init, volumes: [/tmp]}
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: ./.github/actions/setup
      - run: .ci/run
