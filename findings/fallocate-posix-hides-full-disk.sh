#!/usr/bin/env bash
# util-linux 2.38.1 (Debian 12): `fallocate --posix` exits with 0 and prints nothing if the disk has no room for the file.
#
# --posix is the option for scripts that must work on every file system. Such a script goes on with a swap file or disk image that has no
# space. Without the option, and with it in util-linux 2.42.2, the same call fails.
#
# Seen:  2.38.1:         exit 1, 0 bytes
#        2.38.1 --posix: exit 0, 0 bytes
#        2.42.2 --posix: exit 1, 0 bytes
#
# Needs root, Debian 12 and micromamba.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get -qq -o APT::Sandbox::User=root download 'util-linux=2.38.1-*'
dpkg -x util-linux_*.deb root
micromamba create -yqp "$work/conda" -c conda-forge --override-channels util-linux=2.42.2 >/dev/null
mkdir disk

# Asks for 10 MiB on a file system of 1 MiB.
allocate() {
  unshare --mount sh -c 'mount -t tmpfs -o size=1m none disk && : >disk/file
    "$@" --length 10M disk/file 2>/dev/null; echo "exit $?, $(stat -c %s disk/file) bytes"' sh "$@"
}
plain=$(allocate root/usr/bin/fallocate)
posix=$(allocate root/usr/bin/fallocate --posix)
later=$(allocate conda/bin/fallocate --posix)
echo "2.38.1:         $plain"
echo "2.38.1 --posix: $posix"
echo "2.42.2 --posix: $later"
[ "$plain; $posix; $later" = "exit 1, 0 bytes; exit 0, 0 bytes; exit 1, 0 bytes" ] || { echo "this has changed" >&2; exit 1; }
