#!/usr/bin/env bash
# with-arm64.sh COMMAND…: runs a command that can start programs for arm64, also in a chroot, with QEMU's user emulation.
# Only a new user namespace learns to run such programs, which needs Linux 6.7. Needs root, to keep all users in that namespace.
set -euo pipefail
source "$(dirname "$0")/env.sh"
[ $# -gt 0 ] || die "usage: tools/with-arm64.sh COMMAND…"

# Holds the namespace until this script ends.
coproc unshare --user sh -c 'echo; exec cat'
holder=$!
read -r <&"${COPROC[0]}"
echo '0 0 65536' | tee "/proc/$holder/uid_map" >"/proc/$holder/gid_map"

# The field e_machine of an ELF header is at offset 18, and 183 for AArch64. QEMU's default CPU has pointer authentication, which is slow.
QEMU_CPU=cortex-a72 nsenter --target "$holder" --user unshare --mount sh -ec '
  mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
  printf %s ":arm64:M:18:\xb7\x00::/usr/bin/qemu-aarch64-static:F" >/proc/sys/fs/binfmt_misc/register
  exec "$@"' sh "$@"
