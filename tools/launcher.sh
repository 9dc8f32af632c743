#!/bin/sh
# Launcher of the self-extracting build. The compressed program follows this script, and is unpacked once into a cache
# directory named by its hash. The cache must belong to this user, and no other user may write to it; for root, the same
# applies to all directories above it. Each command pays for the processes of this script, so the usual start has only two.
id=@ID@
payload_sha256=@SHA256@
payload_offset=@OFFSET@
names='@NAMES@'

fail() {
  echo "hypercore: $*" >&2
  exit 126
}

field=
{ while [ "$field" != Uid: ] && read -r field _ uid _; do :; done </proc/self/status; } 2>/dev/null
if [ "$field" != Uid: ]; then
  [ "$(uname -s)" = Linux ] || fail "this file runs only on Linux; copy it to a server with Debian 12 or 13, and install the release's hypercore-client-VERSION.tgz here with npm"
  uid=$(id -u)
fi

# Prints the path that a deleted or unmounted working directory had. The kernel may know only its last name, and sh and sudo both drop PWD.
former_directory() {
  known=$(readlink /proc/self/cwd)
  known=${known% (deleted)}
  last=${known##*/}
  for process in $$ "$PPID"; do
    path=$(tr '\0' '\n' 2>/dev/null <"/proc/$process/environ" | sed -n 's/^PWD=//p')
    case $path in /*) ;; *) continue ;; esac
    case $(readlink -m -- "$path") in *"$last") known=$path && break ;; esac
  done
  printf '%s\n' "$known"
}

former=
# shellcheck disable=SC3013
[ "${PWD:-}" -ef . ] || env pwd -P >/dev/null 2>&1 || former=$(former_directory)
if [ -n "${HYPERCORE_CACHE_DIR:-}" ]; then cache=$HYPERCORE_CACHE_DIR
elif [ "$uid" = 0 ]; then cache=/var/cache/hypercore
elif [ -n "${XDG_CACHE_HOME:-}" ]; then cache=$XDG_CACHE_HOME/hypercore
elif [ -n "${HOME:-}" ] && [ -d "$HOME" ] && [ -w "$HOME" ]; then cache=$HOME/.cache/hypercore
else cache=/var/tmp/hypercore-$uid; fi
case $cache in /*) ;; *) cache=${former:-$PWD}/$cache ;; esac
hint="set HYPERCORE_CACHE_DIR to a directory of your own that is writable and not mounted noexec"

expected="@FILES@"

# is_unpacked DIRECTORY: whether it has all files, undamaged. Ends the script if others could change the cache.
is_unpacked() {
  parent=$cache copy=$1
  set -- "$cache"
  while [ "$uid" = 0 ] && [ "$parent" != / ]; do
    parent=${parent%/*}
    parent=${parent:-/}
    set -- "$@" "$parent"
  done
  folders=$# first=yes
  for unpacked in $names; do set -- "$@" "$copy/$unpacked"; done
  # shellcheck disable=SC2046
  set -- $(LC_ALL=C exec stat -c '%u:%A:%s:%Y' -- "$@" 2>/dev/null)
  [ $# -ge "$folders" ] || fail "cannot read the cache $cache; $hint"
  while [ "$folders" != 0 ]; do
    owner=${1%%:*} mode=${1#*:}
    [ "$owner" = "$uid" ] || fail "the cache $cache, or a directory above it, belongs to user $owner; $hint"
    case $mode in
      d????w* | d???????w*)
        # In a sticky parent directory such as /tmp, other users cannot replace the cache.
        case $first$mode in no*[tT]:*) ;; *) fail "others may write to the cache $cache, or to a directory above it; $hint" ;; esac ;;
    esac
    first=no folders=$((folders - 1))
    shift
  done
  [ "$*" = "$expected" ]
}

# Resolves the symbolic links above the cache. A subshell does that, because the way back to the working directory can be closed.
resolve_cache() {
  [ ! -L "$cache" ] || fail "the cache $cache is a symbolic link; $hint"
  parent=$cache
  while [ -n "$parent" ] && [ ! -L "$parent" ]; do parent=${parent%/*}; done
  case $cache/ in */./* | */../* | *//*) ;; *) [ -n "$parent" ] || return 0 ;; esac
  physical=$(cd -P -- "$cache" 2>/dev/null && pwd -P) || fail "cannot enter the cache $cache; $hint"
  cache=$physical
}

check_payload() {
  sum=$(tail -c "+$payload_offset" -- "$0" | sha256sum) || fail "cannot read $0"
  [ "${sum%% *}" = "$payload_sha256" ] || fail "$0 is damaged: its payload does not have the hash it was built with; get the file again"
}

unpack() {
  old_umask=$(umask)
  umask 077
  prune
  fresh=$(mktemp -d "$cache/.hypercore-new.XXXXXX" 2>/dev/null) || fail "cannot write to the cache $cache (disk full?); $hint"
  trap 'rm -rf -- "$fresh"' EXIT
  trap 'exit 130' INT TERM HUP
  check_payload
  tail -c "+$payload_offset" -- "$0" 2>/dev/null | gzip -dc 2>/dev/null | tar -xpf - --no-same-owner -C "$fresh" 2>/dev/null ||
    fail "cannot unpack to the cache $cache (disk full?); $hint"
  is_unpacked "$fresh" || fail "cannot unpack to the cache $cache: files are missing (disk full?)"
  # After a power failure, files that were not synced can have their size but not their content.
  # shellcheck disable=SC2086
  (cd "$fresh" && exec sync -d -- $names) || fail "cannot write to the cache $cache; $hint"
  # The rename is atomic. It fails if there is a copy: one by a concurrent first run is kept, a damaged one replaced.
  if ! mv -T -- "$fresh" "$dir" 2>/dev/null && ! is_unpacked "$dir"; then
    mv -T -- "$dir" "$fresh.old" 2>/dev/null
    mv -T -- "$fresh" "$dir" 2>/dev/null
    rm -rf -- "$fresh.old"
    is_unpacked "$dir" || fail "cannot replace the damaged $dir"
  fi
  rm -rf -- "$fresh"
  trap - EXIT INT TERM HUP
  umask "$old_umask"
}

# is_ours DIRECTORY: whether a launcher has made it. The cache can be a directory with other files of the user.
is_ours() {
  name=${1##*/}
  case $name in
    .hypercore-new.?????? | .hypercore-new.??????.old) ;;
    *[!0-9a-f]*) return 1 ;;
    *) [ ${#name} = ${#id} ] && [ -f "$1/hypercore" ] && [ -f "$1/main.js" ] && [ -f "$1/build.json" ] ;;
  esac
}

# Removes other versions and incomplete copies that are more than a day old, unless a process runs them.
prune() {
  # Not readlink, because that of uutils ends at the first link that it cannot read.
  running=$(find /proc/[0-9]*/exe -maxdepth 0 -printf '%l\n' 2>/dev/null)
  for old in "$cache"/* "$cache"/.hypercore-new.*; do
    is_ours "$old" && [ -n "$(find "$old" -maxdepth 0 -type d ! -name "$id" -mmin +1440 2>/dev/null)" ] || continue
    case $running in *"$old/"*) ;; *) rm -rf -- "$old" ;; esac
  done
}

[ -d "$cache" ] || (umask 077 && mkdir -p -- "$cache" 2>/dev/null) || fail "cannot create the cache $cache; $hint"
resolve_cache
dir=$cache/$id
is_unpacked "$dir" || unpack
# This command copies the file, whose damage an unpacked copy would hide.
[ "${1:-}" != install ] || check_payload
[ -x "$dir/hypercore" ] || fail "cannot run from the cache $cache: it is mounted noexec; $hint"

export HYPERCORE_EXECUTABLE="$0" DENO_NO_UPDATE_CHECK=1
flags='@FLAGS@'
# Each set of V8's flags needs its own cache of compiled code. The small programs are those of cli/small_programs.ts.
program=commands
case ${1:-} in
  agent | cluster) program=agent ;;
  up | deploy | run | down) program=deploy ;;
  list | ps | logs | exec) program=everyday ;;
  attach | cp | extend | inspect | port-forward | stats | events) program=simple ;;
  audit | certificates | token | context | login | logout | secret | settings | webhook) program=simple ;;
esac
case "${1:-} ${2:-}" in
  "node list" | "node ls" | "image list" | "image ls") program=simple ;;
  "volume create" | "volume inspect" | "volume list" | "volume ls") program=simple ;;
esac
export DENO_DIR="$dir/deno-$program"
# Commands usually exit too soon to gain from V8's baseline compiler. Deno caches only the functions that V8 compiles while it loads
# a module, so a program that calls many of its functions is compiled completely. A deploy can read thousands of files, so V8 should
# optimize its code sooner than the agent's.
case $program in
  # Otherwise the agent sets this itself and starts again; see runtime/deno/socket_polling.ts.
  agent) export DENO_TOKIO_EVENT_INTERVAL=1 ;;
  commands) flags=$flags,--no-sparkplug ;;
  deploy) flags=$flags,--no-sparkplug,--no-lazy,--invocation-count-for-maglev=2000 ;;
  *) flags=$flags,--no-sparkplug,--no-lazy ;;
esac
# Deno's caches need disk space. With fewer than 1,000 free blocks, or without inodes, it keeps them in memory, which is slower.
room=$(LC_ALL=C exec stat -f -c '%a %d %c' -- "$dir")
case $room in ?\ * | ??\ * | ???\ * | *\ ?\ ??*) DENO_DIR=/dev/null ;; esac
# Deno does not start in such a directory. The program enters the path anew; see runtime/lib/processes.ts.
[ -z "$former" ] || { cd /proc/fs && export PWD="$former"; }
# shellcheck disable=SC2086
exec "$dir/hypercore" run $flags "$dir/main.js" "$@"
