name: Set up
description: Adds to the Rust image what tools/setup does not install.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@v5
      with: {go-version: stable, cache: false}
    - uses: actions/setup-node@v4
      with: {node-version: 26}
    - uses: actions/setup-python@v5
      with: {python-version: "3.15"}
    - shell: bash
      run: |
        git config --global --add safe.directory '*'
        apt-get update
        apt-get install -y --no-install-recommends bsdextrautils procps python3-dev python3-pip python3-venv
        rustup toolchain install
