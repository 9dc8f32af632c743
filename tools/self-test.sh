#!/bin/sh
# Checks without root that a build works on this machine: tools/self-test.sh EXECUTABLE [ARGUMENT…]
# The arguments come before those of Hypercore, so the executable can be an emulator. The npm package has only the client to check.
set -eu

# expect TEXT COMMAND…: ends the script unless the command prints the text.
expect() {
  text=$1
  shift
  printed=$("$@" 2>&1 </dev/null) || true
  case $printed in *"$text"*) return ;; esac
  printf '%s\nself-test.sh: "%s" did not print "%s"\n' "$printed" "$*" "$text" >&2
  exit 1
}

expect '"commit":' "$@" version --json
# Commands have one client for an agent on their machine, and one for TLS.
expect "no agent answers" "$@" ps -A --api http://127.0.0.1:1
expect "no agent answers" "$@" ps -A --api https://127.0.0.1:1
echo "commands: ok"
"$@" version | grep -qx 'build npm' || "$@" agent --self-test
