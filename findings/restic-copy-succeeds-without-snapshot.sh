#!/usr/bin/env bash
# restic 0.18.1: `restic copy ID` exits with 0 and copies nothing if the source no longer has that snapshot.
#
# A script that copies a snapshot to a second repository while `forget` removes it from the first one sees a success. `restic restore`
# fails for the same id. Only a listing of the destination shows whether the copy exists.
#
# Seen:  copy: exit 0, snapshots in the destination: []
#        restore: exit 1
#
# Needs micromamba.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create -yqp "$work/conda" -c conda-forge --override-channels restic=0.18.1 >/dev/null
export RESTIC_PASSWORD=password RESTIC_FROM_PASSWORD=password
restic() { conda/bin/restic --quiet --no-cache "$@"; }
restic -r source init >/dev/null
restic -r destination init >/dev/null
echo text | restic -r source backup --stdin
id=$(ls source/snapshots)
restic -r source forget "$id"
copied=0 restored=0
restic -r destination copy --from-repo source "$id" 2>/dev/null || copied=$?
restic -r source restore --target files "$id" 2>/dev/null || restored=$?
snapshots=$(restic -r destination snapshots --json)
echo "copy: exit $copied, snapshots in the destination: $snapshots"
echo "restore: exit $restored"
[ "$copied $snapshots $restored" = "0 [] 1" ] || { echo "this has changed" >&2; exit 1; }
