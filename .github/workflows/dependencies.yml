# Users get the newest dependencies, whereas the other workflows test the locked ones.
name: Dependencies

on:
  schedule:
  - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  extras:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        include:
        - {python: "3.14", select: oldest or newest}
        - {python: "3.15", select: newest}
    steps:
    - uses: actions/checkout@v5
    - uses: actions/setup-python@v6
      with:
        python-version: ${{ matrix.python }}
    - uses: mamba-org/setup-micromamba@v3
    - run: make extras PYTHON=python ARGS="-k '${{ matrix.select }}'"
