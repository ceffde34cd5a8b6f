# The checks that need only Python and make. `.ci/run` has the others.
name: tests

on:
  push:
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    env:
      # Fail if the CPU build is unavailable, instead of installing several GB of CUDA libraries.
      TORCH: cpu
      INSTALL_OPTIONS: --no-compile
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
          cache: pip
          cache-dependency-path: constraints.txt
      - id: install
        run: make install
      - run: make lint
      - run: make docs
        if: ${{ !cancelled() && steps.install.outcome == 'success' }}
      - run: make test
        if: ${{ !cancelled() && steps.install.outcome == 'success' }}
