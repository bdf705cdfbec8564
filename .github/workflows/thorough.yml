# Runs each part of `make thorough` on its own machine, so that a long test cannot decay between releases.
name: Thorough

on:
  schedule:
  - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      parts: ${{ steps.parts.outputs.names }}
    steps:
    - uses: actions/checkout@v5
    - id: parts
      run: |
        make setup
        echo "names=$(.venv/bin/python tools/thorough.py --json)" >> "$GITHUB_OUTPUT"

  part:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    steps:
    - uses: actions/checkout@v5
      with:
        fetch-depth: 0  # Several parts run earlier releases.
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-node@v5
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v3
    - name: Install Debian's keyring, which mmdebstrap needs on Ubuntu
      run: sudo apt-get update && sudo apt-get install --yes debian-archive-keyring
    - name: Run the part as root, which the network namespaces and private engines need
      env:
        PART: ${{ matrix.part }}
      run: sudo --preserve-env env "PATH=$PATH" make thorough PART="$PART" PYTHON=python
