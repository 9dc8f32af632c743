#!/usr/bin/env bash
# Tests the released file on an emulated machine with an Arm CPU.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
HYPERCORE_STEPS=arm64 exec tools/test-machine.sh
