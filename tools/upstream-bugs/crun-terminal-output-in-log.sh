#!/usr/bin/env bash
# crun 1.27: if a container with a terminal ends before `crun run` has begun to copy its output, that output goes to crun's own log.
#
# The exit code is 0, and with `--log FILE` the terminal stays empty. A slow write of the pid file makes that order certain; here the file is
# a FIFO. Versions 1.8.1, 1.21 and 1.28 of Debian do the same.
#
# Seen:  terminal: "", log: "hello"
#
# Needs root, Debian 12 and micromamba.
set -euo pipefail
if [ "${1-}" != inside ]; then
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  micromamba create -yqp "$work/conda" -c conda-forge --override-channels crun=1.27 >/dev/null
  (cd "$work" && apt-get -qq -o APT::Sandbox::User=root download busybox-static=1:1.35.0-4+deb12u1+b1 && dpkg -x busybox-static_*.deb rootfs)
  unshare --mount --pid --fork --mount-proc --kill-child bash "$0" inside "$work"
  exit
fi

cd "$2"
export PATH=$PWD/conda/bin:$PATH
# crun refuses a mix of both versions of cgroups.
umount /sys/fs/cgroup/unified 2>/dev/null || true
crun spec
sed -i 's|"sh"|"/bin/busybox", "echo", "hello"|' config.json
mkfifo pid
(sleep 3 && cat pid >/dev/null) &
terminal=$(sleep 5 | script -qec "crun --root $PWD/state --log log run --pid-file pid finding-terminal" /dev/null)
seen="terminal: \"$terminal\", log: \"$(tr -d '\r' <log)\""
echo "$seen"
[ "$seen" = 'terminal: "", log: "hello"' ] || { echo "this has changed" >&2; exit 1; }
