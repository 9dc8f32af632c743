#!/usr/bin/env bash
# make test, make test-changed, make test-system and make test-long: checks the machine, installs what the tier needs, and runs it with tests/runner/.
set -euo pipefail
source "$(dirname "$0")/env.sh"
cd "$root"
tier=${1-}
obstacle=$(container_obstacle)
case $* in
  long) tools/setup.sh build >&2 ;; # only lists the names
  unit)
    if [ -z "$obstacle" ]; then tools/setup.sh story; else tools/setup.sh build; fi
    set -- unit "$obstacle"
    ;;
  changed\ *)
    git rev-parse --verify --quiet --end-of-options "$2^{commit}" >/dev/null ||
      die "cannot find the changed files: '$2' is no commit of a Git repository here; set SINCE to a commit, or run 'make test'"
    tools/setup.sh build
    ;;
  system | long\ *)
    [ -z "$obstacle" ] || die "cannot run the $tier tests, because $obstacle"
    [ "$(os_release ID)" = debian ] || [ -n "${DEBIAN_MIRROR-}" ] ||
      die "the $tier tests download Debian's kernel and containerd; set DEBIAN_MIRROR to the URL of a Debian mirror"
    tools/setup.sh test
    ;;
  *) die "usage: tools/test.sh unit | changed COMMIT | system | long [NAME…]" ;;
esac
exec deno run -A --no-check --quiet tests/runner/main.ts "$@"
