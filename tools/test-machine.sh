#!/usr/bin/env bash
# make test-machine: installs missing tools, builds a release and a later version, and tests them on Debian in QEMU.
set -euo pipefail
source "$(dirname "$0")/env.sh"
cd "$root"
[ "$(id -u)" = 0 ] || die "the tests must run as root (network namespaces, disk images): sudo make test-machine"
tools/setup.sh test machine guestbook

work=$(mktemp -d)
# Each machine saves its journal and console here before it is destroyed. They are kept if a test has failed.
VM_LOGS=$(mktemp -d -t hypercore-machine-logs-XXXXXX)
export VM_LOGS
clean_up() {
  if [ $? = 0 ] || [ -z "$(ls -A "$VM_LOGS")" ]; then rm -rf "$VM_LOGS"; else echo "The logs of the machines are in $VM_LOGS."; fi
  rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 130' INT TERM HUP

# Runs a test file for each release of Debian. Each machine keeps one CPU busy, so all run at the same time.
on_each_suite() {
  local suite run runs=()
  for suite in ${VM_SUITES:-bookworm trixie}; do
    VM_SUITE=$suite deno test -A --no-check "$1" 2>&1 | sed -u "s/^/$suite: /" &
    runs+=($!)
  done
  for run in "${runs[@]}"; do wait "$run" || status=1; done
}

export HYPERCORE_ARCHS=amd64 HYPERCORE_BUILDS=$work NO_COLOR=1
if [ "${HYPERCORE_STEPS-}" = arm64 ]; then
  tools/setup.sh arm64
  HYPERCORE_ARCHS=arm64 tools/release.sh "$work/release"
  deno test -A --no-check tests/machine/arm64.ts
  exit
fi
tools/release.sh "$work/release"
status=0
if [ "${HYPERCORE_STEPS:-release}" = release ]; then
  deno test -A --no-check tests/machine/release.ts || status=1
  [ -z "${HYPERCORE_STEPS-}" ] || exit "$status"
fi
if [ "${HYPERCORE_STEPS:-folders}" = folders ]; then
  on_each_suite tests/machine/directories.ts
  [ -z "${HYPERCORE_STEPS-}" ] || exit "$status"
fi
if [ "${HYPERCORE_STEPS:-memory}" = memory ]; then
  deno test -A --no-check tests/machine/memory.ts || status=1
  [ -z "${HYPERCORE_STEPS-}" ] || exit "$status"
fi

# The same code with another version number, for the upgrade.
mkdir "$work/source"
git ls-files -co --exclude-standard | tar -c -T - | tar -x -C "$work/source"
sed -i '0,/"version": "[^"]*/s//&-next/' "$work/source/deno.json"
"$work/source/tools/build.sh" "$work/hypercore-next"
(cd "$work" && cp release/hypercore-linux-amd64 hypercore && sha256sum hypercore hypercore-next >SHA256SUMS)

on_each_suite tests/machine/main.ts
exit "$status"
