#!/usr/bin/env bash
# Docker Compose 5.5.1: a `command` in one text loses backslashes between double quotes, and all that follows an unquoted `&`.
#
# A shell passes "\.php" unchanged; Compose passes ".php", which as a pattern matches more. A URL ends before its second parameter, and the
# following arguments are dropped. Compose prints no warning. The list syntax and single quotes keep the text.
#
# Seen:  ["grep",".php","log"]
#        ["wget","http://web/?a=1"]
#
# Needs micromamba and jq.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create -yqp "$work/conda" -c conda-forge --override-channels docker-compose=5.5.1 >/dev/null

cat >compose.yaml <<'END'
services:
  pattern:
    image: web
    command: grep "\.php" log
  url:
    image: web
    command: wget http://web/?a=1&b=2 -O page
END
seen=$(conda/bin/docker-compose -p shop config --format json 2>&1 | jq -c '.services[].command')
echo "$seen"
[ "$seen" = '["grep",".php","log"]
["wget","http://web/?a=1"]' ] || { echo "this has changed" >&2; exit 1; }
