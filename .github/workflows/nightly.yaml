name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        target: [test, test-extended, test-slow-virtual, test-slow-processes, foreign, lowest]
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    env:
      SAMPLE_SEED: ${{ github.run_id }} # Another sample of cases, and new seeds for the random tests.
    steps:
      - uses: actions/checkout@v7
        with: {fetch-depth: 0} # The tests install earlier releases from the history.
      - uses: actions/setup-python@v7
        with: {python-version: "3.15"} # For the client. The next step sets the default.
      - uses: actions/setup-python@v7
        with: {python-version-file: .python-version}
      - uses: actions/setup-node@v7
        with: {node-version: 26}
      - uses: actions/setup-go@v7
        with: {go-version: "1.27", cache: false}
      - uses: actions/setup-java@v6
        with: {distribution: temurin, java-version: 25}
      - uses: stCarolas/setup-maven@v5
        with: {maven-version: 3.10.3}
      - uses: mamba-org/setup-micromamba@v3
      - run: .ci/install-programs build/bin all
      # Without root, the tests of partitions, full disks and containers would be skipped.
      - run: sudo --preserve-env --set-home env "PATH=$PWD/build/bin:$PATH" make ${{ matrix.target }}
