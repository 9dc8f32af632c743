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
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Run the gate
        run: .github/in-debian.sh .ci/run

  compile:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Compile for Linux and macOS
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          tools/setup.sh build
          version=$(sed -n 's/^deno_version=//p' tools/env.sh)
          mkdir build
          compile() {
            gh release download "v$version" --repo denoland/deno --pattern "denort-$2.zip" --dir "$RUNNER_TEMP"
            unzip -d "$RUNNER_TEMP/$1" "$RUNNER_TEMP/denort-$2.zip"
            DENORT_BIN=$RUNNER_TEMP/$1/denort HYPERCORE_BUILD=compile HYPERCORE_PLATFORM=$1 tools/build.sh "build/hypercore-$1"
          }
          compile linux-amd64 x86_64-unknown-linux-gnu
          compile darwin-arm64 aarch64-apple-darwin
      - name: Run end-to-end tests with the compiled executable
        run: |
          .github/in-debian.sh sh -c 'tools/setup.sh test && HYPERCORE_PROGRAM=/src/build/hypercore-linux-amd64 \
            tools/e2e.sh tests/e2e/cluster_workloads_e2e_test.ts tests/e2e/application_cluster_e2e_test.ts'
      - uses: actions/upload-artifact@v4
        with:
          name: darwin
          path: build/hypercore-darwin-arm64

  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Build the release
        run: .github/in-debian.sh make release
      - name: Build it again in another folder, and compare
        run: .github/in-debian.sh sh -c 'git clone . /tmp/again && make -C /tmp/again release && diff -r build/release /tmp/again/build/release'
      - uses: actions/upload-artifact@v4
        with:
          name: linux
          path: build/release/

  self-test:
    needs: [compile, release]
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04-arm, file: hypercore-linux-arm64 }
          - { runner: macos-15, file: hypercore-darwin-arm64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: build
          merge-multiple: true
      - run: chmod +x build/${{ matrix.file }} && tools/self-test.sh build/${{ matrix.file }}

  publish:
    if: github.ref_type == 'tag'
    needs: [test, self-test]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - name: Check that the tag names the version
        run: ls "hypercore_${GITHUB_REF_NAME#v}_amd64.deb"
      - name: Attach the files to the tag
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum hypercore-darwin-arm64 >>SHA256SUMS
          sha256sum --check SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --notes "See CHANGELOG.md." ./*
