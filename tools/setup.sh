#!/usr/bin/env bash
# Installs missing Debian packages without starting their services or removing others, and missing Deno and proto tools into .tools.
# Usage: tools/setup.sh build|demo|story|test|machine|bench|aging|entry|quorums|rabbitmq|updates|arm64|guestbook|queue|site …   The last three are examples. Prints nothing if nothing is missing.
set -euo pipefail
source "$(dirname "$0")/env.sh"

readonly NPM_TIMEOUT_SECONDS=600
readonly DOWNLOAD_TIMEOUT_SECONDS=300
readonly APT_LOCK_TIMEOUT_SECONDS=300
apt=(apt-get -qq -o "DPkg::Lock::Timeout=$APT_LOCK_TIMEOUT_SECONDS" -o Acquire::Retries=3)

run_packages="containerd runc containernetworking-plugins iptables nftables conntrack wireguard-tools wireguard-go iproute2 busybox-static rsync e2fsprogs qemu-system-common qemu-utils umoci restic ca-certificates curl"
vm_packages="qemu-system-x86 age crun dropbear-bin openssh-client kmod lz4 xz-utils zstd"
# In these releases, virtiofsd is a part of QEMU's package.
case $(os_release VERSION_CODENAME) in bookworm | jammy) ;; *) vm_packages+=" virtiofsd" ;; esac
if [ "$(os_release ID)" = ubuntu ]; then browser=chromium-browser; else browser=chromium; fi
test_packages="$run_packages crun runsc apparmor btrfs-progs docker-registry apache2-utils skopeo jq strace openssl serf procps util-linux postgresql catatonit ruby-grpc redis-server python3-psycopg2 python3-redis python3-sqlalchemy python3-pycares gcc musl-tools libc6-dev nginx-light $browser debian-archive-keyring pebble dnsmasq-base tinyproxy-bin tcpdump patchelf rsyslog openssh-client openssh-server git sqlite3 zsh fish shellcheck $vm_packages"
machine_packages="qemu-system-x86 mmdebstrap debian-archive-keyring apt-utils e2fsprogs openssh-client iproute2 curl busybox-static docker-registry nginx-light"
bench_packages="$run_packages nginx-light haproxy keepalived caddy wrk redis-server postgresql patchelf $vm_packages"
aging_packages="$run_packages libfaketime pebble"
entry_packages="$run_packages bind9 bind9-dnsutils openssl socat"
quorums_packages="$run_packages redis-server etcd-server etcd-client"
rabbitmq_packages="$run_packages rabbitmq-server python3-minimal python3-pika"
updates_packages="$run_packages sudo"
arm64_packages="qemu-system-arm qemu-user-static"

guestbook_packages="busybox-static postgresql python3-minimal python3-psycopg2"
queue_packages="busybox-static redis-server python3-minimal python3-redis python3-async-timeout python3-deprecated python3-packaging python3-wrapt"
site_packages="busybox-static nginx-light"

packages="" need_deno=no need_proto=no
[ $# -gt 0 ] || die "usage: tools/setup.sh build|demo|story|test|machine|bench|aging|entry|quorums|rabbitmq|arm64|guestbook|queue|site …"
for group in "$@"; do
  case $group in
    build) need_deno=yes ;;
    demo) packages+=" $run_packages" need_deno=yes ;;
    story) packages+=" $run_packages postgresql procps" need_deno=yes ;;
    test) packages+=" $test_packages" need_deno=yes need_proto=yes ;;
    machine) packages+=" $machine_packages" need_deno=yes ;;
    bench) packages+=" $bench_packages" need_deno=yes ;;
    aging) packages+=" $aging_packages" need_deno=yes ;;
    entry) packages+=" $entry_packages" need_deno=yes ;;
    quorums) packages+=" $quorums_packages" need_deno=yes ;;
    rabbitmq) packages+=" $rabbitmq_packages" need_deno=yes ;;
    updates) packages+=" $updates_packages" need_deno=yes ;;
    arm64) packages+=" $arm64_packages" ;;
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

# has_package NAME: whether a package is installed, or an equivalent that apt would remove for it, such as Docker's containerd.io.
has_package() {
  case $1 in
    containerd | runc) has_package containerd.io && return ;;
    busybox-static) has_package busybox && return ;; # see unpack_busybox
  esac
  [ "$(dpkg-query -W -f '${db:Status-Status}' "$1" 2>/dev/null)" = installed ]
}

