name: All tests

on:
  schedule:
    - cron: "17 2 * * *"
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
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
      - uses: mamba-org/setup-micromamba@v3 # It fetches mdBook and an S3 server.
      # As root, the script installs the programs that some tests need, and those tests can create network namespaces.
      - run: sudo env "PATH=$PATH" .ci/run all

  # Fixed seeds find nothing new. The id of the workflow's run is a new first seed each night, and the same in a second attempt.
  search:
    strategy:
      fail-fast: false # A failure does not hide the other search.
      matrix:
        target:
          - long RUNS=500 LONG=2h
          - long RUN=seals
          - mutants SAMPLE=10
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: "1.26"
      - run: make ${{ matrix.target }} "FROM=$GITHUB_RUN_ID"
