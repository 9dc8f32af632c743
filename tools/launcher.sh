#!/bin/sh
# Launcher of the self-extracting build. The compressed program follows this script, and is unpacked once into a cache
# directory named by its hash. The cache must belong to this user, and no other user may write to it; for root, the same
# applies to all directories above it.
id=@ID@
payload_sha256=@SHA256@
payload_offset=@OFFSET@
names='@NAMES@'

fail() {
  echo "hypercore: $*" >&2
  exit 126
}

uid=$(id -u)
if [ -n "${HYPERCORE_CACHE_DIR:-}" ]; then cache=$HYPERCORE_CACHE_DIR
elif [ "$uid" = 0 ]; then cache=/var/cache/hypercore
elif [ -n "${XDG_CACHE_HOME:-}" ]; then cache=$XDG_CACHE_HOME/hypercore
elif [ -n "${HOME:-}" ] && [ -d "$HOME" ] && [ -w "$HOME" ]; then cache=$HOME/.cache/hypercore
else cache=/var/tmp/hypercore-$uid; fi
case $cache in /*) ;; *) cache=$PWD/$cache ;; esac
hint="set HYPERCORE_CACHE_DIR to a directory of your own that is writable and not mounted noexec"

# Prints the state of all unpacked files in a directory; it equals `expected` if they are undamaged.
# shellcheck disable=SC2086
state_of() { (cd "$1" 2>/dev/null && exec stat -c '%n %u %a %s %Y' -- $names 2>/dev/null); }
expected="@FILES@"

check_owner() {
  [ ! -L "$cache" ] || fail "the cache $cache is a symbolic link; $hint"
  physical=$(cd -P -- "$cache" 2>/dev/null && pwd -P) || fail "cannot enter the cache $cache; $hint"
  cache=$physical
  set -- "$cache"
  if [ "$uid" = 0 ]; then
    parent=$cache
    while [ "$parent" != / ]; do
      parent=${parent%/*}
      parent=${parent:-/}
      set -- "$@" "$parent"
    done
  fi
  first=yes
  for facts in $(stat -c '%u:%A' -- "$@"); do
    owner=${facts%%:*} mode=${facts#*:}
    [ "$owner" = "$uid" ] || fail "the cache $cache, or a directory above it, belongs to user $owner; $hint"
    case $mode in
      d????w* | d???????w*)
        # In a sticky parent directory such as /tmp, other users cannot replace the cache.
        case $first$mode in no*[tT]) ;; *) fail "others may write to the cache $cache, or to a directory above it; $hint" ;; esac ;;
    esac
    first=no
  done
}

unpack() {
  old_umask=$(umask)
  umask 077
  mkdir -p -- "$cache" 2>/dev/null || fail "cannot create the cache $cache; $hint"
  check_owner
  prune
  fresh=$(mktemp -d "$cache/.new.XXXXXX" 2>/dev/null) || fail "cannot write to the cache $cache (disk full?); $hint"
  trap 'rm -rf -- "$fresh"' EXIT
  trap 'exit 130' INT TERM HUP
  sum=$(tail -c "+$payload_offset" -- "$0" | sha256sum) || fail "cannot read $0"
  [ "${sum%% *}" = "$payload_sha256" ] || fail "$0 is damaged: its payload does not have the hash it was built with"
  tail -c "+$payload_offset" -- "$0" 2>/dev/null | gzip -dc 2>/dev/null | tar -xpf - --no-same-owner -C "$fresh" 2>/dev/null ||
    fail "cannot unpack to the cache $cache (disk full?); $hint"
  [ "$(state_of "$fresh")" = "$expected" ] || fail "cannot unpack to the cache $cache: files are missing (disk full?)"
  # After a power failure, files that were not synced can have their size but not their content.
  # shellcheck disable=SC2086
  (cd "$fresh" && exec sync -- $names) || fail "cannot write to the cache $cache; $hint"
  # The rename is atomic. It fails if there is a copy: one by a concurrent first run is kept, a damaged one replaced.
  if ! mv -T -- "$fresh" "$dir" 2>/dev/null && [ "$(state_of "$dir")" != "$expected" ]; then
    mv -T -- "$dir" "$fresh.old" 2>/dev/null
    mv -T -- "$fresh" "$dir" 2>/dev/null
    rm -rf -- "$fresh.old"
    [ "$(state_of "$dir")" = "$expected" ] || fail "cannot replace the damaged $dir"
  fi
  rm -rf -- "$fresh"
  trap - EXIT INT TERM HUP
  umask "$old_umask"
}

# Removes other versions and incomplete copies that are more than a day old, unless a process runs them.
prune() {
  running=$(readlink /proc/[0-9]*/exe 2>/dev/null)
  find "$cache" -mindepth 1 -maxdepth 1 -type d ! -name "$id" -mmin +1440 2>/dev/null | while IFS= read -r old; do
    case $running in *"$old/"*) ;; *) rm -rf -- "$old" ;; esac
  done
}

if [ -d "$cache" ]; then check_owner; fi
dir=$cache/$id
if [ "$(state_of "$dir")" != "$expected" ]; then
  unpack
  dir=$cache/$id
fi
[ -x "$dir/hypercore" ] || fail "cannot run from the cache $cache: it is mounted noexec; $hint"

# Sets `command`. The flags of a project can come before it, and each of them has a value.
find_command() {
  while [ $# -gt 1 ]; do
    case $1 in --*=* | -[!-]?*) shift ;; -*) shift 2 ;; *) break ;; esac
  done
  command=${1:-}
}
find_command "$@"
# Most commands only connect to the agent and read files. These also write files or run programs such as tar and docker.
case $command in
  agent | cluster | context | cp | deploy | image | node | proof | pull | run | uninstall | up | upgrade) allow=--allow-all ;;
  install) allow=--allow-all; export HYPERCORE_EXECUTABLE="$0" ;;
  *) allow='--allow-net --allow-read --allow-env --allow-sys' ;;
esac
# A command hides a token or key from the process list by writing to /proc/self/mem, which Deno permits only with --allow-all.
case " $* " in ' gossip keys '* | *' --token '* | *' --token='*) allow=--allow-all ;; esac
export DENO_DIR="$dir/deno" DENO_NO_UPDATE_CHECK=1
# Deno's caches need disk space. With fewer than 1,000 free blocks, or without inodes, it keeps them in memory, which is slower.
room=$(stat -f -c '%a %d %c' -- "$dir")
case $room in ?\ * | ??\ * | ???\ * | *\ ?\ ??*) DENO_DIR=/dev/null ;; esac
# Otherwise the agent sets this itself and starts again; see runtime/deno/socket_polling.ts.
case ${1:-} in agent | cluster) export DENO_TOKIO_EVENT_INTERVAL=1 ;; esac
# shellcheck disable=SC2086
exec "$dir/hypercore" run $allow --no-prompt --no-config --no-lock --no-remote --no-npm --cached-only \
  --unstable-net --unstable-no-legacy-abort @V8_FLAGS@ "$dir/main.js" "$@"
