import {
  DEFAULT_LAYOUT,
  executablePath,
  NO_RESTART_VARIABLE,
  PACKAGE_LAYOUT,
  SERVICE,
} from "../../cli/commands/install/layout.ts";
import { FORMAT_FILE } from "../../agent/node/data_format.ts";
import { DEFAULT_DATA_DIR } from "../../cli/options/mod.ts";
import { SETTINGS_PATH } from "../../cli/options/settings.ts";
import { OLD_FORMAT_ADVICE, OLDEST_FORMATS } from "../../runtime/lib/formats.ts";

const EXECUTABLE = executablePath(PACKAGE_LAYOUT);
const LAYOUT_FLAGS = `--prefix ${PACKAGE_LAYOUT.prefix} --unit-dir ${PACKAGE_LAYOUT.unitDir}`;

/**
 * The executable and the unit of `hypercore install` would take precedence over those of the package. Data in a format that is too
 * old would lose the executable that can read it.
 */
export const PREINST = /* sh */ `#!/bin/sh
set -e
if [ "$1" = install ] && [ -e ${executablePath(DEFAULT_LAYOUT)} ]; then
  echo 'hypercore: ${
    executablePath(DEFAULT_LAYOUT)
  } would hide the package; first run "hypercore uninstall --force", which keeps settings, data and containers' >&2
  exit 1
fi
data=$(sed -n 's/^HYPERCORE_DATA_DIR=//p' ${SETTINGS_PATH} 2>/dev/null | tail -n 1 | tr -d "\\"'")
data=\${data:-${DEFAULT_DATA_DIR}}
if [ "$1" != abort-upgrade ] && [ -f "$data/${FORMAT_FILE}" ] &&
  [ "$(cat "$data/${FORMAT_FILE}")" -lt ${OLDEST_FORMATS.data} ]; then
  echo "hypercore: this package cannot read the old format of $data;" '${OLD_FORMAT_ADVICE.data}' >&2
  exit 1
fi
`;

/** As with Debian's own packages, a service that does not start leaves the package installed. */
export const POSTINST = /* sh */ `#!/bin/sh
set -e
[ "$1" = configure ] || exit 0
if [ -z "$2" ]; then
  { [ ! -x /usr/sbin/policy-rc.d ] || /usr/sbin/policy-rc.d ${SERVICE} start; } &&
    ${EXECUTABLE} install ${LAYOUT_FLAGS} \${HYPERCORE_JOIN:+--join "$HYPERCORE_JOIN"} \${HYPERCORE_DATA_DIR:+--data-dir "$HYPERCORE_DATA_DIR"} </dev/null ||
    echo "hypercore: the agent is not ready; to try again, run: hypercore install\${HYPERCORE_JOIN:+ --join TOKEN@ADDRESS}\${HYPERCORE_DATA_DIR:+ --data-dir $HYPERCORE_DATA_DIR}" >&2
elif [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  [ -n "$${NO_RESTART_VARIABLE}" ] || deb-systemd-invoke try-restart ${SERVICE} ||
    echo "hypercore: the agent is not ready; see: journalctl -u hypercore" >&2
fi
`;

export const PRERM = /* sh */ `#!/bin/sh
set -e
if [ "$1" = remove ] && [ -x ${EXECUTABLE} ]; then ${EXECUTABLE} uninstall --force ${LAYOUT_FLAGS}; fi
`;
