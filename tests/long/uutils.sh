#!/usr/bin/env bash
# Tests mirrors, backups, moving in and the entry command with the Rust coreutils.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
paths=(
  runtime/trees/
  runtime/container/files/
  runtime/mirror/
  runtime/managed_directories/
  runtime/volumes/
  agent/network/ingress/
  agent/storage/backups/
  agent/operations/backup_files/
  tests/model/
  tests/e2e/site/
  tests/e2e/storage/
  tests/long/mirrors/
  tests/long/recovery/busy_backups_test.ts
  tests/long/recovery/mirror_restores_test.ts
  tests/long/recovery/offsite_test.ts
  tests/long/node/from_docker_test.ts
  tests/long/node/volume_files_test.ts
  tests/long/clusters/migration_from_docker_test.ts
  tests/long/api/commands_and_files_test.ts
  tests/long/runtimes/userns_test.ts
  tests/long/runtimes/image_repair_test.ts
)
exec tools/with-uutils.sh deno test -A --no-check "${paths[@]}"
