#!/usr/bin/env bash
# Docker Compose 5.5.1: `volumes_from: ["SERVICE:ro"]` mounts the volumes writable.
#
# The Compose specification defines the suffix, and `docker run --volumes-from` applies it. Compose passes only the container's id to the
# engine, without a warning. Debian's Compose 2.26.1 does the same.
#
# Seen:  writable with Compose: true
#        writable with docker: false
#
# Needs micromamba and a Docker engine (seen with 26.1.5), in which it creates and removes an empty image and three containers.
set -euo pipefail
work=$(mktemp -d)
name=finding-$$
compose() { "$work/conda/bin/docker-compose" --progress quiet -p "$name" "$@"; }
trap '{ docker rm "$name"; compose down -v; docker rmi "$name"; } >/dev/null || true; rm -rf "$work"' EXIT
cd "$work"
micromamba create -yqp "$work/conda" -c conda-forge --override-channels docker-compose=5.5.1 >/dev/null

cat >compose.yaml <<END
services:
  db: { image: $name, command: none, network_mode: none, volumes: [/data] }
  backup: { image: $name, command: none, network_mode: none, volumes_from: ["db:ro"] }
END
tar -c compose.yaml | docker import - "$name" >/dev/null
compose create
docker create --name "$name" --volumes-from "$name-db-1:ro" "$name" none >/dev/null
writable() { docker inspect --format '{{range .Mounts}}{{.RW}}{{end}}' "$1"; }
seen="writable with Compose: $(writable "$name-backup-1")
writable with docker: $(writable "$name")"
echo "$seen"
[ "$seen" = 'writable with Compose: true
writable with docker: false' ] || { echo "this has changed" >&2; exit 1; }
