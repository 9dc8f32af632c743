# shellcheck shell=bash
# The words of a runbook. TOOL is docker or hypercore, and UP_FLAGS has further flags for each `hypercore up`.

# The image of all services, as an entry of a YAML mapping.
export box='image: "test/box:1"'

# services SERVICES [MORE] writes the Compose file.
services() {
  printf 'services: {%s}\n%s\n' "$1" "${2-}" >compose.yaml
}

# compose ARGUMENT… is `docker compose` or `hypercore`, which gets --yes where a user would be asked.
compose() {
  if [ "$TOOL" = docker ]; then
    docker compose "$@"
    return
  fi
  local before=() added=() code=0
  while [ $# -gt 0 ] && [ ${#added[@]} = 0 ]; do
    case $1 in
      up) read -ra added <<<"--yes ${UP_FLAGS-}" ;;
      run | build | pull) added=(--yes) ;;
    esac
    before+=("$1")
    shift
  done
  hypercore "${before[@]}" "${added[@]}" "$@" || code=$?
  # A volume may have covered the folder.
  cd "$PWD" || return
  return "$code"
}

# quiet ARGUMENT… is `compose`, of which only a failure counts as output.
quiet() {
  compose "$@" >&2 || echo "[$* fails]"
}

# inside SERVICE SCRIPT runs a script in a service.
inside() {
  compose exec -T "$1" sh -c "$2"
}

# runs SERVICE prints yes or no.
runs() {
  if inside "$1" true 2>/dev/null; then echo yes; else echo no; fi
}
