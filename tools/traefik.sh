#!/usr/bin/env bash
# Prints the path of Traefik, for comparisons: that in TRAEFIK, or else conda-forge's build, which micromamba puts into .tools/traefik/.
set -euo pipefail
source "$(dirname "$0")/env.sh"
readonly VERSION=3.7.1
dir=$root/.tools/traefik/$VERSION

if [ -z "${TRAEFIK:-}" ] && [ ! -x "$dir/bin/traefik" ]; then
  command -v micromamba >/dev/null || die "install micromamba, or set TRAEFIK to the path of Traefik $VERSION"
  micromamba create -yqp "$dir" -c conda-forge --override-channels "traefik=$VERSION" >&2
fi
echo "${TRAEFIK:-$dir/bin/traefik}"
