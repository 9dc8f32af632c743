/**
 * Builds the Debian package: package.ts ARCHITECTURE DIRECTORY. The directory has the release's executable and list of components, and
 * gets the package. Its files are those of `hypercore install`, and have the time $SOURCE_DATE_EPOCH.
 */

import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { dirname } from "node:path";
import {
  DEFAULT_LAYOUT,
  executablePath,
  installedFiles,
  PACKAGE_LAYOUT,
  SERVICE,
} from "../../cli/commands/install/layout.ts";
import { missingPackages } from "../../cli/commands/install/machine.ts";
import { buildProgram } from "../../cli/commands/mod.ts";
import { denoIo } from "../../cli/io.ts";
import { versionInfo } from "../../cli/version.ts";
import { FORMAT_FILE, UNCONVERTED_FORMAT, UPGRADE_NOTICE } from "../../agent/node/data_format.ts";
import { DEFAULT_DATA_DIR } from "../../cli/options/mod.ts";
import { SETTINGS_PATH } from "../../cli/options/settings.ts";
import { manPages } from "./man_pages.ts";

const EXECUTABLE = executablePath(PACKAGE_LAYOUT);
const LAYOUT_FLAGS = `--prefix ${PACKAGE_LAYOUT.prefix} --unit-dir ${PACKAGE_LAYOUT.unitDir}`;

/**
 * The executable and the unit of `hypercore install` would take precedence over those of the package. A running agent of 0.2.0 would be
 * replaced by one that does not start.
 */
const PREINST = `#!/bin/sh
set -e
if [ "$1" = install ] && [ -e ${executablePath(DEFAULT_LAYOUT)} ]; then
  echo 'hypercore: ${
  executablePath(DEFAULT_LAYOUT)
} would hide the package; first run "hypercore uninstall --force", which keeps settings, data and containers' >&2
  exit 1
fi
data=$(sed -n 's/^HYPERCORE_DATA_DIR=//p' ${SETTINGS_PATH} 2>/dev/null | tail -n 1 | tr -d "\\"'")
if [ "$1" = upgrade ] && grep -sqx ${UNCONVERTED_FORMAT} "\${data:-${DEFAULT_DATA_DIR}}/${FORMAT_FILE}" &&
  systemctl --quiet is-active ${SERVICE} 2>/dev/null; then
  echo 'hypercore: ${UPGRADE_NOTICE}' >&2
  exit 1
fi
`;

/** As with Debian's own packages, a service that does not start leaves the package installed. */
const POSTINST = `#!/bin/sh
set -e
[ "$1" = configure ] || exit 0
if [ -z "$2" ]; then
  { [ ! -x /usr/sbin/policy-rc.d ] || /usr/sbin/policy-rc.d ${SERVICE} start; } &&
    ${EXECUTABLE} install ${LAYOUT_FLAGS} \${HYPERCORE_JOIN:+--join "$HYPERCORE_JOIN"} </dev/null ||
    echo "hypercore: the agent is not ready; to try again, run: hypercore install\${HYPERCORE_JOIN:+ --join TOKEN@ADDRESS}" >&2
elif [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  deb-systemd-invoke try-restart ${SERVICE} || echo "hypercore: the agent is not ready; see: journalctl -u hypercore" >&2
fi
`;

const PRERM = `#!/bin/sh
set -e
if [ "$1" = remove ] && [ -x ${EXECUTABLE} ]; then ${EXECUTABLE} uninstall --force ${LAYOUT_FLAGS}; fi
`;

const [architecture, directory] = Deno.args;
const { version } = versionInfo();
const epoch = Number(Deno.env.get("SOURCE_DATE_EPOCH"));
const root = Deno.makeTempDirSync();
try {
  writeContent();
  writeControl();
  run("find", ".", "-exec", "touch", "--date", `@${epoch}`, "{}", "+");
  run("chmod", "-R", "u=rwX,go=rX", ".");
  // The executable is compressed already.
  const file = `${Deno.realPathSync(directory)}/hypercore_${version}_${architecture}.deb`;
  run("dpkg-deb", "--root-owner-group", "-Znone", "--build", ".", file);
} finally {
  Deno.removeSync(root, { recursive: true });
}

function writeContent(): void {
  write(EXECUTABLE, Deno.readFileSync(`${directory}/hypercore-linux-${architecture}`), 0o755);
  for (const { path, text } of installedFiles(PACKAGE_LAYOUT).filter(({ isSettings }) => !isSettings)) {
    write(path, text);
  }
  const date = new Date(epoch * 1000).toISOString().slice(0, 10);
  for (const [name, text] of manPages(buildProgram(denoIo(), () => {}), { version, date })) {
    write(`/usr/share/man/man1/${name}.1`, text);
  }
  write(
    "/usr/share/doc/hypercore/changelog",
    Deno.readFileSync(new URL("../../CHANGELOG.md", import.meta.url)),
  );
  run("gzip", "-9nr", "usr/share/man", "usr/share/doc");
  write(
    "/usr/share/doc/hypercore/copyright",
    "Hypercore has the licence in /usr/share/common-licenses/Apache-2.0.\n\n" +
      Deno.readTextFileSync(`${directory}/components.txt`),
  );
}

function writeControl(): void {
  const files = run("find", "usr", "-type", "f").trim().split("\n").sort();
  const sizeKibibytes = files.reduce(
    (sum, file) => sum + Math.ceil(Deno.statSync(`${root}/${file}`).size / 1024),
    0,
  );
  write("/DEBIAN/md5sums", run("md5sum", ...files));
  write("/DEBIAN/preinst", PREINST, 0o755);
  write("/DEBIAN/postinst", POSTINST, 0o755);
  write("/DEBIAN/prerm", PRERM, 0o755);
  write(
    "/DEBIAN/control",
    `Package: hypercore
Version: ${version}
Architecture: ${architecture}
Maintainer: The Hypercore authors
Section: admin
Priority: optional
Installed-Size: ${sizeKibibytes}
Depends: libc6 (>= 2.31), libgcc-s1, ${missingPackages(() => false, { needsWireGuard: true }).join(", ")}
Recommends: ca-certificates, catatonit, openssh-client, qemu-system-common, qemu-utils, restic
Description: leaderless orchestrator of containers and microVMs
 Runs applications from Compose files on one or many Linux machines, without a
 control plane. Every node runs the same agent, and accepts any command.
`,
  );
}

function write(path: string, content: string | Uint8Array, mode = 0o644): void {
  Deno.mkdirSync(dirname(root + path), { recursive: true });
  writeFileSync(root + path, content, { mode });
}

function run(program: string, ...args: string[]): string {
  return execFileSync(program, args, { cwd: root, encoding: "utf8" });
}
