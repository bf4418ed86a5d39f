name: Release
on:
  push:
    tags: ["v*"]
  # A rehearsal, which publishes nothing.
  workflow_dispatch:
permissions:
  contents: read
defaults:
  run:
    shell: bash
jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - name: Check that the tag names this version
        if: github.ref_type == 'tag'
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
  linux:
    needs: version
    uses: ./.github/workflows/release-check.yml
  desktop:
    strategy:
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: actions/setup-python@v5
        with: {python-version: "3.15"}
      - run: make desktop-agent
      - uses: actions/upload-artifact@v4
        with: {name: "dist-${{ matrix.os }}", path: dist}
  draft:
    needs: [linux, desktop]
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    permissions: {contents: write, id-token: write, attestations: write}
    steps:
      - uses: actions/download-artifact@v4
        with: {pattern: dist-*, merge-multiple: true}
      - run: sha256sum --check SHA256SUMS && sha256sum piko* >SHA256SUMS
      - uses: actions/attest-build-provenance@v2
        with: {subject-checksums: SHA256SUMS}
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --notes "See CHANGELOG.md." ./*
        env:
          GH_TOKEN: ${{ github.token }}
