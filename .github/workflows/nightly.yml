name: Nightly
on:
  schedule:
    - cron: 17 2 * * *
  workflow_dispatch:
permissions:
  contents: read
jobs:
  release-check:
    uses: ./.github/workflows/release-check.yml
    # The profile is regenerated for a release, not for every change.
    with: {skip: profile}
  make:
    strategy:
      fail-fast: false
      matrix:
        target: [fuzz, advisories]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - if: matrix.target == 'fuzz'
        run: rustup toolchain install nightly && cargo install --locked cargo-fuzz
      - run: make ${{ matrix.target }}
