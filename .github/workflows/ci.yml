name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  make:
    strategy:
      fail-fast: false # A failure does not hide the other targets.
      matrix:
        target: [check, test, test-race, test-slow]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # The tests build earlier releases from the history.
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: "1.26"
      - uses: actions/setup-python@v7
        with:
          python-version: "3.11"
      - uses: mamba-org/setup-micromamba@v3 # It fetches the linters and an S3 server.
      # As root, the script installs the programs that some tests need, and those tests can create network namespaces.
      - run: sudo env "PATH=$PATH" .ci/run ${{ matrix.target }}
