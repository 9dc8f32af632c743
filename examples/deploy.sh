#!/usr/bin/env bash
# examples/deploy.sh guestbook|queue|site [FLAG…]: deploys an example application. Makes its images from Debian packages, which it
# installs on this machine, so that neither a registry nor an image builder is needed.
# HYPERCORE: command line to use; hypercore by default.
set -euo pipefail
source "$(dirname "$0")/../tools/env.sh"
read -ra hypercore <<<"${HYPERCORE:-hypercore}"
# Files that no container needs.
unneeded='^/usr/share/(doc|doc-base|info|man|lintian|locale|bug)/|^/etc/(init\.d|logrotate\.d|default)/|/bitcode/|/llvmjit|/postmaster$|/(lib2to3|idlelib|ensurepip|pydoc_data|unittest|distutils|config-3[^/]*)/'

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Prints the files of Debian packages, and the libraries that their programs need.
files_of() {
  dpkg -L "$@" | grep -vE "$unneeded" | while IFS= read -r path; do
    if [ -f "$path" ]; then echo "$path"; fi
  done >"$work/files"
  cat "$work/files"
  echo /etc/ld.so.cache # finds libraries outside the usual directories, such as those of a newer compiler
  LC_ALL=C xargs -d '\n' grep -lPa '^\x7fELF' <"$work/files" | xargs -d '\n' ldd 2>/dev/null |
    sed -nE 's/^(.* => |\s+)(\/[^ ]+) \(0x.*/\2/p' || true # ldd fails for static programs
}

# image NAME CONFIG PACKAGE…: loads the image example/NAME:1, unless it exists. It has the files of Debian packages, busybox, and the
# files in $work/root.
image() {
  local name=$1 config=$2 applet owner=(--owner=0 --group=0 --numeric-owner --mtime=@0)
  shift 2
  if "${hypercore[@]}" image list | grep -q "/example/$name:1 "; then return; fi
  mkdir -p "$work"/root/{bin,etc,tmp,run}
  chmod 1777 "$work/root/tmp"
  cp "$(static_busybox)" "$work/root/bin/busybox"
  for applet in $("$(static_busybox)" --list | grep -vx busybox); do ln -s busybox "$work/root/bin/$applet"; done
  printf 'root:x:0:0::/:/bin/sh\nservice:x:999:999::/:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n' >"$work/root/etc/passwd"
  printf 'root:x:0:\nservice:x:999:\nnogroup:x:65534:\n' >"$work/root/etc/group"
  tar -C "$work/root" "${owner[@]}" --sort=name -cf "$work/layer.tar" .
  files_of "$@" | sort -u | sed 's|^/||' >"$work/list"
  tar -C / "${owner[@]}" --dereference --hard-dereference -rf "$work/layer.tar" -T "$work/list"
  printf '{"architecture":"%s","os":"linux","config":%s,"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
    "$(dpkg --print-architecture)" "$config" "$(sha256sum "$work/layer.tar" | cut -d' ' -f1)" >"$work/config.json"
  printf '[{"Config":"config.json","RepoTags":["example/%s:1"],"Layers":["layer.tar"]}]' "$name" >"$work/manifest.json"
  tar -C "$work" -c manifest.json config.json layer.tar | "${hypercore[@]}" image load
  rm -r "$work/root"
}

example=${1-}
[ -f "$root/examples/$example/compose.yaml" ] || die "usage: examples/deploy.sh guestbook|queue|site [FLAG…]"
shift
"$root/tools/setup.sh" "$example"
python=$(basename "$(realpath /usr/bin/python3)")
python_packages=(python3-minimal "$python-minimal" "lib$python-minimal" "lib$python-stdlib")
case $example in
  guestbook)
    install -D -m 755 "$root/examples/guestbook/start-postgres.sh" "$work/root/bin/start-postgres"
    version=$(ls -v /usr/lib/postgresql | tail -n 1)
    image postgres '{"Entrypoint":["/bin/start-postgres"],"StopSignal":"SIGINT","Env":["PATH=/usr/lib/postgresql/'"$version"'/bin:/usr/bin:/bin"]}' \
      "postgresql-$version" "postgresql-client-$version"
    image python-postgres '{"Cmd":["python3"]}' "${python_packages[@]}" python3-psycopg2
    ;;
  queue)
    image redis '{"Cmd":["redis-server"]}' redis-server redis-tools
    image python-redis '{"Cmd":["python3"]}' "${python_packages[@]}" python3-{redis,async-timeout,deprecated,packaging,wrapt}
    ;;
  site)
    mkdir -p "$work/root/var/lib/nginx"
    image nginx '{"Cmd":["nginx","-g","daemon off;"]}' nginx nginx-common
    ;;
esac
# With copies of its files, nothing is mounted from or in this checkout, and it can be deleted.
"${hypercore[@]}" deploy --no-in-place --file "$root/examples/$example/compose.yaml" "$@"
