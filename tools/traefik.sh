#!/usr/bin/env bash
# Usage: traefik.sh VERSION. Prints the path of conda-forge's build of Traefik, which micromamba installs in .tools/traefik/.
set -euo pipefail
source "$(dirname "$0")/env.sh"
version=${1:?usage: tools/traefik.sh VERSION}
dir=$root/.tools/traefik/$version

if [ ! -x "$dir/bin/traefik" ]; then
  command -v micromamba >/dev/null || die "install micromamba, or put Traefik $version at $dir/bin/traefik"
  micromamba create -yqp "$dir" -c conda-forge --override-channels "traefik=$version" >&2
fi
echo "$dir/bin/traefik"
