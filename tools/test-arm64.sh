#!/usr/bin/env bash
# Runs the self-test of the executable for arm64 on another CPU, with QEMU's user emulation: tools/test-arm64.sh [EXECUTABLE]
# Only a new user namespace learns to run such programs, which needs Linux 6.7.
set -euo pipefail
source "$(dirname "$0")/env.sh"
executable=$(realpath "${1:-$root/build/release/hypercore-linux-arm64}")
"$root/tools/setup.sh" arm64

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM HUP

# The field e_machine of an ELF header is at offset 18, and 183 for AArch64.
HYPERCORE_CACHE_DIR=$work QEMU_LD_PREFIX=/usr/aarch64-linux-gnu unshare --map-root-user --mount sh -ec '
  mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
  printf %s ":arm64:M:18:\xb7\x00::/usr/bin/qemu-aarch64:" >/proc/sys/fs/binfmt_misc/register
  "$1" version
  "$0" "$1"' "$root/tools/self-test.sh" "$executable"
