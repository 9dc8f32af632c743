#!/usr/bin/env bash
# Unpacks Docker Engine, its client and Compose of Debian trixie into .tools/docker/, for comparisons. Installs and starts nothing. Prints
# the directory of the programs. Fails if they cannot be had.
# With NEWEST_DOCKER=1, the engine, containerd and Buildx are those of Debian sid, and micromamba gets the client and Compose from conda-forge,
# whose Buildx does not tell its version to Compose. Delete .tools/docker/sid to renew them.
set -euo pipefail
source "$(dirname "$0")/env.sh"
source "$root/tools/later_package.sh"
if [ -n "${NEWEST_DOCKER-}" ]; then suite=sid; else suite=trixie; fi
mkdir -p "$root/.tools/docker"
out=$(realpath "$root/.tools/docker")
exec 9<"$out"
flock 9

unpack() { # PACKAGE…
  apt_of "$suite" "$tmp" update >&2
  apt_of "$suite" "$tmp" download "$@" >&2
  for deb in *.deb; do dpkg -x "$deb" root; done
}

if [ ! -d "$out/$suite" ]; then
  tmp=$(mktemp -d -p "$out") # on the same file system, so that the last step is atomic
  trap 'rm -rf "$tmp"' EXIT
  cd "$tmp"
  mkdir bin
  if [ "$suite" = sid ]; then
    command -v micromamba >/dev/null || die "the newest Docker needs micromamba"
    unpack docker.io containerd docker-buildx tini-static
    micromamba create -yqp "$tmp/conda" -c conda-forge --override-channels docker-cli docker-compose >&2
    cp -L root/usr/bin/{containerd,containerd-shim-runc-v2} root/usr/libexec/docker/cli-plugins/docker-buildx conda/bin/{docker,docker-compose} bin/
  else
    unpack docker.io docker-cli docker-compose tini
    cp -L root/usr/bin/{docker,docker-compose} bin/
  fi
  cp -L root/usr/sbin/{dockerd,docker-proxy} root/usr/bin/docker-init bin/
  mv -T bin "$out/$suite"
fi
"$out/$suite/dockerd" --version >/dev/null || die "Docker of Debian $suite does not run here"
echo "$out/$suite"
