#!/usr/bin/env bash
# Downloads the certificate authority pebble of the next Debian suite into .tools/pebble/trixie/. Unlike Debian 12's version it suggests renewal
# times (RFC 9773), which tests/long/certificates/renewal_information_test.ts needs.
set -euo pipefail
cd "$(dirname "$0")/.."
source tools/later_package.sh
[ -x .tools/pebble/trixie/pebble ] || fetch_later trixie pebble "$PWD/.tools/pebble"
ls "$PWD"/.tools/pebble/trixie/pebble
