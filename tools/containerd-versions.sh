#!/usr/bin/env bash
# Downloads newer containerd releases from later Debian suites into .tools/containerd/<suite>/, for tests that run with
# several versions. HYPERCORE_SUITES names the suites. runtime-versions.sh does the same for runc and crun.
# Prints "<suite> <directory of the binaries>" for each available suite, and a message on stderr for each other one.
set -euo pipefail
cd "$(dirname "$0")/.."
source tools/later_package.sh
out=$PWD/.tools/containerd

for suite in "${@:-${HYPERCORE_SUITES:-trixie}}"; do
  for name in $suite; do
    [ -x "$out/$name/containerd" ] || fetch_later "$name" containerd "$out" || true
    if [ -x "$out/$name/containerd" ] && "$out/$name/containerd" --version >/dev/null 2>&1; then
      echo "$name $out/$name"
    else
      echo "containerd of Debian $name can't be had here" >&2
    fi
  done
done
