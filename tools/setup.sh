#!/usr/bin/env bash
# Installs missing Debian packages without starting their services, and missing Deno and proto tools into .tools.
# Usage: tools/setup.sh build|demo|test|machine|bench|guestbook|queue|site …   The last three are examples. Prints nothing if nothing is missing.
set -euo pipefail
source "$(dirname "$0")/env.sh"

readonly NPM_TIMEOUT_SECONDS=600
readonly DOWNLOAD_TIMEOUT_SECONDS=300
readonly APT_LOCK_TIMEOUT_SECONDS=300

run_packages="containerd runc containernetworking-plugins iptables nftables conntrack iproute2 busybox-static rsync umoci restic ca-certificates curl"
test_packages="$run_packages crun runsc apparmor btrfs-progs e2fsprogs docker-registry apache2-utils skopeo jq strace openssl serf procps util-linux postgresql-15 catatonit ruby-grpc redis-server python3-psycopg2 python3-redis python3-sqlalchemy chromium pebble tcpdump patchelf openssh-client openssh-server"
machine_packages="qemu-system-x86 mmdebstrap debian-archive-keyring apt-utils e2fsprogs openssh-client iproute2 curl busybox-static docker-registry nginx-light"
bench_packages="$run_packages nginx-light haproxy caddy wrk postgresql-15"

guestbook_packages="busybox-static postgresql-15 python3-minimal python3-psycopg2"
queue_packages="busybox-static redis-server python3-minimal python3-redis"
site_packages="busybox-static nginx-light"

packages="" need_deno=no need_proto=no
[ $# -gt 0 ] || die "usage: tools/setup.sh build|demo|test|machine|bench|guestbook|queue|site …"
for group in "$@"; do
  case $group in
    build) need_deno=yes ;;
    demo) packages+=" $run_packages" need_deno=yes ;;
    test) packages+=" $test_packages" need_deno=yes need_proto=yes ;;
    machine) packages+=" $machine_packages" need_deno=yes ;;
    bench) packages+=" $bench_packages" need_deno=yes ;;
    guestbook) packages+=" $guestbook_packages" ;;
    queue) packages+=" $queue_packages" ;;
    site) packages+=" $site_packages" ;;
    *) die "unknown group '$group'" ;;
  esac
done

work=$(mktemp -d)
policy=/usr/sbin/policy-rc.d
policy_backup="" policy_ours=no
cleanup() {
  if [ "$policy_ours" = yes ]; then
    rm -f "$policy"
    if [ -n "$policy_backup" ]; then mv -f "$policy_backup" "$policy"; fi
  fi
  rm -rf "$work"
}
trap cleanup EXIT
trap 'exit 130' INT TERM HUP

# quietly WHAT COMMAND…: runs a command, and shows its output only if it fails.
quietly() {
  local what=$1
  shift
  "$@" >"$work/log" 2>&1 || {
    tail -n 20 "$work/log" >&2
    die "cannot $what"
  }
}

is_installed() { [ "$(dpkg-query -W -f '${Status}' "$1" 2>/dev/null)" = "install ok installed" ]; }

