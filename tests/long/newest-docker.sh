#!/usr/bin/env bash
# Moves projects in and back with the newest Docker and Compose, and the containerd image store.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
export NEWEST_DOCKER=1
programs=$(tools/docker.sh)
"$programs/dockerd" --version
"$programs/docker" --version
exec deno test -A --no-check "$@" tests/long/node/from_docker_test.ts tests/long/clusters/{docker,moving}_*_test.ts
