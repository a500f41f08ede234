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
      - uses: actions/checkout@v5
        with: {fetch-depth: 0} # The tests install earlier releases from the history.
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/install-programs build/bin all
      # Without root, the tests of partitions, full disks and containers would be skipped.
      - run: sudo --preserve-env --set-home env "PATH=$PWD/build/bin:$PATH" make ${{ matrix.target }}
