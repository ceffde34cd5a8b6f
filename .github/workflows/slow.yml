# Every row of the slow tests, of which a push runs only a few.
name: slow tests

on:
  schedule:
    - cron: "41 2 * * 3,6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  slow:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        target: [test-slow, test-docs, test-cluster]
    env:
      TORCH: cpu
      KUIPER_DATA: /tmp/kuiper-data
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
          cache: pip
          cache-dependency-path: constraints.txt
      - name: Install sshd
        run: |
          sudo apt-get update -qq
          sudo apt-get install -y -qq --no-install-recommends openssh-server openssh-client
      - name: Download MNIST
        if: matrix.target == 'test-slow'
        run: |
          make install
          .venv/bin/python manager.py download mnist
      - run: make ${{ matrix.target }}
