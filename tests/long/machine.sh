#!/usr/bin/env bash
# Tests the installed program on whole machines in QEMU.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
exec tools/test-machine.sh
