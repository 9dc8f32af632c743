#!/usr/bin/env bash
# qemu-storage-daemon 7.2.22: `quit` drops the part of an earlier QMP response that has not fitted into the pipe, and exits with 0.
#
# The commands run in order, but the monitor does not wait for a slow reader. So a batch that ends with `quit` works on an idle machine,
# and gives truncated JSON on a busy one.
#
# Seen:  to a file: 4 complete lines; to a slow reader: 2 complete lines, exit code 0
#
# Needs Debian 12 and the libraries of qemu-system-common.
set -euo pipefail
work=$(mktemp -d)
trap 'cd /; rm -rf "$work"' EXIT
cd "$work"
apt-get -qq -o APT::Sandbox::User=root download qemu-system-common=1:7.2+dfsg-7+deb12u18+b3
dpkg -x ./*.deb root
batch() {
  printf '{"execute": "%s"}\n' qmp_capabilities query-qmp-schema quit |
    root/usr/bin/qemu-storage-daemon --chardev stdio,id=qmp --monitor chardev=qmp
}

batch >whole
code=0
batch | { sleep 3 && cat >short; } || code=$?
seen="to a file: $(wc -l <whole) complete lines; to a slow reader: $(wc -l <short) complete lines, exit code $code"
echo "$seen"
[ "$seen" = "to a file: 4 complete lines; to a slow reader: 2 complete lines, exit code 0" ] || { echo "this has changed" >&2; exit 1; }
