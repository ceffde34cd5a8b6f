# The wheel with the newest releases of its libraries.
# GitHub disables a scheduled workflow in a new fork, and after 60 days without activity. That would stop the checks of
# pushes too, so this one has its own file.
name: newest libraries

on:
  schedule:
    - cron: "23 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test-newest:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      TORCH: cpu
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Install sshd
        run: |
          sudo apt-get update -qq
          sudo apt-get install -y -qq --no-install-recommends openssh-server openssh-client
      - run: make test-newest