install_packages() {
  local missing=() package
  for package in $packages; do
    case " ${missing[*]-} " in *" $package "*) continue ;; esac
    is_installed "$package" || missing+=("$package")
  done
  [ ${#missing[@]} -gt 0 ] || return 0
  [ "$(id -u)" = 0 ] || die "must run as root to install: ${missing[*]}"
  echo "installing ${missing[*]}"
  # Prevents packages from starting their services, because the agent and the tests start their own.
  if [ "$policy_ours" = no ]; then
    if [ -e "$policy" ]; then
      policy_backup=$(mktemp "$policy.XXXXXX")
      mv -f "$policy" "$policy_backup"
    fi
    policy_ours=yes
    printf '#!/bin/sh\nexit 101\n' >"$policy"
    chmod 755 "$policy"
  fi
  export DEBIAN_FRONTEND=noninteractive
  local apt=(apt-get -qq -o "DPkg::Lock::Timeout=$APT_LOCK_TIMEOUT_SECONDS" -o Acquire::Retries=3)
  quietly "read Debian's package lists (no network?)" "${apt[@]}" update
  quietly "install ${missing[*]}" "${apt[@]}" install -y --no-install-recommends "${missing[@]}"
}

install_from_npm() {
  local wanted=() name version
  [ "$1" = deno ] || [ "$1" = proto ]
  if [ "$1" = deno ]; then wanted=("deno@$deno_version"); fi
  if [ "$1" = proto ]; then wanted=("@bufbuild/buf@$buf_version" "@bufbuild/protoc-gen-es@$protoc_gen_es_version"); fi
  command -v npm >/dev/null || packages=npm install_packages
  echo "installing ${wanted[*]}"
  mkdir -p "$root/.tools"
  [ -f "$root/.tools/package.json" ] || echo '{ "private": true }' >"$root/.tools/package.json"
  quietly "install ${wanted[*]} from npm (no network?)" timeout "$NPM_TIMEOUT_SECONDS" npm install \
    --prefix "$root/.tools" --no-audit --no-fund --no-update-notifier --save-exact "${wanted[@]}"
}

deno_is_current() { [ "$("$1" --version 2>/dev/null | sed -n '1s/^deno \([^ ]*\).*/\1/p')" = "$deno_version" ]; }

npm_version_of() { sed -n 's/^ *"version": "\([^"]*\)".*/\1/p' "$root/.tools/node_modules/$1/package.json" 2>/dev/null | head -n 1; }

# Links .tools/bin/deno to the executable itself, because npm's wrapper starts node at every call.
link_local_deno() {
  local binary
  for binary in "$root"/.tools/node_modules/@deno/*/deno "$root/.tools/node_modules/deno/deno"; do
    [ -x "$binary" ] && deno_is_current "$binary" || continue
    mkdir -p "$root/.tools/bin"
    ln -sfn "$binary" "$root/.tools/bin/deno"
    return 0
  done
  return 1
}

# Downloads Deno's own release, because installing Debian's npm takes minutes. Fails where only package registries are reachable.
install_deno_release() {
  local url=${DENO_RELEASES:-https://github.com/denoland/deno/releases/download}
  command -v unzip >/dev/null && command -v curl >/dev/null || return 1
  echo "installing deno $deno_version"
  curl -fsSL --retry 2 --connect-timeout 10 --max-time "$DOWNLOAD_TIMEOUT_SECONDS" -o "$work/deno.zip" \
    "$url/v$deno_version/deno-$(uname -m)-unknown-linux-gnu.zip" 2>"$work/log" || return 1
  mkdir -p "$root/.tools/bin"
  unzip -oq "$work/deno.zip" -d "$root/.tools/bin" 2>"$work/log"
}

setup_deno() {
  local found
  if found=$(command -v deno) && [ "$found" != "$root/.tools/node_modules/.bin/deno" ] && deno_is_current "$found"; then
    return 0
  fi
  deno_is_current "$root/.tools/bin/deno" || link_local_deno && return 0
  if command -v npm >/dev/null || ! install_deno_release; then
    install_from_npm deno
    link_local_deno || true
  fi
  deno_is_current "$root/.tools/bin/deno" || die "Deno is installed, but does not run here (glibc 2.31 or newer is needed)"
}

setup_proto() {
  [ "$(npm_version_of @bufbuild/buf)" = "$buf_version" ] &&
    [ "$(npm_version_of @bufbuild/protoc-gen-es)" = "$protoc_gen_es_version" ] && return 0
  install_from_npm proto
}

if [ -n "$packages" ]; then
  command -v apt-get >/dev/null && command -v dpkg-query >/dev/null || die "needs Debian (apt-get is missing)"
  install_packages
fi
if [ "$need_deno" = yes ]; then setup_deno; fi
if [ "$need_proto" = yes ]; then setup_proto; fi
