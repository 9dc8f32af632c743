# Runs each test of `make test-long` once a week, on a runner of its own.
name: Long tests

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      names: ${{ steps.tests.outputs.names }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: tests
        shell: bash
        run: make -s test-long | jq -nrR '"names=\([inputs])"' >>"$GITHUB_OUTPUT"

  long:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        name: ${{ fromJSON(needs.list.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # for the earlier build of `upgrades`
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: NODE_DIR=$(node -p 'path.resolve(process.execPath, "../..")') .github/in-debian.sh make test-long NAME=${{ matrix.name }}