install_packages() {
  local missing=() package
  for package in $packages; do
    case " ${missing[*]-} " in *" $package "*) continue ;; esac
    has_package "$package" || missing+=("$package")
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
  quietly "read Debian's package lists (no network?)" "${apt[@]}" update
  local install=("${apt[@]}" install -y --no-install-recommends) removed
  removed=$("${install[@]}" --simulate "${missing[@]}" 2>/dev/null | awk '/^(Remv|Purg) / { printf " %s", $2 }') || true # fails again below
  [ -z "$removed" ] || die "cannot install ${missing[*]}: apt would remove$removed; use a virtual machine, or install them yourself if that can go"
  quietly "install ${missing[*]}" "${install[@]}" --no-remove "${missing[@]}"
}

# Most machines have the package busybox for their initramfs. Images need the static program, whose package conflicts with that one.
unpack_busybox() {
  has_package busybox && [ ! -e "$root/.tools/busybox" ] || return 0
  quietly "download busybox-static (try 'apt-get update')" env -C "$work" "${apt[@]}" download busybox-static
  dpkg-deb -x "$work"/busybox-static_*.deb "$work/busybox"
  install -D "$(find "$work/busybox" -type f -path '*/bin/busybox')" "$root/.tools/busybox"
}

# run_npm WHAT ARGUMENT…: runs npm, but no scripts of packages.
run_npm() {
  local what=$1
  shift
  command -v npm >/dev/null || packages=npm install_packages
  echo "installing $what"
  quietly "install $what from npm (no network?)" timeout "$NPM_TIMEOUT_SECONDS" npm "$@" \
    --ignore-scripts --no-audit --no-fund --no-update-notifier
}

deno_is_current() { [ "$("$1" --version 2>/dev/null | sed -n '1s/^deno \([^ ]*\).*/\1/p')" = "$deno_version" ]; }

# Downloads Deno's own release, because installing Debian's npm takes minutes. Fails where only package registries are reachable.
download_deno_release() {
  local url=${DENO_RELEASES:-https://github.com/denoland/deno/releases/download}
  command -v unzip >/dev/null && command -v curl >/dev/null || return 1
  echo "installing deno $deno_version"
  curl -fsSL --retry 2 --connect-timeout 10 --max-time "$DOWNLOAD_TIMEOUT_SECONDS" -o "$work/deno.zip" \
    "$url/v$deno_version/deno-$(uname -m)-unknown-linux-gnu.zip" 2>"$work/log" || return 1
  unzip -p "$work/deno.zip" deno >"$work/deno" 2>"$work/log"
}

download_deno_package() {
  run_npm "deno $deno_version" pack --pack-destination "$work" "@deno/linux-$arch-glibc@$deno_version"
  tar -xzOf "$work"/deno-*.tgz package/deno >"$work/deno"
}

setup_deno() {
  deno_is_current deno && return 0
  if command -v npm >/dev/null || ! download_deno_release; then download_deno_package; fi
  check_sha256 "the download of Deno" "$work/deno" "${arch}_deno"
  install -D -m 755 "$work/deno" "$root/.tools/bin/deno.new"
  mv -f "$root/.tools/bin/deno.new" "$root/.tools/bin/deno"
  deno_is_current "$root/.tools/bin/deno" || die "Deno is installed, but does not run here (glibc 2.31 or newer is needed)"
}

# is_locked PACKAGE: whether .tools has the version that tools/proto/package.json names.
is_locked() {
  local version
  version=$(sed -n 's/^ *"version": "\([^"]*\)".*/\1/p' "$root/.tools/node_modules/$1/package.json" 2>/dev/null | head -n 1)
  grep -qF "\"$1\": \"$version\"" "$root/tools/proto/package.json"
}

# npm checks each package against its checksum in the lock file.
setup_proto() {
  is_locked @bufbuild/buf && is_locked @bufbuild/protoc-gen-es && return 0
  mkdir -p "$root/.tools"
  cp "$root"/tools/proto/package{,-lock}.json "$root/.tools"
  run_npm "buf and protoc-gen-es" ci --prefix "$root/.tools"
}

if [ -n "$packages" ]; then
  command -v apt-get >/dev/null && command -v dpkg-query >/dev/null || die "needs Debian (apt-get is missing)"
  install_packages
  unpack_busybox
fi
if [ "$need_proto" = yes ]; then setup_proto; fi
if [ "$need_deno" = yes ]; then setup_deno; fi
