name: Check

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with: {fetch-depth: 0} # The tests install earlier releases from the history.
      - uses: actions/setup-python@v7
        with: {python-version-file: .python-version}
      - uses: actions/setup-node@v7
        with: {node-version: 26}
      - uses: mamba-org/setup-micromamba@v3
      # Without root, the tests of partitions, full disks and containers would be skipped.
      - run: sudo --preserve-env --set-home env "PATH=$PATH" .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with: {fetch-depth: 0}
      - uses: actions/setup-python@v7
        with: {python-version-file: .python-version}
      # Without CI, a test is skipped if it needs a program that only .ci/run installs.
      - run: env -u CI make static test
