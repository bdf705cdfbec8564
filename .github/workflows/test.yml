name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
    - uses: actions/checkout@v5
      with:
        fetch-depth: 0  # The compatibility tests run earlier releases.
    - uses: actions/setup-python@v6
      with:
        python-version: ${{ matrix.python }}
    - run: make test test-slow e2e-docs e2e-processes e2e-data PYTHON=python ANVILMQ_TEST_DATABASES=memory,libsql

  macos:
    runs-on: macos-15
    continue-on-error: true  # An untested platform must not block a release.
    timeout-minutes: 45
    steps:
    - uses: actions/checkout@v5
      with:
        fetch-depth: 0
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - name: Run the README, the tutorials and the guides
      run: make e2e-docs PYTHON=python
    - if: ${{ !cancelled() }}
      run: make unit PYTHON=python
