# shellcheck shell=bash
# What the scripts of the rows can use. systems.ts and measure.ts set these variables:
#
#   SYSTEM   hypercore, docker or earlier
#   PROGRAM  the system's command line
#   IMAGE    an image of BusyBox that the system has
#   N        the size of the input
#   SET      a random name that lasts for one size of one subject
#   ID       a random name that lasts for one round of one row
#   OUT      the file with the output of the measured script
set -euo pipefail

is_docker() { [ "$SYSTEM" = docker ]; }

# `hypercore` or `docker`.
cli() { "$PROGRAM" "$@"; }

# `hypercore` or `docker compose`.
compose() { if is_docker; then cli compose "$@"; else cli "$@"; fi; }

# `docker` with the engine for builds, in a subject that has one.
builder() { docker --host "$BUILDER" "$@"; }

# Starts the project in the working directory, with all the access that it asks for.
up() { compose up --detach --wait "$@" ${CONSENT:+"$CONSENT"}; }

# Writes the project $SET. Each line of the input has the name of a service, a colon, and further keys in YAML's flow style.
project() {
  local name keys
  {
    echo "name: $SET"
    echo "services:"
    while IFS=: read -r name keys; do
      echo "  $name: {image: $IMAGE, restart: always, mem_limit: 64m, $keys}"
    done
  } >compose.yaml
}

# Calls SERVICE/METHOD with a JSON body.
api() {
  local method=$1 body=${2:-'{}'}
  http "/hypercore.v1.$method" --json "$body"
}

# Prints a JSON object. The arguments are its keys and their texts, in turns.
json() {
  local members
  printf -v members '"%s": "%s", ' "$@"
  echo "{${members%, }}"
}

# Requests a path of the agent's HTTP port, with further options of curl.
http() { curl -sS --fail-with-body -H "Authorization: Bearer $TOKEN" "http://127.0.0.1:8001$1" "${@:2}"; }

# Calls SERVICE/METHOD as the dashboard does, and prints the responses as JSON. See browser.ts for the options after a `?`.
dashboard() {
  local method=$1 body=${2:-'{}'}
  curl -sS --fail-with-body "http://127.0.0.1:$BROWSER_PORT/$method" --json "$body"
}

# Requests a path of the Docker Engine API, with further options of curl.
socket() { curl -sS --fail-with-body --unix-socket socket "http://docker$1" "${@:2}"; }

# Lets `socket` use Docker's own socket, or the one that Hypercore serves to the only service that mounts it.
find_socket() {
  ln -sf "$(if is_docker; then echo "${DOCKER_HOST#unix://}"; else echo "$STATE_DIR"/sockets/*/first; fi)" socket
}

# Prints the token in the JSON of the input.
token_in() { sed -nE 's/.*"token": ?"([^"]+)".*/\1/p'; }

# Prints so many random bytes, such as 20M.
random() { head --bytes="$1" /dev/urandom; }

# Fills a new directory with $N random files of 1 KiB, 100 in each subdirectory.
random_files() {
  local each
  for each in $(seq $((N / 100))); do
    mkdir -p "$1/$each"
    random 100K | split --bytes=1K - "$1/$each/"
  done
}

# Prints one checksum of all files in a directory. It also works in a container.
# shellcheck disable=SC2034
SUM='find . -type f | LC_ALL=C sort | xargs cat | md5sum'

# Fails unless the output matches an extended regular expression.
has() { grep -qaE -- "$1" "$OUT" || fail "the output lacks $1: $(head --bytes=300 "$OUT")"; }

# Fails unless the output has at least so many different matches of an extended regular expression.
has_many() {
  local found
  found=$({ grep -oaE -- "$2" "$OUT" || true; } | sort -u | wc -l)
  [ "$found" -ge "$1" ] || fail "the output has $found of $1 matches of $2: $(head --bytes=300 "$OUT")"
}

# Replaces the output, which is JSON, with the bytes in all fields of a name.
decode() {
  grep -oE "\"$1\": ?\"[^\"]*" "$OUT" | sed 's/.*"//' | base64 --decode >decoded
  mv decoded "$OUT"
}

same() { [ "$1" = "$2" ] || fail "\"$1\" is not \"$2\""; }

# Repeats a command until it succeeds.
await() { until "$@"; do sleep 0.1; done; }

fail() {
  echo "$1" >&2
  return 1
}
