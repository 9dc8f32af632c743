#!/usr/bin/env bash
# make test-machine: installs missing tools, builds two versions of the executable, and tests them on Debian in QEMU.
set -euo pipefail
source "$(dirname "$0")/env.sh"
cd "$root"
[ "$(id -u)" = 0 ] || die "the tests must run as root (network namespaces, disk images): sudo make test-machine"
tools/setup.sh test machine guestbook

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM HUP

tools/build.sh "$work/hypercore"
# The same code with another version number, for the upgrade.
mkdir "$work/source"
git ls-files -co --exclude-standard | tar -c -T - | tar -x -C "$work/source"
sed -i '0,/"version": "[^"]*/s//&-next/' "$work/source/deno.json"
"$work/source/tools/build.sh" "$work/hypercore-next"

# Each machine keeps one CPU busy, so all run at the same time.
runs=()
for suite in ${VM_SUITES:-bookworm trixie}; do
  HYPERCORE_BUILDS=$work VM_SUITE=$suite NO_COLOR=1 deno test -A --no-check tests/machine/main.ts 2>&1 | sed -u "s/^/$suite: /" &
  runs+=($!)
done
status=0
for run in "${runs[@]}"; do wait "$run" || status=1; done
# What `make test` leaves out of the tests with microVMs.
[ -n "${HYPERCORE_STEPS-}" ] || deno task microvms || status=1
exit "$status"
