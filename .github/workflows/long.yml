# Runs each task of `make test-long` once a week, on a runner of its own.
name: Long tests

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        name: [
          clusters,
          conversion,
          cycles,
          docker,
          entry,
          faults,
          forty-nodes,
          fuzz,
          habits,
          layouts,
          machine,
          microvms,
          mirrors,
          newest-deno,
          power-cuts,
          quorums,
          rabbitmq,
          recovery,
          renewal,
          seeds,
          sid,
          "sim:explore",
          "sim:long",
          "sim:store",
          site,
          soak,
          stalls,
          trees,
          tutorial,
          tutorials,
          updates,
          upgrades,
          wordpress,
        ]
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # for the earlier build of `upgrades`
          persist-credentials: false
      - run: .github/in-debian.sh make test-long NAME=${{ matrix.name }}
