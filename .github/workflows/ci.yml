# docs/development/releases.md explains the jobs, and says what has never been run.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Run the gate
        run: .github/in-debian.sh .ci/run

  compile:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Compile for Linux
        run: .github/in-debian.sh sh -c 'make compile && mv build/hypercore build/hypercore-linux-amd64-compiled'
      - name: Run the system tests with the compiled executable
        run: .github/in-debian.sh env HYPERCORE_PROGRAM=/src/build/hypercore-linux-amd64-compiled make test-system
      - uses: actions/upload-artifact@v7
        with:
          name: compiled
          path: build/hypercore-linux-amd64-compiled
          if-no-files-found: error

  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Build the release
        run: .github/in-debian.sh make release
      - name: Build it again in another folder, and compare
        run: .github/in-debian.sh sh -c 'git clone . /tmp/again && make -C /tmp/again release && diff -r build/release /tmp/again/build/release'
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: build/release/

  self-test:
    needs: release
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: build
      - run: chmod +x build/hypercore-linux-arm64 && tools/self-test.sh build/hypercore-linux-arm64

  client:
    needs: release
    strategy:
      matrix:
        runner: [ubuntu-24.04, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: build
      - run: npm install --global ./build/hypercore-client-*.tgz && tools/self-test.sh hypercore

  ubuntu:
    needs: release
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-24.04, file: hypercore-linux-amd64 }
          - { runner: ubuntu-24.04-arm, file: hypercore-linux-arm64 }
          - { runner: ubuntu-26.04, file: hypercore-linux-amd64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - name: Install on the runner itself, which starts a trial container
        run: chmod +x ${{ matrix.file }} && sudo ./${{ matrix.file }} install --yes
      - name: Run a container from a registry
        run: sudo hypercore run --rm docker.io/library/busybox:1.37 uname -m | grep -Fx "$(uname -m)"
      - name: Signal a process of the same container, which AppArmor must allow
        run: sudo hypercore run --rm docker.io/library/busybox:1.37 sh -c 'sleep 60 & kill $!'
      - name: Show the agent's log
        if: failure()
        run: sudo journalctl --no-pager --unit hypercore

  publish:
    # If only `compile` has failed, it has uploaded nothing, and Linux gets the packed executables alone.
    if: ${{ !cancelled() && github.ref_type == 'tag' && needs.test.result == 'success' && needs.self-test.result == 'success' && needs.client.result == 'success' && needs.ubuntu.result == 'success' }}
    needs: [test, compile, self-test, client, ubuntu]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - name: Check that the tag names the version
        run: ls "hypercore_${GITHUB_REF_NAME#v}_amd64.deb"
      - name: Attach the files to the tag
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          [ ! -e hypercore-linux-amd64-compiled ] || sha256sum hypercore-linux-amd64-compiled >>SHA256SUMS
          sha256sum --check SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --notes "See CHANGELOG.md." ./*
