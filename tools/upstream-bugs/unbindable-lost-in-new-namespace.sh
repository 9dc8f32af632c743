#!/usr/bin/env bash
# Linux 6.18.44: a mount that is unbindable can be bound in a new mount namespace.
#
# Documentation/filesystems/sharedsubtree.rst says that the copy of an unbindable mount in a cloned namespace is unbindable too. Here it is
# private. Container runtimes make their bind mounts in such a namespace, so the flag does not keep a mount out of containers.
#
# Seen:  in its own namespace:  refused
#        in a new one:          bound
#
# Needs root and that kernel.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir source target

bind_mount() {
  unshare --mount sh -ec 'mount -t tmpfs --make-unbindable tmpfs source
    if "$@" mount --bind source target 2>/dev/null; then echo bound; else echo refused; fi' sh "$@"
}
own=$(bind_mount env)
new=$(bind_mount unshare --mount --propagation unchanged)
echo "in its own namespace:  $own"
echo "in a new one:          $new"
[ "$own; $new" = "refused; bound" ] || { echo "this has changed" >&2; exit 1; }
